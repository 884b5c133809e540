//! Reads Codex's `config.toml`, and removes credentials from it before it is copied to other machines. The file is only split into
//! statements, which is enough to omit some and keep the others as they were written.

use std::collections::BTreeSet;

use super::{secret, string_length};
use crate::arguments::is_in_list;

/// These keys only make sense on the user's own machine.
const MACHINE_SPECIFIC_KEYS: &str = "projects notify log_dir sqlite_home cli_auth_credentials_store mcp_oauth_credentials_store forced_login_method";
/// These keys hold the name of an environment variable, not its value.
const VARIABLE_NAME_KEYS: [&str; 5] =
    ["env_key_instructions", "env_key", "bearer_token_env_var", "env_http_headers", "env_vars"];

/// A table's heading, or a key with its value.
struct Statement {
    /// The parts of the dotted key, beginning with those of the enclosing table.
    key: Vec<String>,
    /// Empty for a heading.
    value: String,
    text: String,
}

/// Splits the text into logical lines; an array or string may span several physical ones. Comments are dropped, because people
/// often leave old API keys in them.
fn lines(mut rest: &str) -> Option<Vec<String>> {
    let (mut all, mut line, mut depth) = (Vec::new(), String::new(), 0usize);
    while let Some(c) = rest.chars().next() {
        let length = match ["\"\"\"", "'''", "\"", "'"].into_iter().find(|quote| rest.starts_with(quote)) {
            // A multi-line string may end with extra quotes that belong to its content.
            Some(quote) => rest.len() - rest[string_length(rest, quote)?..].trim_start_matches(c).len(),
            None if c == '#' => rest.find('\n').unwrap_or(rest.len()),
            None => c.len_utf8(),
        };
        depth = (depth + usize::from("[{".contains(c))).checked_sub(usize::from("]}".contains(c)))?;
        match c {
            '#' => {}
            '\n' if depth == 0 => all.push(std::mem::take(&mut line)),
            _ => line.push_str(&rest[..length]),
        }
        rest = &rest[length..];
    }
    all.push(line);
    (depth == 0).then_some(all)
}

fn statements(text: &str) -> Option<Vec<Statement>> {
    let parts = |key: &str| {
        key.split('.').map(|part| part.trim_matches(['[', ']', '"', '\'', ' ', '\t']).to_owned()).collect()
    };
    let (mut all, mut table) = (Vec::new(), Vec::new());
    for text in lines(text)?.iter().map(|line| line.trim().to_owned()).filter(|line| !line.is_empty()) {
        if text.starts_with('[') {
            table = parts(&text);
            all.push(Statement { key: table.clone(), value: String::new(), text });
        } else {
            let (key, value) = text.split_once('=')?;
            all.push(Statement {
                key: [table.clone(), parts(key)].concat(),
                value: value.trim().to_owned(),
                text,
            });
        }
    }
    Some(all)
}

/// The value of a top-level key, if that value needs no quotes in a shell.
pub(crate) fn word(text: &str, key: &str) -> Option<String> {
    let value =
        statements(text.trim_start_matches('\u{feff}'))?.into_iter().find(|it| it.key == [key])?.value;
    let word = value.trim_matches(['"', '\'']);
    word.chars().all(|c| c.is_alphanumeric() || "-_.:/".contains(c)).then(|| word.to_owned())
}

/// The settings of `[outer.inner]` without credentials, formatted as the content of an inline table.
pub(crate) fn table(text: &str, outer: &str, inner: &str) -> Option<String> {
    let all = statements(text.trim_start_matches('\u{feff}'))?;
    let pairs = all.iter().filter(|it| !it.value.is_empty() && !it.is_login()).filter_map(|it| {
        match it.key.strip_prefix(&[outer, inner].map(String::from))? {
            [] => Some(it.value.strip_prefix('{')?.strip_suffix('}')?.to_owned()),
            key => Some(format!("{}={}", key.join("."), it.value)),
        }
    });
    pairs.reduce(|all, pair| format!("{all},{pair}"))
}

impl Statement {
    fn is_login(&self) -> bool {
        let name = self.key.last().map_or("", String::as_str);
        if self.value.is_empty()
            || secret::is_harmless(name, &self.value)
            || self.key.iter().any(|part| VARIABLE_NAME_KEYS.contains(&part.as_str()))
        {
            return false;
        }
        // Inline tables, arguments and URLs can hold the name of a secret inside their value.
        let nested = self.value.starts_with('{') || is_in_list("args url", name);
        let inner = VARIABLE_NAME_KEYS
            .iter()
            .chain(&["requires_openai_auth"])
            .fold(self.value.clone(), |text, name| text.replace(name, ""));
        secret::is_name(name)
            || self.key.iter().any(|part| part.ends_with("headers"))
            || secret::is_value(&self.value)
            || (nested && secret::is_name(&inner))
    }

    /// The key that must be dropped if this statement is dropped. For an MCP server that is the whole server, because Codex does
    /// not start with half a definition.
    fn key_to_drop(&self) -> String {
        let server = self.key.get(..2).filter(|first| first[0] == "mcp_servers");
        server.unwrap_or(&self.key).join(".")
    }
}

/// Returns the configuration without credentials and machine-specific keys, and adds the keys with credentials to `removed`.
pub(super) fn without_logins(text: &str, removed: &mut Vec<String>) -> Option<String> {
    let mut all = statements(text)?;
    all.retain(|it| !it.key.first().is_some_and(|first| is_in_list(MACHINE_SPECIFIC_KEYS, first)));
    let logins: BTreeSet<_> = all.iter().filter(|it| it.is_login()).map(Statement::key_to_drop).collect();
    let kept =
        all.into_iter().filter(|it| !logins.contains(&it.key_to_drop())).map(|it| it.text + "\n").collect();
    removed.extend(logins);
    Some(kept)
}
