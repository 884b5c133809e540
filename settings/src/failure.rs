//! The message shown when one of the programs fails: what, why, and the next step, with an exit code.

use std::error::Error;
use std::fmt;

use crate::format_error_chain;

/// The exit codes of one program.
pub trait Code: Copy + fmt::Debug {
    /// The exit code for a failure that has no specific one.
    const GENERIC: Self;

    /// The default cause, shown for a failure whose own `cause` is empty.
    fn cause(self) -> &'static str;

    /// The default next step, shown for a failure whose own `next` is empty.
    fn next(self) -> &'static str {
        "look at the log above, then start it again"
    }
}

/// A failed command. If `cause` or `next` is empty, the exit code's default text is shown instead.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure<C> {
    pub code: C,
    pub error: String,
    pub cause: String,
    pub next: String,
}

impl<C: Code> Failure<C> {
    /// Creates a failure. Each text must be a single line.
    pub fn new(code: C, error: impl Into<String>, cause: impl Into<String>, next: impl Into<String>) -> Self {
        Self { code, error: error.into(), cause: cause.into(), next: next.into() }
    }

    /// Creates a failure from an error, with the error's sources as the cause.
    pub fn from_error(code: C, error: &dyn Error, next: impl Into<String>) -> Self {
        Self::new(code, error.to_string(), error.source().map(format_error_chain).unwrap_or_default(), next)
    }

    /// Creates a failure from a message of the form `what: why`, which it splits into error and cause.
    pub fn from_message(code: C, message: impl AsRef<str>, next: impl Into<String>) -> Self {
        let message = message.as_ref();
        let (error, cause) = message.split_once(": ").unwrap_or((message, ""));
        Self::new(code, error, cause, next)
    }

    /// `what` failed because of `error`, and there is no more specific code.
    pub fn generic(what: &str, error: &dyn Error) -> Self {
        Self::new(C::GENERIC, what, format_error_chain(error), "")
    }

    /// What and why in one line, for a log.
    #[must_use]
    pub fn message(&self) -> String {
        if self.cause.is_empty() { self.error.clone() } else { format!("{}: {}", self.error, self.cause) }
    }

    /// Label and text of each line.
    #[must_use]
    pub fn lines(&self) -> [(&'static str, &str); 3] {
        let cause = if self.cause.is_empty() { self.code.cause() } else { &self.cause };
        let next = if self.next.is_empty() { self.code.next() } else { &self.next };
        [("error", &self.error), ("cause", cause), ("next", next)]
    }
}

impl<C: Code> fmt::Display for Failure<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.lines().map(|(label, text)| format!("{label}: {text}")).join("\n"))
    }
}

impl<C: Code> Error for Failure<C> {}

#[cfg(test)]
mod tests {
    use super::*;

    impl Code for () {
        const GENERIC: Self = ();

        fn cause(self) -> &'static str {
            "unknown"
        }
    }

    #[test]
    fn a_failure_is_always_displayed_as_three_lines() {
        let damaged = Failure::from_message((), "/d/LOG is damaged: checksum: at 7", "restore it");
        assert_eq!(damaged.to_string(), "error: /d/LOG is damaged\ncause: checksum: at 7\nnext: restore it");
        assert_eq!(damaged.message(), "/d/LOG is damaged: checksum: at 7");
        let bare = Failure::from_message((), "port 7 is taken", "");
        assert_eq!(bare.to_string(), format!("error: port 7 is taken\ncause: unknown\nnext: {}", ().next()));
        assert_eq!(bare.message(), "port 7 is taken");
    }
}
