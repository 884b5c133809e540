//! Recognises keys and tokens by their formats.

use std::collections::BTreeSet;

/// What it is, its prefixes, how many characters follow at least, and which they can be besides letters and digits.
const FORMATS: [(&str, &str, usize, &str); 13] = [
    ("a GitHub token", "ghp_ gho_ ghu_ ghs_ ghr_", 36, ""),
    ("a GitHub token", "github_pat_", 60, "_"),
    ("a GitLab token", "glpat- glrt- gldt-", 20, "_-"),
    ("an Anthropic key", "sk-ant-", 60, "_-"),
    ("an OpenAI key", "sk-proj- sk-svcacct- sk-admin-", 40, "_-"),
    (AWS, "AKIA ASIA", 16, ""),
    ("a Google API key", "AIzaSy", 33, "_-"),
    ("a Slack token", "xoxb- xoxp- xapp-", 40, "-"),
    ("a Stripe key", "sk_live_ rk_live_", 24, ""),
    ("an npm token", "npm_", 36, ""),
    ("a PyPI token", "pypi-AgE", 50, "_-"),
    ("a Hugging Face token", "hf_", 34, ""),
    ("an age key", "AGE-SECRET-KEY-1", 58, ""),
];
const AWS: &str = "an AWS key";
/// How much of a key is looked at.
pub(super) const KEY_BYTES_MAX: usize = 1024;

/// Each key in `text`, and what it is.
#[must_use]
pub fn find(text: &str) -> Vec<(String, &'static str)> {
    let after = |at: usize| &text[at..text.floor_char_boundary(at + KEY_BYTES_MAX)];
    let mut keys = Vec::new();
    for (what, prefixes, length, others) in FORMATS {
        for (at, prefix) in prefixes.split(' ').flat_map(|prefix| text.match_indices(prefix)) {
            let mut words =
                after(at + prefix.len()).split(|c: char| !c.is_ascii_alphanumeric() && !others.contains(c));
            let body = words.next().unwrap_or_default();
            // Four capitals also occur by chance, in base64.
            let is_exact = || {
                body.len() == length
                    && body == body.to_uppercase()
                    && !text[..at].ends_with(|c: char| c.is_ascii_alphanumeric())
            };
            if body.len() >= length && (what != AWS || is_exact()) && !is_placeholder(body) {
                keys.push(([prefix, body].concat(), what));
            }
        }
    }

    for (at, prefix) in text.match_indices("ghs_") {
        let body = app_token(after(at + prefix.len()));
        keys.extend(body.map(|body| ([prefix, body].concat(), "a GitHub token")));
    }

    for (at, start) in text.match_indices("-----BEGIN ") {
        let mut parts = after(at + start.len()).split("-----");
        if parts.next().is_some_and(|kind| kind.contains("PRIVATE KEY")) {
            let words = parts
                .next()
                .unwrap_or_default()
                .split(|c: char| !c.is_ascii_alphanumeric() && !"+/".contains(c));
            let lines: Vec<_> = words.filter(|word| word.len() >= 60 && !is_placeholder(word)).collect();
            keys.extend((!lines.is_empty()).then(|| (lines.join("\n"), "a private key")));
        }
    }
    keys
}

/// The beginning of `text` that has the form `APPID_JWT`. Its characters alone would also match `weighs_` in a long name.
fn app_token(text: &str) -> Option<&str> {
    let body = text.split(|c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c)).next()?;
    let body = body.trim_end_matches('.');
    let (_, token) = body.split_once('_')?;
    let signature = token.split('.').nth(2)?;
    (token.starts_with("eyJ") && signature.len() >= 20 && !is_placeholder(signature)).then_some(body)
}

fn is_placeholder(body: &str) -> bool {
    BTreeSet::from_iter(body.bytes()).len() < 8 || body.to_lowercase().contains("example")
}
