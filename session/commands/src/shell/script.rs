//! Lists the simple commands of a script.

use super::{KEYWORDS, Token, assignment, tokens, unquote};
use crate::text::{self, is_in};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Word {
    /// As written.
    pub raw: String,
    /// Without quotes.
    pub text: String,
    /// Whether the shell substitutes a variable or a command in it.
    pub is_dynamic: bool,
    /// Where it begins in its script.
    pub offset: usize,
}

impl Word {
    fn of(token: &Token<'_>) -> Self {
        let mut quote = None;
        let mut is_dynamic = false;
        let mut chars = token.text.chars();
        while let Some(c) = chars.next() {
            match (quote, c) {
                (Some(open), _) if open == c => quote = None,
                (Some('\''), _) => {}
                (None, '\'' | '"') => quote = Some(c),
                (_, '\\') => drop(chars.next()),
                _ => is_dynamic |= matches!(c, '$' | '`'),
            }
        }
        Self { raw: token.text.to_owned(), text: unquote(token.text), is_dynamic, offset: token.start }
    }

    pub fn is_assignment(&self) -> bool {
        assignment(&self.raw).is_some()
    }
}

/// What happens to the following commands when one fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnFailure {
    Stop,
    Continue,
}

pub(crate) enum Item {
    Command {
        words: Vec<Word>,
        redirections: Vec<Word>,
    },
    OpenSubshell,
    CloseSubshell,
    If,
    EndIf,
    /// Ends the command or subshell before it.
    Separator(OnFailure),
}

pub(crate) struct Script {
    pub items: Vec<Item>,
    /// Whether it has no conditions, loops, background jobs, here-documents or pipes other than into `tee`.
    pub runs_straight: bool,
}

impl Script {
    pub(crate) fn parse(source: &str) -> Self {
        let tokens = tokens(source);
        let mut script = Self { items: Vec::new(), runs_straight: true };
        let mut depth = 0_usize;
        let mut previous = "\n";
        for part in tokens.split_inclusive(Token::is_operator) {
            let (command, operator) = match part.split_last() {
                Some((last, command)) if last.is_operator() => (command, last.text),
                _ => (part, "\n"),
            };
            let texts: Vec<_> = command.iter().map(|token| token.text).collect();
            let exits = match (previous, &texts[..]) {
                ("||", ["exit"] | ["exit", "1" | "$?"]) => true,
                ("|", ["tee", _, ..]) => false,
                _ => {
                    script.runs_straight &= !is_in(previous, "| ||");
                    script.add_command(command);
                    false
                }
            };
            match operator {
                "(" => {
                    script.runs_straight &= command.is_empty();
                    script.items.push(Item::OpenSubshell);
                    depth += 1;
                }
                ")" if depth > 0 => {
                    script.items.push(Item::CloseSubshell);
                    depth -= 1;
                }
                ")" | "&" => script.runs_straight = false,
                "|" | "||" => {}
                _ if exits || operator == "&&" => script.items.push(Item::Separator(OnFailure::Stop)),
                _ => script.items.push(Item::Separator(OnFailure::Continue)),
            }
            previous = operator;
        }
        script.runs_straight &= depth == 0 && !is_in(previous, "| ||");
        script
    }

    fn add_command(&mut self, tokens: &[Token<'_>]) {
        let mut tokens = tokens.iter().peekable();
        while let Some(keyword) = tokens.next_if(|token| is_in(token.text, KEYWORDS)) {
            self.runs_straight = false;
            match keyword.text {
                "if" => self.items.push(Item::If),
                "fi" => self.items.push(Item::EndIf),
                _ => {}
            }
        }
        let mut words = Vec::new();
        let mut redirections = Vec::new();
        while let Some(token) = tokens.next() {
            let operator = token.text.trim_start_matches(|c: char| c.is_ascii_digit());
            self.runs_straight &= shlex::split(token.text).is_some()
                && !text::starts_with_any(operator, &["<<", "<(", ">(", "&>"]);
            if !operator.starts_with(['<', '>', '&']) {
                words.push(Word::of(token));
                continue;
            }
            redirections.push(Word::of(token));
            if operator.ends_with(['<', '>', '&']) {
                redirections.extend(tokens.next().map(Word::of));
            }
        }
        self.runs_straight &=
            words.first().is_none_or(|first| !is_in(&first.raw, "for case function trap eval alias"));
        if !words.is_empty() {
            self.items.push(Item::Command { words, redirections });
        }
    }
}
