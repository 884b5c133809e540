//! Splits shell scripts into words and commands. Any text is accepted, in linear time and without recursion.

mod script;
mod statements;

pub(crate) use self::script::{Item, Script};
pub use self::script::{OnFailure, Word};
pub use self::statements::{Statement, statements};
use crate::text::is_in;

/// The reserved words that a command can follow.
const KEYWORDS: &str = "if then elif else fi while until do done esac { } !";

struct Token<'a> {
    text: &'a str,
    start: usize,
    /// For the line break before a here-document, the end of that document.
    end: usize,
}

impl Token<'_> {
    fn is_operator(&self) -> bool {
        ["\n", ";", "&", "&&", "|", "||", "(", ")"].contains(&self.text)
    }
}

fn word_length(text: &str) -> usize {
    let mut closers = Vec::new();
    let mut previous = ' ';
    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        match (closers.last().copied(), c) {
            (Some(closer), _) if closer == c => drop(closers.pop()),
            (Some('\''), _) => {}
            (_, '\\') => drop(chars.next()),
            (_, '(') if previous == '$' => closers.push(')'),
            (_, '{') if previous == '$' => closers.push('}'),
            (Some('"'), _) => {}
            (_, '\'' | '"' | '`') => closers.push(c),
            (Some('}'), '{') => closers.push('}'),
            (Some(')'), '(') => closers.push(')'),
            (None, '(') if "<>=".contains(previous) => closers.push(')'),
            (None, '&') if previous == '>' || text[at..].starts_with("&>") => {}
            (None, ' ' | '\t' | '\n' | ';' | '&' | '|' | '(' | ')') => return at,
            _ => {}
        }
        previous = c;
    }
    text.len()
}

fn tokens(script: &str) -> Vec<Token<'_>> {
    let mut all: Vec<Token<'_>> = Vec::new();
    let mut delimiter: Option<String> = None;
    let mut at = 0;
    loop {
        let mut rest = script[at..].trim_start_matches([' ', '\t']);
        while let Some(continued) = rest.strip_prefix("\\\n") {
            rest = continued.trim_start_matches([' ', '\t']);
        }
        if rest.starts_with('#') {
            rest = rest.trim_start_matches(|c| c != '\n');
        }
        if rest.is_empty() {
            return all;
        }
        let start = script.len() - rest.len();
        let is_double = rest.starts_with("&&") || rest.starts_with("||");
        let text = &rest[..if is_double { 2 } else { word_length(rest).max(1) }];
        at = start + text.len();
        if let Some(delimiter) = delimiter.take_if(|_| text == "\n") {
            for line in script[at..].split_inclusive('\n') {
                at += line.len();
                if line.trim() == delimiter {
                    break;
                }
            }
        } else if all.last().is_some_and(|last| is_in(last.text, "<< <<-")) {
            delimiter = Some(unquote(text));
        } else if let Some(name) = text.strip_prefix("<<").filter(|name| !name.starts_with('<')) {
            delimiter = Some(unquote(name.trim_start_matches('-')));
        }
        all.push(Token { text, start, end: at });
    }
}

/// The words and operators as they are written.
pub fn words(text: &str) -> Vec<&str> {
    tokens(text).iter().map(|token| token.text).collect()
}

/// The words as they are written, if the text is one simple command.
pub fn simple_words(text: &str) -> Option<Vec<&str>> {
    tokens(text).iter().map(|token| (!token.is_operator()).then_some(token.text)).collect()
}

pub fn unquote(word: &str) -> String {
    shlex::split(word).map_or_else(|| word.into(), |parts| parts.join(" "))
}

pub fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

pub fn is_name(name: &str) -> bool {
    name.starts_with(|c: char| !c.is_ascii_digit()) && name.chars().all(is_name_char)
}

pub fn assignment(word: &str) -> Option<(&str, &str)> {
    word.split_once('=').filter(|(name, _)| is_name(name))
}

pub fn quote(text: &str) -> Option<String> {
    shlex::try_quote(text).ok().map(Into::into)
}

pub fn source(words: &[Word]) -> String {
    words.iter().map(|word| word.raw.as_str()).collect::<Vec<_>>().join(" ")
}
