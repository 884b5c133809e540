//! Keeps a model's Markdown and links, and takes the effect from its mentions, closing words, commands, HTML and images.
//!
//! The text is edited and then parsed again. If anything is still active, all of it is shown as plain text.

use std::collections::BTreeMap;
use std::ops::Range;

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use super::inert::{WORD_JOINER, inert, one_line};
use super::references::closings;
use super::{plain, split_while, strip_prefix_in_any_case};

/// What was HTML is Markdown after one pass.
const PASSES: usize = 4;
const TITLE_CHARS: usize = 200;
const SKIPS: [&str; 6] =
    ["[skip ci]", "[ci skip]", "[no ci]", "[skip actions]", "[actions skip]", "skip-checks:"];

/// Templates and models use these for layout. A fold is opened, so that it hides nothing from reviewers.
const LAYOUT: [(&str, &str); 8] = [
    ("<details>", ""),
    ("<details open>", ""),
    ("</details>", ""),
    ("<summary>", "**"),
    ("</summary>", "**\n"),
    ("<br>", " "),
    ("<br/>", " "),
    ("<br />", " "),
];

/// By offset, how many bytes are replaced, and by what.
type Edits = BTreeMap<usize, (usize, String)>;

fn parse(text: &str) -> Parser<'_> {
    Parser::new_ext(text, Options::ENABLE_TABLES | Options::ENABLE_FOOTNOTES | Options::ENABLE_STRIKETHROUGH)
}

fn apply(text: &str, edits: Edits) -> String {
    let mut edited = String::new();
    let mut done = 0;
    for (at, (length, new)) in edits {
        if at >= done {
            edited.extend([&text[done..at], &new]);
            done = at + length;
        }
    }
    edited + &text[done..]
}

fn split_at(at: usize) -> (usize, (usize, String)) {
    (at, (0, WORD_JOINER.into()))
}

/// Whether a commit with this message runs no CI.
pub fn skips_ci(message: &str) -> bool {
    let message = message.to_ascii_lowercase();
    SKIPS.iter().any(|words| message.contains(words))
}

/// For what acts also within code, because a squash makes a commit's message of it.
fn commit_edits(text: &str) -> Edits {
    let words = |at: usize| {
        let space = if text[..at].ends_with(char::is_whitespace) { "" } else { " " };
        format!("{space}the {}", if text[at..].starts_with("issue") { "" } else { "issue " })
    };
    let mut edits = Edits::from_iter(closings(text).into_iter().map(|at| (at, (0, words(at)))));
    let lower = text.to_ascii_lowercase();
    for (at, words) in SKIPS.iter().flat_map(|words| lower.match_indices(words)) {
        edits.insert(at, (words.len(), format!("({})", words.trim_matches(['[', ']', ':']))));
    }
    edits
}

/// The offsets of the signs that begin a mention.
fn mention_signs(text: &str) -> impl Iterator<Item = usize> {
    let mut offset = 0;
    text.split_inclusive(|c: char| c.is_whitespace() || "()[]<>\"'|".contains(c)).flat_map(move |word| {
        let start = offset;
        offset += word.len();
        let is_url = word.starts_with("https://") || word.starts_with("http://");
        let is_sign = move |at: &usize| {
            word[at + 1..].starts_with(|c: char| c.is_ascii_alphanumeric() || "_-".contains(c))
                && !word[..*at].ends_with(|c: char| c.is_ascii_alphanumeric() || (is_url && c == '/'))
        };
        word.match_indices('@').map(|(at, _)| at).filter(is_sign).map(move |at| start + at)
    })
}

