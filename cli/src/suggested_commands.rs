//! Messages often suggest a command, such as `stratavore doctor`. This module adapts those commands so that the user can paste
//! them. An adapted command has the same program path and the same cluster options as the command that the user typed.

use std::ffi::OsString;
use std::sync::OnceLock;

use stratavore_adapter::shell;

/// The program's name as it is written in messages.
const NAME: &str = "stratavore";

/// The name or path by which this program was called.
static INVOKED_AS: OnceLock<String> = OnceLock::new();

/// The options that select the cluster. A suggested command without them would go to another cluster.
const CLUSTER_OPTIONS: [&str; 3] = ["--config", "--context", "--cluster"];

/// The cluster options that were typed, with their values. Each is preceded by a space.
static TYPED_CLUSTER_OPTIONS: OnceLock<String> = OnceLock::new();

/// The starts of the commands that do not use the selected cluster, and so get no cluster options. Each is matched against the
/// text after the program's name. `" --"` matches a command that begins with an option, such as `stratavore --version`.
const CLUSTER_INDEPENDENT_COMMANDS: [&str; 6] = [" up", " down", " login", " context", " hosts setup", " --"];

/// Records the program's path and the cluster options from the command line. If the first word has no slash, the program
/// was found on PATH, and [`NAME`] is recorded instead.
pub(crate) fn record_invocation(command_line: &[OsString]) {
    let words: Vec<_> =
        command_line.iter().map(|word| word.to_string_lossy()).take_while(|word| word != "--").collect();
    INVOKED_AS
        .get_or_init(|| words.first().filter(|word| word.contains('/')).map_or(NAME, |word| word).to_owned());
    let typed = words.iter().enumerate().filter_map(|(at, word)| {
        // An option is written as `--option=value` or as `--option value`.
        let (option, value) = word.split_once('=').or_else(|| Some((word, words.get(at + 1)?)))?;
        CLUSTER_OPTIONS.contains(&option).then(|| format!(" {option} {}", shell::quote(value)))
    });
    TYPED_CLUSTER_OPTIONS.get_or_init(|| typed.collect());
}

/// Returns the name or path by which this program was called.
pub(crate) fn invoked_as() -> &'static str {
    INVOKED_AS.get().map_or(NAME, String::as_str)
}

/// Rewrites each suggested command (`stratavore VERB …`) in `text` with the program's path and the cluster options.
pub(crate) fn adapt_suggestions(text: &str) -> String {
    adapt_suggestions_with(
        text,
        &shell::quote(invoked_as()),
        TYPED_CLUSTER_OPTIONS.get().map_or("", String::as_str),
    )
}

fn adapt_suggestions_with(text: &str, invoked_as: &str, cluster_options: &str) -> String {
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
        out.push_str(if starts_word && has_arguments { invoked_as } else { NAME });
        // A command that only prints help needs no cluster options either.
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
    fn suggested_commands_use_the_path_by_which_the_program_was_called() {
        let adapt = |text| adapt_suggestions_with(text, "target/release/stratavore", "");
        assert_eq!(adapt("stratavore up"), "target/release/stratavore up");
        assert_eq!(
            adapt("run stratavore doctor, (stratavore x)"),
            "run target/release/stratavore doctor, (target/release/stratavore x)"
        );
        assert_eq!(
            adapt("stratavore-agent join; /etc/stratavore x; stratavored run"),
            "stratavore-agent join; /etc/stratavore x; stratavored run"
        );
        assert_eq!(adapt_suggestions_with("stratavore up", "stratavore", " --context a"), "stratavore up");
    }
}
