//! Detects values that look like a login. When in doubt, a value stays on the laptop and the user is notified.

use crate::arguments::among;
use crate::files;

pub(super) fn is_file(path: &str) -> bool {
    let name = files::base_name(path);
    let names =
        ".credentials.json credentials.json .claude.json auth.json .env .netrc .npmrc .git-credentials .ssh
        .aws id_rsa id_ecdsa id_ed25519";
    among(names, name) || (name.starts_with(".env.") && name != ".env.example")
}

pub(super) fn is_name(name: &str) -> bool {
    name.to_lowercase().split(|c: char| !c.is_ascii_alphabetic()).any(|word| {
        ["key", "token", "secret", "password"].iter().any(|end| word.ends_with(end))
            || among("auth authorization bearer cookie credential credentials dsn headers keys pass passphrase passwd pat pwd", word)
    })
}

/// Has a key of a well-known form in it, or a URL with a password.
pub(super) fn is_value(text: &str) -> bool {
    let known = |word: &str| {
        word.len() > 12
            && ["sk-", "ghp_", "gho_", "github_pat_", "glpat-", "xox", "AKIA", "AIza"]
                .iter()
                .any(|it| word.starts_with(it))
    };
    text.split(|c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c)).any(known)
        || text
            .split("://")
            .skip(1)
            .any(|rest| rest.split(['/', ' ']).next().is_some_and(|host| host.contains('@')))
}

/// A limit or a switch, whatever its name says.
pub(super) fn is_harmless(name: &str, value: &str) -> bool {
    among("true false 0 1", value)
        || (name.to_lowercase().contains("limit") && value.chars().all(|c| c.is_ascii_digit() || c == '_'))
}