fn markdown_edits(text: &str) -> Edits {
    let mut edits = commit_edits(text);
    // The cluster looks for its markers, and other bots for their commands, without parsing.
    edits.extend(text.match_indices("<!-- stratavore").map(|(at, found)| split_at(at + found.len() - 1)));
    let mut offset = 0;
    for line in text.split_inclusive('\n') {
        let command = line
            .trim_start()
            .strip_prefix('/')
            .map(|rest| split_while(rest, |c| c.is_ascii_alphabetic() || c == '-'));
        if command.is_some_and(|(name, rest)| !name.is_empty() && !rest.starts_with(['/', '.'])) {
            edits.extend(line.find('/').map(|at| split_at(offset + at + 1)));
        }
        offset += line.len();
    }
    let mut prose = Vec::<Range<usize>>::new();
    let mut is_in_code = false;
    for (event, range) in parse(text).into_offset_iter() {
        let source = &text[range.clone()];
        match event {
            Event::Start(Tag::CodeBlock(_)) => is_in_code = true,
            Event::End(TagEnd::CodeBlock) => is_in_code = false,
            // It becomes a link.
            Event::Start(Tag::Image { .. }) => {
                edits.insert(
                    range.start,
                    if source.starts_with("![]") { (2, "[image".into()) } else { (1, String::new()) },
                );
            }
            Event::Start(Tag::HtmlBlock) | Event::InlineHtml(_) => {
                edits.extend(source.match_indices('<').map(|(at, _)| (range.start + at, (1, "&lt;".into()))));
                for (tag, markdown) in LAYOUT {
                    edits.extend(
                        source
                            .match_indices(tag)
                            .map(|(at, _)| (range.start + at, (tag.len(), markdown.into()))),
                    );
                }
                // The hints of a template, which no page would have shown.
                edits.extend(
                    source
                        .strip_prefix("<!--")
                        .and_then(|rest| rest.find("-->"))
                        .map(|end| (range.start, (end + "<!---->".len(), String::new()))),
                );
            }
            Event::Text(_) if !is_in_code => match prose.last_mut().filter(|last| last.end == range.start) {
                Some(last) => last.end = range.end,
                None => prose.push(range),
            },
            _ => {}
        }
    }
    for Range { start, end } in prose {
        let words = &text[start..end];
        // Gitea makes an image of `[[a.png]]`, and a formula of `$a$`. Parsers differ in which `<` begins HTML.
        edits.extend(
            mention_signs(words)
                .chain(words.match_indices("[[").map(|(at, _)| at))
                .map(|at| split_at(start + at + 1)),
        );
        for (at, sign) in
            words.match_indices(['$', '<']).filter(|(at, _)| *at > 0 || !text[..start].ends_with('\\'))
        {
            edits.insert(start + at, (1, if sign == "$" { "&dollar;" } else { "&lt;" }.into()));
        }
    }
    edits
}

/// Entities and emphasis can put together what the source does not show. An open block would swallow what the cluster adds.
fn is_active(markdown: &str) -> bool {
    let followed = format!("{markdown}\n\nend");
    let mut joined = String::new();
    let mut apart = String::new();
    let mut is_in_code = false;
    let mut last = None;
    for event in parse(&followed) {
        match &event {
            Event::Text(text) if !is_in_code => {
                joined.push_str(text);
                apart.push_str(text);
            }
            Event::Start(Tag::Link { dest_url, .. }) => {
                // Gitea reads a link's address as a word.
                apart.extend([" ", dest_url, " "]);
            }
            Event::Start(Tag::Emphasis | Tag::Strong | Tag::Strikethrough)
            | Event::End(TagEnd::Emphasis | TagEnd::Strong | TagEnd::Strikethrough | TagEnd::Link) => {
                apart.push(' ')
            }
            other => {
                is_in_code = matches!(other, Event::Start(Tag::CodeBlock(_)) | Event::Text(_));
                joined.push('\n');
                apart.push('\n');
            }
        }
        last = Some(event);
    }
    let acts = |text: &String| {
        mention_signs(text).next().is_some() || !closings(text).is_empty() || text.contains("[[")
    };
    last != Some(Event::End(TagEnd::Paragraph)) || acts(&joined) || acts(&apart)
}

/// It can be eight times as long.
pub fn harmless(markdown: &str) -> String {
    let mut text = plain(markdown);
    for _ in 0..PASSES {
        text = text.trim_end().trim_start_matches('\n').into();
        let edits = markdown_edits(&text);
        if edits.is_empty() {
            return if is_active(&text) { inert(markdown) } else { text };
        }
        text = apply(&text, edits);
    }
    inert(markdown)
}

/// A title or a commit's subject, which is empty if `text` has nothing to show. Terminals show it too, so it gets nothing invisible.
pub fn harmless_title(text: &str) -> String {
    let line = one_line(text);
    let mut line = line.as_str();
    while let Some(rest) = ["wip:", "[wip]", "draft:", "[draft]", "(draft)"]
        .iter()
        .find_map(|prefix| strip_prefix_in_any_case(line, prefix))
    {
        line = rest.trim_start();
    }
    let mut edits = commit_edits(line);
    edits.extend(line.match_indices("<!").map(|(at, _)| (at + 1, (0, " ".into()))));
    // A name in backticks calls nobody.
    for at in mention_signs(line) {
        let (name, rest) = split_while(&line[at + 1..], |c| c.is_ascii_alphanumeric() || "_-/".contains(c));
        if !line[..at].ends_with('`') || !rest.starts_with('`') {
            edits.insert(at, (1 + name.len(), format!("`@{name}`")));
        }
    }
    let title = apply(line, edits);
    if title.chars().count() <= TITLE_CHARS {
        return title;
    }
    // Between words, since half of one can be another name or number.
    let start = String::from_iter(title.chars().take(TITLE_CHARS - 1));
    start
        .rsplit_once(' ')
        .map_or_else(|| start.replace(['@', '#', '!', '-', '/'], " "), |(words, _)| words.into())
        + "…"
}
