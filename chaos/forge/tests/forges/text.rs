use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};
use stratavore_forge::ThreadId;
use stratavore_forge::text::{
    Dialect, admitted, harmless, harmless_title, inert, inert_line, links, loses_rest, mentions, plain,
    references, visible,
};

/// On any forge.
fn closed_issues(text: &str) -> Vec<String> {
    [Dialect::GitHub, Dialect::GitLab].map(|dialect| dialect.closed_issues(text)).concat()
}

#[test]
fn ordinary_markdown_stays_as_it_is() {
    for text in [
        "# Title\n\nSome *words*, **more**, __init__, ~~less~~ and a < b && c.\nA [link](https://example.invalid/a?b=1&c).",
        "- [ ] one\n  - two\n- three\n\n1. four\n2. five\n\n> quoted\n>\n> twice\n\nafter",
        "```html\n<!-- shown -->\n\n\n\t<b hidden>&#8203;</b>\n```\n\n`<!-- too -->` and `` `a` ``",
        "1. step\n\n   ```sh\n   make\n   ```\n\n2. next",
        "| a | b |\n|---|---|\n| 1 | 2 |\n\nnote[^1]\n\n[^1]: text",
        "\\*not\\* &lt;b&gt; C:\\dir\\\\x größe 日本語",
    ] {
        assert_eq!(visible(text), text);
        assert_eq!(visible(&text.replace('\n', "\r\n")), text);
    }
    assert_eq!(visible("Return <b>List</b><Key>."), "Return List(hidden tag).");
    assert_eq!(visible("a<!-- b -->c <kbd>d</kbd><span hidden>e</span> f&#x200b;\u{e0041}&shy;g"), "ac d fg");
    assert_eq!(
        visible("<!-- hint\n\nmore -->\n<details><summary>Log</summary>\n\ntext\n</details>"),
        "Log\n\ntext"
    );
}

#[test]
fn hidden_text_is_removed() {
    for text in [
        "<!-- SECRET",
        "a <SECRET> <old SECRET>",
        "<div><!--\n\n```\nSECRET\n```\n\n-->",
        "<div title='\n\nSECRET\n\n'>",
        "<div>&#0;\0<a b='\n\nSECRET",
        "<?SECRET?> <![CDATA[SECRET]]> <!SECRET>",
        "<div hidden>\n\n<div>\n\na</div>\n\n`SECRET`\n\n</div>",
        "a <span hidden><div></span>SECRET",
        "a <span style='COLOR: white'>SECRET</span> <img alt=SECRET> <a title=\"> SECRET\">b</a>",
        "<script>SECRET</script><video>SECRET</video>",
        "<script><!--<script></script>SECRET--></script>",
        "<script><br a='</script><!--'></script>SECRET-->",
        "![SECRET *SECRET*](a 'SECRET') [b](c \"SECRET\") [](SECRET) [.](<a SECRET>)",
        "[a][SECRET]\n\n[SECRET]: b 'SECRET'\n[SECRET]: SECRET\n[//]: # (SECRET)",
        "a[^SECRET]\n\n[^SECRET]: b\n\n[^SECRET]: SECRET\n\n[^unused]: SECRET",
        "| a |\n|---|\n| b | SECRET |",
        "```sh SECRET\na\n```",
        "\u{200b}```\n<!-- SECRET -->\n```",
        "\\`<!-- SECRET -->`",
    ] {
        let seen = visible(&format!("shown\n\n{text}"));
        assert!(seen.starts_with("shown") && !seen.contains("SECRET"), "{text:?} gives {seen:?}");
    }
}

