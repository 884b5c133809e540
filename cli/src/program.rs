//! How this program was called, so that the commands it suggests can be pasted as they are.

use std::ffi::OsString;
use std::sync::OnceLock;

/// The name in every text of ours.
const NAME: &str = "stratavore";

static CALLED: OnceLock<String> = OnceLock::new();

/// Options that choose the cluster. A suggested command without them would go to another one.
const CHOOSING: [&str; 3] = ["--config", "--context", "--cluster"];

/// Those of them that were typed, each preceded by a space.
static CHOICE: OnceLock<String> = OnceLock::new();

/// Commands that are not about the chosen cluster.
const UNCHOSEN: [&str; 5] = [" up", " down", " login", " context", " --"];

/// Remembers the command line. A bare name is found on PATH again; a path is repeated.
pub(crate) fn set(line: &[OsString]) {
    let words: Vec<_> =
        line.iter().map(|word| word.to_string_lossy()).take_while(|word| word != "--").collect();
    CALLED
        .get_or_init(|| words.first().filter(|word| word.contains('/')).map_or(NAME, |word| word).to_owned());
    let typed = words.iter().enumerate().filter_map(|(at, word)| {
        let (option, value) = word.split_once('=').or_else(|| Some((word, words.get(at + 1)?)))?;
        CHOOSING.contains(&option).then(|| format!(" {option} {}", quoted(value)))
    });
    CHOICE.get_or_init(|| typed.collect());
}

/// A word as a shell needs it.
pub(crate) fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_alphanumeric() || "-_./=:,+@%^".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', "'\\''"))
}

/// The program as it was called.
pub(crate) fn called() -> &'static str {
    CALLED.get().map_or(NAME, String::as_str)
}

/// `text` with suggested commands (`stratavore VERB …`) as they must be typed here.
pub(crate) fn hinted(text: &str) -> String {
    hinted_as(text, &quoted(called()), CHOICE.get().map_or("", String::as_str))
}

fn hinted_as(text: &str, called: &str, choice: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find(NAME) {
        let (before, tail) = rest.split_at(at);
        let tail = &tail[NAME.len()..];
        let begins = before.chars().next_back().is_none_or(|c| matches!(c, ' ' | '(' | '"' | '`'));
        let goes_on = tail
            .strip_prefix(' ')
            .is_some_and(|t| t.starts_with(|c: char| c.is_ascii_alphabetic() || c == '-'));
        out.push_str(before);
        out.push_str(if begins && goes_on { called } else { NAME });
        if begins
            && goes_on
            && !tail.ends_with("--help")
            && !UNCHOSEN.iter().any(|command| tail.starts_with(command))
        {
            out.push_str(choice);
        }
        rest = tail;
    }
    out.push_str(rest);
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_suggested_as_the_program_was_called() {
        let hint = |text| hinted_as(text, "target/release/stratavore", "");
        assert_eq!(hint("stratavore up"), "target/release/stratavore up");
        assert_eq!(
            hint("run stratavore doctor, (stratavore x)"),
            "run target/release/stratavore doctor, (target/release/stratavore x)"
        );
        assert_eq!(
            hint("stratavore-agent join; /etc/stratavore x; stratavored run"),
            "stratavore-agent join; /etc/stratavore x; stratavored run"
        );
        assert_eq!(hinted_as("stratavore up", "stratavore", " --context a"), "stratavore up");
    }
}
