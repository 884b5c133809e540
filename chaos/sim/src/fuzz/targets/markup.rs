//! Fuzzes the filters for text from a forge, which strangers write, and for text to a forge, which a model writes.

use stratavore_forge::text::{Dialect, harmless, harmless_title, inert, mentions, plain, visible};

use crate::fuzz::{Form, Target, hash};

pub(super) const TARGET: Target = Target {
    name: "markup",
    about: "text from and to a forge: nothing invisible comes in, and what goes out mentions and closes nothing",
    #[rustfmt::skip]
    form: Form::Text(&[
        "\n", "\n\n", "\r", "    ", "\t", "> ", "- ", "1. ", "[", "]", "![", "](", ")", "[^a]", "]: ", "<", ">", "<!--", "-->",
        "<div>", "<b hidden>", "</b>", "<script>", "`", "```", "*", "_", "|", "|---", "#", "\\", "&#64;", "&#8203;", "&#x1b;", "@",
        "@bot", "fixes ", "#1", "GH-", "http://a/o/r/issues/1", "WIP:", "\u{200b}", "\x1b", "\0", "é",
    ]),
    run,
    examples,
};

fn run(input: &[u8]) -> u64 {
    let text = String::from_utf8_lossy(input);
    let seen = visible(&text);
    assert_eq!(plain(&seen), seen, "something invisible is passed on");

    let (comment, title) = (inert(&text), harmless_title(&text));
    let markdown = harmless(&text);
    assert!(!mentions(&markdown, "bot") && !markdown.contains("<!-- stratavore"), "{markdown:?}");
    assert!(comment.len() <= 8 * text.len(), "{} bytes become {}", text.len(), comment.len());
    assert!(!mentions(&comment, "bot"), "{comment:?}");
    assert!(!title.contains(char::is_control), "{title:?}");
    for sent in [&comment, &title, &markdown] {
        assert_eq!(Dialect::GitLab.closed_issues(sent), [""; 0], "{sent:?}");
    }

    let marks = ['>', '|', '`', '[', '*', '#', '&', '\\'].map(|mark| u8::from(seen.contains(mark)));
    hash(&marks)
        ^ u64::from(mentions(&text, "bot"))
        ^ (Dialect::GitLab.closed_issues(&text).len().min(3) as u64) << 1
}

fn examples() -> Vec<Vec<u8>> {
    [
        "# Title\n\n@bot, *please* see [this](http://a/b 'c').<!-- hidden -->\n\n> - quoted `code`\n\nFixes #1",
        "| a | b |\n|---|---|\n| 1 | 2 | 3 |\n\nnote[^a]\n\n[^a]: text\n\n```sh x\nmake\n```\n",
        "<details><summary>Log</summary>\n\n1. \x1b[31mred &amp; <span style='color: white'>gone</span>\n</details>",
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}
