//! Writes words for a POSIX shell.

/// `word` as one word of `sh`, in quotes if it needs them.
#[must_use]
pub fn quote(word: &str) -> String {
    // A NUL byte is the only error. It is left for the start of the program to refuse.
    shlex::Quoter::new().allow_nul(true).quote(word).unwrap_or_default().into_owned()
}
