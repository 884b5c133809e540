//! Expands `~` to the home directory where a shell does not: in files, in quotes, and after the `=` of an option.

use std::ffi::OsString;

/// The options of the three programs whose value is a path.
const OPTIONS: [&str; 11] = [
    "--file",
    "--config",
    "--context",
    "--data-dir",
    "--from",
    "--git",
    "--into",
    "--path",
    "--removed-keys",
    "--token-file",
    "--workdir",
];

pub(crate) fn expand(path: &str, home: Option<&str>) -> String {
    match path.strip_prefix('~').zip(home) {
        Some((rest, home)) if rest.is_empty() || rest.starts_with('/') => format!("{home}{rest}"),
        _ => path.to_owned(),
    }
}

pub(crate) fn home() -> Option<String> {
    std::env::home_dir()?.into_os_string().into_string().ok()
}

/// The command line of this process, with `~` expanded in the values of its path options.
#[must_use]
pub fn expanded_arguments() -> Vec<OsString> {
    in_options(std::env::args_os().collect())
}

/// Expands `~` in the path options of any command line.
#[must_use]
pub fn in_options(words: Vec<OsString>) -> Vec<OsString> {
    expand_options(words, home().as_deref())
}

fn expand_options(mut words: Vec<OsString>, home: Option<&str>) -> Vec<OsString> {
    let mut is_path = false;
    for word in words.iter_mut().take_while(|word| *word != "--") {
        let text = word.to_str().unwrap_or_default().to_owned();
        match text.split_once('=') {
            _ if is_path && !text.is_empty() => *word = expand(&text, home).into(),
            Some((option, path)) if OPTIONS.contains(&option) => {
                *word = format!("{option}={}", expand(path, home)).into()
            }
            _ => {}
        }
        is_path = OPTIONS.contains(&text.as_str());
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_paths_of_our_own_options_are_expanded() {
        let words = |line: &str| line.split(' ').map(OsString::from).collect::<Vec<_>>();
        assert_eq!(
            expand_options(words("--path=~/a --from ~ ~/b -e A=~/c --into ~d -- --path=~/e"), Some("/h")),
            words("--path=/h/a --from /h ~/b -e A=~/c --into ~d -- --path=~/e")
        );
    }
}
