//! Finds the tests in a source file. It goes by the shape and the indentation of lines, and parses no language.

use super::body::{Body, is_comment, is_word};
use crate::identity::Identity;
use crate::text;

const BODY_LINES_MAX: usize = 400;
const ATTRIBUTE_LINES_MAX: usize = 8;
/// A shorter start of a generated title would match other tests.
const PREFIX_BYTES_MIN: usize = 3;
const TEST_ATTRIBUTES: [&str; 8] =
    ["#[test]", "#[rstest", "@Test", "@ParameterizedTest", "[Fact", "[Theory", "[Test]", "[TestMethod"];
const TEST_CALLS: &str = "it test specify t.test st.test @test";

/// A test as it stands in a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Declaration {
    pub file: String,
    pub title: String,
    pub body: Body,
    pub is_skipped: bool,
    /// `title` is only the start of a title that is completed at run time.
    is_prefix: bool,
}

impl Declaration {
    /// Whether a runner's `name` can stand for this test. `own` is the name's [`own_title`].
    pub(super) fn has_name(&self, name: &str, own: &str) -> bool {
        if self.is_prefix {
            name.contains(&self.title)
        } else {
            self.title == own || ends_with_words(name, &self.title)
        }
    }

    /// For a test whose form is not known: the first line that has `title`, with the lines that are indented below it.
    pub(super) fn at_title(file: &str, source: &str, title: &str) -> Option<Self> {
        if !source.contains(title) {
            return None;
        }
        let lines = Vec::from_iter(source.lines());
        let at = lines.iter().position(|line| has_word(line, title) && !is_comment(line))?;
        let body = body_below(&lines[at..], lines[at].split_once(title)?.1);
        Some(Self { file: file.into(), title: title.into(), body, is_skipped: false, is_prefix: false })
    }
}

/// The name of a test's function, or its title, without what the runner adds.
pub(super) fn own_title(name: &str) -> &str {
    let title = Identity::of(name).title;
    let function = text::before(title, "(").trim_end();
    if function.contains(' ') { title } else { function.rsplit("::").next().unwrap_or(function) }
}

pub(crate) fn ends_with_title(name: &str, title: &str) -> bool {
    own_title(name) == title || ends_with_words(name, title)
}

fn ends_with_words(name: &str, words: &str) -> bool {
    name.strip_suffix(words).is_some_and(|outer| outer.is_empty() || outer.ends_with(' '))
}

pub(super) fn has_word(text: &str, word: &str) -> bool {
    let stands_alone = |(at, _): (usize, &str)| {
        !text[..at].ends_with(is_word) && !text[at + word.len()..].starts_with(is_word)
    };
    !word.is_empty() && text.match_indices(word).any(stands_alone)
}

pub(super) fn read(file: &str, source: &str) -> Vec<Declaration> {
    let lines = Vec::from_iter(source.lines());
    let mut found = Vec::new();
    // A function inside a test is none itself.
    let mut end_of_function = 0;
    for (at, line) in lines.iter().map(|line| line.trim()).enumerate() {
        let above = lines[..at].iter().rev().take(ATTRIBUTE_LINES_MAX).map(|line| line.trim());
        let mut attributes = Vec::from_iter(above.take_while(|line| is_attribute(line)));
        let next = lines.get(at + 1).map_or("", |next| next.trim());
        let (title, rest) = if let Some(call) = titled_call(line, next) {
            call
        } else if at >= end_of_function
            && let Some((name, rest)) = test_function(line, &attributes)
        {
            end_of_function = at + 1 + indented_below(&lines[at..]).count();
            (name.to_owned(), rest)
        } else {
            continue;
        };
        let start = text::before(text::before(&title, "${"), "#{");
        let is_prefix = start.len() < title.len();
        if start.is_empty() || (is_prefix && start.len() < PREFIX_BYTES_MIN) {
            continue;
        }
        attributes.push(text::before(line, " ").split('(').next().unwrap_or(line));
        let is_skipped = attributes
            .iter()
            .any(|line| text::contains_any(line, &["skip", ".todo", "#[ignore", "@Disabled", "@Ignore"]));
        let body = body_below(&lines[at..], rest);
        found.push(Declaration { file: file.into(), title: start.into(), body, is_skipped, is_prefix });
    }
    found
}

