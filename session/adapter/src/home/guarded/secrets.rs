//! Finds secrets in scripts and instructions. A mere mention of keys must pass, because safeguards are full of those.

use crate::home::secret::{contains_credential, is_boolean_or_limit, is_secret_name};

const RANDOM_BYTES_MIN: usize = 16;

pub(super) fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c)).filter(|word| !word.is_empty())
}

fn looks_random(word: &str) -> bool {
    word.len() >= RANDOM_BYTES_MIN
        && word.contains(|c: char| c.is_ascii_digit())
        && word.contains(|c: char| c.is_ascii_alphabetic())
}

/// Whether `address`, a URL without its scheme, has a password or is a webhook's, which needs no other login.
fn is_secret_address(address: &str) -> bool {
    let authority = address.split('/').next().unwrap_or_default();
    let has_password = authority
        .split_once('@')
        .is_some_and(|(login, _)| login.contains(':') && !login.contains(['$', '[', '<', '*', '{']));
    has_password || (address.contains("hook") && words(address).any(looks_random))
}

pub(super) fn holds_secret(text: &str) -> bool {
    text.lines().any(|line| {
        let mut previous = "";
        let has_key = words(line).any(|word| {
            let name = std::mem::replace(&mut previous, word);
            looks_random(word) && (is_secret_name(name) || contains_credential(word))
        });
        let mut addresses = line.split("://").skip(1).filter_map(|rest| rest.split_whitespace().next());
        has_key || addresses.any(is_secret_address)
    })
}

/// Also finds short values, as in `PASSWORD=x` and `--token=x`.
pub(super) fn command_holds_secret(command: &str) -> bool {
    let is_secret = |(name, value): (&str, &str)| {
        let value = value.trim_matches(['"', '\'']);
        (name.starts_with("--") || name == name.to_uppercase())
            && is_secret_name(name)
            && !value.is_empty()
            && !value.starts_with(['$', '`'])
            && !is_boolean_or_limit(name, value)
    };
    holds_secret(command) || command.split_whitespace().filter_map(|word| word.split_once('=')).any(is_secret)
}