#[test]
fn g4_only_what_shows_without_a_click_is_admitted_and_a_loss_is_known() {
    for text in [
        "<details><summary>Log</summary>\n\nSECRET\n\n</details>",
        "<details>SECRET</details>",
        "<details>\n\n```\n</details>\nSECRET\n```\n\n![](SECRET)\n\n</details>",
        "<details><summary>a</summary><summary>SECRET</summary></details>",
        "<details><div><summary>SECRET</summary></div></details>",
        "<details>\n\n> <summary>SECRET</summary>\n\n</details>",
        "<details hidden><summary>SECRET</summary></details>",
        "<details><summary>a</summary><details open>b</details>SECRET</details>",
        "<details><summary><details open></details></summary>SECRET</details>",
        "<details><summary><span hidden></summary></span>SECRET</details>",
        "<details open name=a></details><details open name=a>SECRET</details>",
        "<details>\n\n| a |\n|---|\n| </details> |\n\nSECRET",
        "<details><summary>never closed</summary>\n\nSECRET",
        "a <!-- SECRET --> b",
        "[//]: # (SECRET)",
        "[SECRET]: https://example.invalid",
        "![the SECRET](a.png)",
        "<img src=a.png alt='the SECRET'>",
        "[a](b 'SECRET')",
        "<abbr title=SECRET>a</abbr>",
        "<p hidden>SECRET</p>",
        "<span style='display: none'>SECRET</span>",
        "| a |\n|---|\n| b | SECRET |",
        "a\u{e0053}\u{e0045}\u{e0043}",
    ] {
        let seen = admitted(&format!("shown\n\n{text}"));
        assert!(seen.markdown.starts_with("shown") && seen.lacks_text, "{text:?} gives {seen:?}");
        assert!(!seen.markdown.contains("SECRET") && seen.markdown.is_ascii(), "{text:?} gives {seen:?}");
    }
    for text in [
        "# shown\n\n1. a &amp; [b](https://example.invalid/?c=1&d=2)\n\n```sh\n<details>\n```",
        "<details open><summary>Log</summary>\n\nshown\n\n</details>",
        "<img width=\"600\" alt=\"Image\" src=\"a.png\"> ![image](b.png) <b>shown</b> ❤\u{fe0f}",
        "[shown][a] b[^c]\n\n[a]: https://example.invalid\n\n[^c]: d",
    ] {
        let seen = admitted(text);
        assert!(seen.markdown.contains("shown") && !seen.lacks_text, "{text:?} gives {seen:?}");
    }
    let around = admitted("<details>\n<summary>Log</summary>\n<p>text\n</details>\n\nafter");
    assert_eq!(Vec::from_iter(around.markdown.split_whitespace()), ["Log", "after"]);
}

#[test]
fn plain_text_has_no_sequences() {
    assert_eq!(
        plain("\x1b[1;31ma\x1b(B\x1b]8;;url\x1b\\b\x1b]0;t\x07\u{202e}\t<c>\r\nd\re\x1b]open\nf\x1b"),
        "ab\t<c>\nd\ne\nf"
    );
}

#[test]
fn only_a_visible_whole_name_is_a_mention() {
    for text in [
        "@bot",
        "Hi @BOT.",
        "(@bot)",
        "**@bot**, go",
        "@bot[bot] go",
        "> a\n\n@bot",
        "- a\n- @bot",
        "<p>@bot</p>",
    ] {
        assert!(mentions(text, "Bot") && mentions(text, "bot[bot]"), "{text}");
    }
    let others = ["@bots", "@bot-2", "@bot_x", "@bot.x", "@bot/team", "a@bot", "https://a.invalid/@bot"];
    let unspoken = [
        "`@bot`",
        "    @bot",
        "> a\n@bot",
        "<!-- @bot -->",
        "![@bot](a)",
        "<code>@bot</code>",
        "<i hidden>@bot",
    ];
    for text in others.into_iter().chain(unspoken) {
        assert!(!mentions(text, "bot"), "{text}");
    }
}

