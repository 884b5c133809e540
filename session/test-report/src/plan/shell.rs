//! Parses shell scripts that run straight through: lists of simple commands and subshells.

use crate::text;

const DEPTH_MAX: usize = 16;

#[derive(Debug, Clone)]
pub(crate) struct Word {
    /// As written.
    pub raw: String,
    /// Without quotes.
    pub text: String,
    /// Whether the shell substitutes a variable or a command in it.
    pub is_dynamic: bool,
}

impl Word {
    pub(crate) fn is_assignment(&self) -> bool {
        self.raw.split_once('=').is_some_and(|(name, _)| {
            !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        })
    }
}

/// What happens to the following commands when one fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnFailure {
    Stop,
    Continue,
}

pub(super) enum Command {
    Simple { words: Vec<Word>, redirections: Vec<String> },
    Subshell(List),
}

pub(super) type List = Vec<(Command, OnFailure)>;

pub(crate) fn quote(text: &str) -> Option<String> {
    shlex::try_quote(text).ok().map(Into::into)
}

pub(crate) fn source(words: &[Word]) -> String {
    words.iter().map(|word| word.raw.as_str()).collect::<Vec<_>>().join(" ")
}

/// Returns `None` for conditions, loops, background jobs, here-documents and pipes other than into `tee`.
pub(super) fn parse(script: &str) -> Option<List> {
    Parser { rest: script }.list(0)
}

struct Parser<'a> {
    rest: &'a str,
}

impl Parser<'_> {
    fn skip_blanks(&mut self) {
        while let Some(rest) = self.rest.strip_prefix([' ', '\t']).or_else(|| self.rest.strip_prefix("\\\n"))
        {
            self.rest = rest;
        }
        if self.rest.starts_with('#') {
            self.rest = self.rest.trim_start_matches(|c| c != '\n');
        }
    }

    fn eat(&mut self, token: &str) -> bool {
        self.skip_blanks();
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    fn list(&mut self, depth: usize) -> Option<List> {
        let mut list = List::new();
        loop {
            while self.eat("\n") {}
            if self.rest.is_empty() {
                return (depth == 0).then_some(list);
            }
            if self.eat(")") {
                return (depth > 0).then_some(list);
            }
            let command = if depth < DEPTH_MAX && self.eat("(") {
                Command::Subshell(self.list(depth + 1)?)
            } else {
                self.simple()?
            };
            if self.eat("| tee ") {
                self.simple()?;
            }
            let exits = self.eat("|| exit $?") || self.eat("|| exit 1") || self.eat("|| exit");
            let is_chained = self.eat("&&");
            if !(is_chained
                || self.eat(";")
                || self.eat("\n")
                || self.rest.is_empty()
                || self.rest.starts_with(')'))
            {
                return None;
            }
            list.push((command, if exits || is_chained { OnFailure::Stop } else { OnFailure::Continue }));
        }
    }

    fn simple(&mut self) -> Option<Command> {
        let mut words: Vec<Word> = Vec::new();
        let mut redirections = Vec::new();
        loop {
            if let Some(operator) = ["2>&", "1>&", ">&", "2>>", ">>", "2>", "1>", ">", "<"]
                .into_iter()
                .find(|operator| self.eat(operator))
            {
                self.skip_blanks();
                redirections.push(format!("{operator}{}", self.word()?.raw));
            } else if self.rest.is_empty() || self.rest.starts_with(['\n', ';', '&', '|', '(', ')']) {
                let is_keyword =
                    text::is_in(&words.first()?.raw, "if for while until case function { ! trap eval alias");
                return (!is_keyword).then_some(Command::Simple { words, redirections });
            } else {
                words.push(self.word()?);
            }
        }
    }

    fn word(&mut self) -> Option<Word> {
        let mut chars = self.rest.char_indices();
        let mut end = self.rest.len();
        let mut is_quoted = false;
        let mut is_dynamic = false;
        while let Some((at, c)) = chars.next() {
            is_dynamic |= matches!(c, '$' | '`');
            match c {
                '\\' => _ = chars.next()?,
                '"' => is_quoted = !is_quoted,
                '\'' if is_quoted => {}
                '\'' | '`' => _ = chars.find(|&(_, next)| next == c)?,
                '$' if chars.as_str().starts_with('(') => {
                    let mut depth = 0;
                    chars.find(|&(_, next)| {
                        depth += i32::from(next == '(') - i32::from(next == ')');
                        depth == 0
                    })?;
                }
                _ if !is_quoted && " \t\n;&|()<>".contains(c) => {
                    end = at;
                    break;
                }
                _ => {}
            }
        }
        let (raw, rest) = self.rest.split_at(end);
        self.rest = rest;
        let text = shlex::split(raw)?.join(" ");
        (!raw.is_empty()).then(|| Word { raw: raw.to_owned(), text, is_dynamic })
    }
}
