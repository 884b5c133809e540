//! Removes from Codex's configuration and rules what grants access.

use toml_edit::{DocumentMut, TableLike};

use crate::arguments::is_in_list;
use crate::home::toml;

const GRANTING_KEYS: &str = "approvals_reviewer apps chatgpt_base_url mcp_servers model_provider model_providers \
    openai_base_url sandbox_workspace_write";

/// Returns `None` if `text` is not TOML.
pub(super) fn filter_config(path: &str, text: &str, dropped: &mut Vec<String>) -> Option<String> {
    let mut keys = Vec::new();
    let mut document: DocumentMut = toml::without_credentials(text, &mut keys)?.parse().ok()?;
    remove_grants(document.as_table_mut(), "", &mut keys);
    dropped.extend(keys.iter().map(|key| format!("{key} in {path}")));
    Some(document.to_string())
}

fn remove_grants(table: &mut dyn TableLike, parent: &str, removed: &mut Vec<String>) {
    let mut grants = Vec::new();
    for (key, item) in table.iter_mut() {
        let is_grant = match (parent, key.get()) {
            (_, "approval_policy") => matches!(item.as_str(), Some("never" | "on-failure")),
            (_, "sandbox_mode") => item.as_str() == Some("danger-full-access"),
            // Without such a hook, the request goes to a person.
            ("hooks", "PermissionRequest") => true,
            (_, key) => is_in_list(GRANTING_KEYS, key),
        };
        if is_grant {
            grants.push(key.get().to_owned());
        } else if let Some(inner) = item.as_table_like_mut() {
            remove_grants(inner, key.get(), removed);
        }
    }
    for key in grants {
        table.remove(&key);
        removed.push(key);
    }
}

/// Replaces each rule that allows something by `None`. Rules are calls in Starlark, and allow unless they name another decision.
pub(super) fn without_allow_rules(text: &str) -> String {
    let mut kept = String::new();
    let mut tokens = tokens(text);
    while let Some(token) = tokens.next() {
        if !["prefix_rule", "network_rule"].contains(&token) {
            kept.push_str(token);
            continue;
        }
        let (mut call, mut depth) = (vec![token], 0_usize);
        for token in tokens.by_ref() {
            call.push(token);
            match token {
                "(" => depth += 1,
                ")" if depth <= 1 => break,
                ")" => depth -= 1,
                _ => {}
            }
        }
        let mut code = call.iter().filter(|token| !token.trim().is_empty() && !token.starts_with('#'));
        let decision = code.find(|token| **token == "decision").and_then(|_| code.nth(1));
        if decision.is_none_or(|decision| decision.trim_matches(['"', '\'']) == "allow") {
            kept.push_str("None");
        } else {
            kept.extend(call);
        }
    }
    kept
}

/// Splits Starlark into names, strings, comments and single characters.
fn tokens(mut rest: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let is_in_name = |c: char| c.is_alphanumeric() || c == '_';
        let length = match rest.chars().next()? {
            '#' => rest.find('\n'),
            '"' | '\'' => string_length(rest),
            first if is_in_name(first) => rest.find(|c| !is_in_name(c)),
            first => Some(first.len_utf8()),
        };
        let token;
        (token, rest) = rest.split_at(length.unwrap_or(rest.len()));
        Some(token)
    })
}

fn string_length(text: &str) -> Option<usize> {
    let quote = ["\"\"\"", "'''", "\"", "'"].into_iter().find(|quote| text.starts_with(quote))?;
    let mut at = quote.len();
    while !text.as_bytes().get(at..)?.starts_with(quote.as_bytes()) {
        at += if *text.as_bytes().get(at)? == b'\\' { 2 } else { 1 };
    }
    Some(at + quote.len())
}