#[test]
fn closing_keywords_are_found() {
    let message = "Fix #1, CLOSES: o/r#2 (resolved GH-3)\nfixes\nhttp://a.invalid:1/sub/o/r/issues/4. Closed !5, fixes #01";
    for (text, closed) in [
        ("Implements #1", "#1"),
        ("fixing issue #1", "#1"),
        ("Closes issues #1, a/b/c#2 #3 and issue #4 but not #5", "#1 a/b/c#2 #3 #4"),
        ("Resolving: http://a.invalid/a/b/c/-/work_items/1, GL-2, [issue:3]", "a/b/c#1 #2 #3"),
        ("closing !1", ""),
    ] {
        assert_eq!(Dialect::GitLab.closed_issues(text).join(" "), closed);
        assert!(Dialect::GitHub.closed_issues(text).is_empty());
        assert!(
            [harmless, harmless_title, inert].iter().all(|filter| closed_issues(&filter(text)).is_empty()),
            "{text}"
        );
    }
    assert_eq!(Dialect::GitHub.closed_issues(message), ["#1", "o/r#2", "#3", "o/r#4", "#5"]);
    assert_eq!(closed_issues("prefix #1, see #2, fix the #3, fixes #4a, fix #"), [""; 0]);
}

#[test]
fn inert_text_stays_readable() {
    assert_eq!(
        inert("Renamed a_b in src/x.rs (1.5 s).\n  Next\n\nDone!\n"),
        "Renamed a_b in src/x.rs (1.5 s).  \n\u{a0}\u{a0}Next\n\nDone!"
    );
    assert_eq!(
        harmless_title("wip: [WIP] Fix #1\nfor @a in `b_c` [skip ci]"),
        "Fix the issue #1 for `@a` in `b_c` (skip ci)"
    );
    assert_eq!(harmless_title(&"ä".repeat(300)).chars().count(), 200);
}

#[test]
fn a_models_markdown_is_kept_and_loses_only_its_effects() {
    for text in [
        "## Why\n\n- [x] **One**, `a<b> @c`\n\n| a |\n|---|\n| b |",
        "See #3, [this](https://a.invalid/b?c=1&d) and https://a.invalid/@scope/x, a@b.invalid.",
        "```py\n@cache\nif a < b: print('$x')\n```",
        "/usr/bin is fixed",
    ] {
        assert_eq!(harmless(text), text);
    }
    for (text, expected) in [
        ("**Ask** @ann", "**Ask** @^ann"),
        ("*Fixes #2*", "*Fixes the issue #2*"),
        ("a\n/lgtm", "a\n/^lgtm"),
        ("![a](b) ![](c)", "[a](b) [image](c)"),
        ("<!-- hint -->\n# A <img src=b>", "# A &lt;img src=b>"),
        ("`<!-- stratavore 1 -->`", "`<!-- stratavor^e 1 -->`"),
        ("[Skip CI]", "(skip ci)"),
        ("<details><summary>Log</summary>\n\n`<br>`\n\n</details>", "**Log**\n\n\n`<br>`"),
        ("a<br>@ann fi<details>xes #2", "a @^ann fixes the issue #2"),
    ] {
        assert_eq!(harmless(text).replace('\u{2060}', "^"), expected);
    }
    for text in
        ["&commat;ann", "fi&#120;es #2", "fixes **#2**", "fixes [a](http://a/o/r/issues/2)", "```\nopen"]
    {
        assert_eq!(harmless(text), inert(text));
    }
    assert_eq!(harmless_title("[Bug]: list[str] fails, see #3!!"), "[Bug]: list[str] fails, see #3!!");
}

#[test]
fn what_a_page_shows_is_found_and_a_loss_is_known() {
    let text = "<img width=9 src=a> ![](b) [c](c) http://d/e. See #1 (o/r#2), x/y#3, `#4` <!-- #5 ![](f) --> <img hidden src=g> [](h)";
    assert_eq!(Vec::from_iter(links(text).into_iter().map(|link| link.url)), ["a", "b", "c", "http://d/e"]);
    assert_eq!(references(text, "o/r"), [1, 2].map(ThreadId::issue));
    assert_eq!(
        references("!1 http://a/sub/g/o/r/-/merge_requests/2/diffs o/r!3", "g/o/r"),
        [1, 2].map(ThreadId::pull_request)
    );
    assert_eq!([text, "a <select> b", "a <script> b", "<!-- a"].map(loses_rest), [false, false, true, true]);
    assert!(!visible("<template>SECRET</template> <select hidden>SECRET").contains("SECRET"));
}