fn is_attribute(line: &str) -> bool {
    line.starts_with('@') || ((line.starts_with("#[") || line.starts_with('[')) && line.ends_with(']'))
}

/// The function's name, and the rest of its line.
fn test_function<'a>(line: &'a str, attributes: &[&str]) -> Option<(&'a str, &'a str)> {
    let marks_test = |line: &str| {
        text::starts_with_any(line, &TEST_ATTRIBUTES)
            || (line.starts_with("#[")
                && text::contains_any(text::before(line, " fn "), &["::test]", "::test("]))
    };
    let has_own_attribute = marks_test(line) && text::contains_any(line, &[" fn ", " void ", " fun "]);
    if is_comment(line) || (is_attribute(line) && !has_own_attribute) {
        return None;
    }
    let (head, rest) = line.split_once('(').unwrap_or((line, ""));
    let (keywords, name) = head.trim_end().rsplit_once(' ')?;
    let is_test = match keywords.rsplit(' ').next()? {
        _ if !name.chars().all(is_word) || attributes.iter().any(|line| line.contains("fixture")) => false,
        _ if has_own_attribute || attributes.iter().any(|line| marks_test(line)) => true,
        "def" | "function" | "void" => name.starts_with("test"),
        "func" => name.starts_with("Test") && name != "TestMain",
        _ => false,
    };
    is_test.then_some((name, rest))
}

/// The title in `it("title", …` or `it "title" do`, and the rest of its line. A formatter can move the title to the `next` line.
fn titled_call<'a>(line: &'a str, next: &'a str) -> Option<(String, &'a str)> {
    let line = line.trim_start_matches("await ");
    let (callee, arguments) = line.split_at(line.find(['(', ' '])?);
    let modifiers = [".only", ".skip", ".todo", ".concurrent", ".serial"];
    let callee = modifiers.into_iter().fold(callee, |callee, modifier| callee.trim_end_matches(modifier));
    let opens_block = arguments.starts_with('(') || line.ends_with(" do") || line.ends_with('{');
    if !text::is_in(callee, TEST_CALLS) || !opens_block {
        return None;
    }
    let arguments = if arguments == "(" { next } else { &arguments[1..] };
    let mut chars = arguments.char_indices();
    let (_, quote) = chars.next().filter(|(_, c)| "'\"`".contains(*c))?;
    let mut title = String::new();
    loop {
        match chars.next()? {
            (at, c) if c == quote => return Some((title.trim().into(), &arguments[at + 1..])),
            (_, '\\') => title.push(chars.next()?.1),
            (_, c) => title.push(c),
        }
    }
}

/// The lines that belong to the first of `lines`.
fn indented_below<'a>(lines: &[&'a str]) -> impl Iterator<Item = &'a str> {
    let indent = |line: &str| line.len() - line.trim_start().len();
    let outer = indent(lines[0]);
    lines[1..].iter().copied().take(BODY_LINES_MAX).take_while(move |line| {
        // A signature can end on a line of its own.
        line.trim().is_empty() || indent(line) > outer || line.trim_start().starts_with([')', '{'])
    })
}

/// `rest` follows the title on the first of `lines`. It is the same for most tests, unless it is the whole test.
fn body_below(lines: &[&str], rest: &str) -> Body {
    let mut code = Vec::from_iter(indented_below(lines).filter(|line| !line.trim().is_empty()));
    let has_title_below = lines[0].trim_end().ends_with('(')
        && code.first().is_some_and(|line| line.trim_start().starts_with(['"', '\'', '`']));
    if has_title_below {
        code.remove(0);
    }
    if code.is_empty() {
        code.push(rest);
    }
    Body::of(&code)
}
