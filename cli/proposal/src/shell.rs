//! Expands variables in shell scripts, and quotes words.

pub(crate) use stratavore_commands::shell::{
    Statement, assignment, is_name, simple_words, statements, unquote,
};
use stratavore_commands::shell::{is_name_char, words};

use crate::pattern::is_in;
use crate::render::is_unprintable;

/// The names of the variables that a text refers to.
pub(crate) fn references(text: &str) -> impl Iterator<Item = &str> {
    let names = text
        .split('$')
        .skip(1)
        .filter_map(|rest| rest.trim_start_matches('{').split(|c| !is_name_char(c)).next());
    names.filter(|name| !name.is_empty())
}

/// Replaces `$NAME`, `${NAME}` and make's `$(NAME)` where the value is known.
pub(crate) fn expand(text: &str, value_of: impl Fn(&str) -> Option<String>) -> String {
    let mut parts = text.split('$');
    let mut expanded = String::from(parts.next().unwrap_or_default());
    for part in parts {
        let (name, rest) = match part.strip_prefix(['{', '(']) {
            Some(inner) => inner.split_once(['}', ')']).unwrap_or_default(),
            None => part.split_at(part.find(|c| !is_name_char(c)).unwrap_or(part.len())),
        };
        match value_of(name).filter(|value| expanded.len() + value.len() < crate::TEXT_BYTES_MAX) {
            Some(value) => expanded.extend([&value, rest]),
            None => expanded.extend(["$", part]),
        }
    }
    expanded
}

pub(crate) fn needs_bash(text: &str) -> bool {
    let is_bashism = |word: &str| {
        is_in(word, "[[ == source pushd popd shopt declare function pipefail <<<* <(* >(* &>* $'*")
            || is_in(word, "*${*//*}* *${*,,}* *${*^^}* *${*::*}* *[@]* *PIPESTATUS* *$RANDOM*")
            || !word.contains(['"', '\'']) && is_in(word, "*{*,*}* *{*..*}* *=(*")
    };
    text.contains("|&") || text.starts_with("echo -e") || words(text).into_iter().any(is_bashism)
}

/// One word of a shell command, on one line.
pub(crate) fn quote(word: &str) -> String {
    quote_lines(&word.replace(is_unprintable, " "))
}

pub(crate) fn quote_lines(word: &str) -> String {
    // A NUL byte is the only error. `Script::in_dir` replaces it, like other unprintable characters.
    shlex::Quoter::new().allow_nul(true).quote(word).unwrap_or_default().into_owned()
}

pub(crate) fn join(words: &[impl AsRef<str>]) -> String {
    Vec::from_iter(words.iter().map(|word| quote(word.as_ref()))).join(" ")
}
