//! Adapts the commands that messages suggest, such as `stratavore doctor`, so that the user can paste them. It repeats the path
//! by which this program was called and the options that selected the cluster.

use std::ffi::OsString;
use std::sync::OnceLock;

/// The program's name as it is written in messages.
const NAME: &str = "stratavore";

/// The name or path by which this program was called.
static CALLED: OnceLock<String> = OnceLock::new();

/// The options that select the cluster. A suggested command without them would go to another cluster.
const CLUSTER_OPTIONS: [&str; 3] = ["--config", "--context", "--cluster"];

/// The cluster options that were typed, with their values. Each is preceded by a space.
static TYPED_CLUSTER_OPTIONS: OnceLock<String> = OnceLock::new();

/// Suggested commands in which one of these follows the program's name do not use the selected cluster, so they get no cluster options.
const CLUSTER_INDEPENDENT_COMMANDS: [&str; 5] = [" up", " down", " login", " context", " --"];

/// Records the program's path and the cluster options from the command line. A name without a slash was found on PATH, so the
/// usual name is kept.
pub(crate) fn record_invocation(line: &[OsString]) {
    let words: Vec<_> =
        line.iter().map(|word| word.to_string_lossy()).take_while(|word| word != "--").collect();
    CALLED
        .get_or_init(|| words.first().filter(|word| word.contains('/')).map_or(NAME, |word| word).to_owned());
    let typed = words.iter().enumerate().filter_map(|(at, word)| {
        // An option is written as `--option=value` or as `--option value`.
        let (option, value) = word.split_once('=').or_else(|| Some((word, words.get(at + 1)?)))?;
        CLUSTER_OPTIONS.contains(&option).then(|| format!(" {option} {}", quoted(value)))
    });
    TYPED_CLUSTER_OPTIONS.get_or_init(|| typed.collect());
}

/// Quotes a word for a POSIX shell, if it needs quoting.
pub(crate) fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_alphanumeric() || "-_./=:,+@%^".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', "'\\''"))
}

/// Returns the name or path by which this program was called.
pub(crate) fn called() -> &'static str {
    CALLED.get().map_or(NAME, String::as_str)
}

/// Rewrites each suggested command (`stratavore VERB …`) in `text` with the program's path and the cluster options.
pub(crate) fn adapt_suggestions(text: &str) -> String {
    adapt_suggestions_with(text, &quoted(called()), TYPED_CLUSTER_OPTIONS.get().map_or("", String::as_str))
}

fn adapt_suggestions_with(text: &str, called: &str, cluster_options: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find(NAME) {
        let (before, tail) = rest.split_at(at);
        let tail = &tail[NAME.len()..];
        let starts_word = before.chars().next_back().is_none_or(|c| matches!(c, ' ' | '(' | '"' | '`'));
        let has_arguments = tail
            .strip_prefix(' ')
            .is_some_and(|t| t.starts_with(|c: char| c.is_ascii_alphabetic() || c == '-'));
        out.push_str(before);
        out.push_str(if starts_word && has_arguments { called } else { NAME });
        if starts_word
            && has_arguments
            && !tail.ends_with("--help")
            && !CLUSTER_INDEPENDENT_COMMANDS.iter().any(|command| tail.starts_with(command))
        {
            out.push_str(cluster_options);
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
        let hint = |text| adapt_suggestions_with(text, "target/release/stratavore", "");
        assert_eq!(hint("stratavore up"), "target/release/stratavore up");
        assert_eq!(
            hint("run stratavore doctor, (stratavore x)"),
            "run target/release/stratavore doctor, (target/release/stratavore x)"
        );
        assert_eq!(
            hint("stratavore-agent join; /etc/stratavore x; stratavored run"),
            "stratavore-agent join; /etc/stratavore x; stratavored run"
        );
        assert_eq!(adapt_suggestions_with("stratavore up", "stratavore", " --context a"), "stratavore up");
    }
}
