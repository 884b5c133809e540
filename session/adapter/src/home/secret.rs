//! Detects file names, setting names and values that look like credentials, so that they are not copied from the user's machine
//! to the cluster. In doubt, the checks treat an item as a credential. The user is told about each item that is left out.

use crate::arguments::is_in_list;
use crate::files;

/// Whether the path has a name under which tools keep credentials.
pub(super) fn is_credential_file(path: &str) -> bool {
    let name = files::base_name(path);
    let credential_names =
        ".credentials.json credentials.json .claude.json auth.json .env .netrc .npmrc .git-credentials .ssh
        .aws id_rsa id_ecdsa id_ed25519";
    is_in_list(credential_names, name) || (name.starts_with(".env.") && name != ".env.example")
}

/// Whether the name of a setting or variable suggests a secret.
pub(super) fn is_secret_name(name: &str) -> bool {
    name.to_lowercase().split(|c: char| !c.is_ascii_alphabetic()).any(|word| {
        ["key", "token", "secret", "password"].iter().any(|suffix| word.ends_with(suffix))
            || is_in_list("auth authorization bearer cookie credential credentials dsn headers keys pass passphrase passwd pat pwd", word)
    })
}

/// Whether the text contains an API key of a well-known form, or a URL with a user name or password.
pub(super) fn contains_credential(text: &str) -> bool {
    let is_api_key = |word: &str| {
        word.len() > 12
            && ["sk-", "ghp_", "gho_", "ghu_", "ghs_", "ghr_", "github_pat_", "glpat-", "xox", "AKIA", "AIza"]
                .iter()
                .any(|prefix| word.starts_with(prefix))
    };
    text.split(|c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c)).any(is_api_key)
        || text
            .split("://")
            .skip(1)
            .any(|rest| rest.split(['/', ' ']).next().is_some_and(|authority| authority.contains('@')))
}

/// Whether the value is a boolean or a numeric limit. Such a value is not a secret, even if the setting's name suggests that it
/// is.
pub(super) fn is_boolean_or_limit(name: &str, value: &str) -> bool {
    is_in_list("true false 0 1", value)
        || (name.to_lowercase().contains("limit") && value.chars().all(|c| c.is_ascii_digit() || c == '_'))
}