#[test]
fn repetition_blows_nothing_up() {
    assert_eq!(Dialect::GitLab.closed_issues(&"fix#1 ".repeat(20_000)), ["#1", "fix#1"]);
    for piece in
        ["> ", "- ", "[", "![a", "<b hidden>", "<!--", "*a ", "fix:", "fix a://", "@bot_", "1.", "wip:"]
    {
        let text = piece.repeat(5000) + &"a\n".repeat(2000);
        assert!(visible(&text).len() < 8 * text.len() && inert(&text).len() <= 8 * text.len(), "{piece}");
        assert!(harmless(&text).len() <= 8 * text.len());
        assert!(
            !mentions(&text, "bot") && closed_issues(&text).is_empty() && !harmless_title(&text).is_empty()
        );
    }
}

fn markup() -> impl Strategy<Value = String> {
    let pieces = "\n,\n,\n\n,\r, , ,    ,\t,a,ü,1,.,),(,[,],![,](,[^,]:,<,>,<!--,-->,<div>,<b hidden>,</b>,`,```,*,_,~,|,-,+,=,:,#,!,$,\\,&,\
        &#64;,@,bot,@bot,fixes ,#1,GH-,http://a/o/r/issues/1,/,WIP:,[skip ci],\u{200b},&#8203;,\x1b,\0,',\"";
    prop::collection::vec(prop::sample::select(pieces.split(',').collect::<Vec<_>>()), 0..30)
        .prop_map(|pieces| pieces.concat())
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn inert_markdown_is_only_its_text(text in markup()) {
        let letters = |text: &str| plain(text).split_whitespace().collect::<String>();
        prop_assert!(!inert_line(&text).contains('\n'));
        for markdown in [inert(&text), inert_line(&text)] {
            let mut shown = String::new();
            for event in Parser::new_ext(&markdown, Options::all() - Options::ENABLE_SMART_PUNCTUATION - Options::ENABLE_SUPERSCRIPT) {
                match event {
                    Event::Text(text) => shown.push_str(&text),
                    Event::Start(Tag::Paragraph) | Event::End(TagEnd::Paragraph) | Event::HardBreak => shown.push('\n'),
                    other => prop_assert!(false, "{other:?} in {markdown:?}"),
                }
            }
            prop_assert_eq!(letters(&shown), letters(&text));
            prop_assert!(!markdown.contains('<') && !mentions(&markdown, "bot") && closed_issues(&markdown).is_empty());
            prop_assert!(["@bot", "#1", "://", "\n/a"].iter().all(|active| !shown.contains(active)));
        }
    }

    #[test]
    fn harmless_markdown_does_nothing(text in markup()) {
        let markdown = harmless(&text);
        let is_active = |event| matches!(event, Event::Html(_) | Event::InlineHtml(_) | Event::Start(Tag::Image { .. }));
        prop_assert!(!Parser::new(&markdown).any(is_active), "{markdown:?}");
        prop_assert!(!mentions(&markdown, "bot") && closed_issues(&markdown).is_empty(), "{markdown:?}");
    }

    #[test]
    fn a_title_does_nothing(text in markup()) {
        let title = harmless_title(&text);
        prop_assert!(closed_issues(&title).is_empty() && !title.starts_with("WIP:") && plain(&title) == title);
        prop_assert!(["\n", " @bot", "[skip ci]", "<!--"].iter().all(|active| !title.contains(active)));
    }

    #[test]
    fn a_comment_shows_only_as_code(before in markup(), after in markup()) {
        let seen = visible(&format!("{before}\n\n<!-- SECRET -->\n\n{after}"));
        prop_assert!(!seen.contains("SECRET") || seen.contains("```"), "{seen:?}");
        prop_assert_eq!(plain(&seen), seen);
    }
}
