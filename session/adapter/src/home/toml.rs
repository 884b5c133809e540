//! Reads `config.toml`, the configuration of the coding agent Codex, and removes credentials from the file before it is copied to
//! other machines. This is not a full TOML parser. It only splits the file into statements, which is enough to omit some
//! statements and keep the others as they were written.

use std::collections::BTreeSet;

use super::{quoted_string_length, secret};
use crate::arguments::is_in_list;

/// The TOML keys that only make sense on the user's own machine, separated by spaces.
const MACHINE_SPECIFIC_KEYS: &str = "projects notify log_dir sqlite_home cli_auth_credentials_store mcp_oauth_credentials_store forced_login_method";
/// The TOML keys whose values refer to environment variables by name. Such a value is not a credential, even if the variable
/// holds one.
const VARIABLE_NAME_KEYS: [&str; 5] =
    ["env_key_instructions", "env_key", "bearer_token_env_var", "env_http_headers", "env_vars"];

/// A table header such as `[a.b]`, or a `key = value` pair.
struct Statement {
    /// The parts of the dotted key, beginning with those of the enclosing table.
    key: Vec<String>,
    /// Empty for a table header.
    value: String,
    /// The statement as it was written, without comments.
    text: String,
}

/// Splits the text into logical lines. A logical line spans several physical lines if an array or string does. Comments are
/// dropped, because people often leave old API keys in them. Returns `None` if a string is not closed or the brackets do not
/// balance.
fn split_logical_lines(mut rest: &str) -> Option<Vec<String>> {
    let (mut lines, mut line, mut depth) = (Vec::new(), String::new(), 0usize);
    while let Some(c) = rest.chars().next() {
        let token_length =
            match ["\"\"\"", "'''", "\"", "'"].into_iter().find(|quote| rest.starts_with(quote)) {
                // A multi-line string can end with more than three quotes, as in `"""a""""`. The token includes all of them.
                Some(quote) => {
                    rest.len() - rest[quoted_string_length(rest, quote)?..].trim_start_matches(c).len()
                }
                None if c == '#' => rest.find('\n').unwrap_or(rest.len()),
                None => c.len_utf8(),
            };
        depth = (depth + usize::from("[{".contains(c))).checked_sub(usize::from("]}".contains(c)))?;
        match c {
            '#' => {}
            '\n' if depth == 0 => lines.push(std::mem::take(&mut line)),
            _ => line.push_str(&rest[..token_length]),
        }
        rest = &rest[token_length..];
    }
    lines.push(line);
    (depth == 0).then_some(lines)
}

fn parse_statements(text: &str) -> Option<Vec<Statement>> {
    let split_key = |key: &str| {
        key.split('.').map(|part| part.trim_matches(['[', ']', '"', '\'', ' ', '\t']).to_owned()).collect()
    };
    let (mut statements, mut table) = (Vec::new(), Vec::new());
    for text in
        split_logical_lines(text)?.iter().map(|line| line.trim().to_owned()).filter(|line| !line.is_empty())
    {
        if text.starts_with('[') {
            table = split_key(&text);
            statements.push(Statement { key: table.clone(), value: String::new(), text });
        } else {
            let (key, value) = text.split_once('=')?;
            statements.push(Statement {
                key: [table.clone(), split_key(key)].concat(),
                value: value.trim().to_owned(),
                text,
            });
        }
    }
    Some(statements)
}

/// Returns the value of a top-level key without its TOML quotes. Returns `None` if the key is missing, or if the value has
/// characters that would need quoting in a shell.
pub(crate) fn shell_safe_value(text: &str, key: &str) -> Option<String> {
    let value = parse_statements(text.trim_start_matches('\u{feff}'))?
        .into_iter()
        .find(|statement| statement.key == [key])?
        .value;
    let unquoted = value.trim_matches(['"', '\'']);
    unquoted.chars().all(|c| c.is_alphanumeric() || "-_.:/".contains(c)).then(|| unquoted.to_owned())
}

/// Returns the settings of the table `[outer.inner]` in the form `a=1,b=2`. Settings that hold credentials are left out.
pub(crate) fn inline_table_content(text: &str, outer: &str, inner: &str) -> Option<String> {
    let statements = parse_statements(text.trim_start_matches('\u{feff}'))?;
    let pairs = statements
        .iter()
        .filter(|statement| !statement.value.is_empty() && !statement.has_credential())
        .filter_map(|statement| {
            match statement.key.strip_prefix(&[outer, inner].map(String::from))? {
                // The table was written inline, as `inner = { ... }`.
                [] => Some(statement.value.strip_prefix('{')?.strip_suffix('}')?.to_owned()),
                key => Some(format!("{}={}", key.join("."), statement.value)),
            }
        });
    pairs.reduce(|joined, pair| format!("{joined},{pair}"))
}

impl Statement {
    fn has_credential(&self) -> bool {
        let name = self.key.last().map_or("", String::as_str);
        if self.value.is_empty()
            || secret::is_boolean_or_limit(name, &self.value)
            || self.key.iter().any(|part| VARIABLE_NAME_KEYS.contains(&part.as_str()))
        {
            return false;
        }
        // An inline table, or the value of the key `args` or `url`, can contain settings of its own, such as `--api-key=...`.
        // Such a value is therefore also searched for names that suggest a secret.
        let can_contain_settings = self.value.starts_with('{') || is_in_list("args url", name);
        // These names contain words such as "key" or "auth" but hold no secret, so they are excluded from that search.
        let value_to_search = VARIABLE_NAME_KEYS
            .iter()
            .chain(&["requires_openai_auth"])
            .fold(self.value.clone(), |text, name| text.replace(name, ""));
        secret::is_secret_name(name)
            || self.key.iter().any(|part| part.ends_with("headers"))
            || secret::contains_credential(&self.value)
            || (can_contain_settings && secret::is_secret_name(&value_to_search))
    }

    /// The dotted key to drop if this statement holds a credential. This is normally the statement's own key. For a setting of an
    /// MCP (Model Context Protocol) server it is the key of the server's whole table, because Codex does not start if a server's
    /// definition is incomplete.
    fn key_to_drop(&self) -> String {
        let server = self.key.get(..2).filter(|prefix| prefix[0] == "mcp_servers");
        server.unwrap_or(&self.key).join(".")
    }
}

/// Returns the configuration without credentials and machine-specific keys, or `None` if it cannot be parsed. The keys that were
/// dropped because of credentials are added to `removed`.
pub(super) fn without_credentials(text: &str, removed: &mut Vec<String>) -> Option<String> {
    let mut statements = parse_statements(text)?;
    statements.retain(|statement| {
        !statement.key.first().is_some_and(|first| is_in_list(MACHINE_SPECIFIC_KEYS, first))
    });
    let keys_to_drop: BTreeSet<_> = statements
        .iter()
        .filter(|statement| statement.has_credential())
        .map(Statement::key_to_drop)
        .collect();
    let kept = statements
        .into_iter()
        .filter(|statement| !keys_to_drop.contains(&statement.key_to_drop()))
        .map(|statement| statement.text + "\n")
        .collect();
    removed.extend(keys_to_drop);
    Some(kept)
}

/// Replaces each path of a file by what `carry` returns for it. A setting whose file cannot be sent stays as it is.
pub(super) fn with_file_paths(text: &str, carry: &mut dyn FnMut(&str) -> Option<String>) -> Option<String> {
    const FILE_KEYS: &str = "config_file experimental_compact_prompt_file experimental_instructions_file model_catalog_json model_instructions_file";
    let mut rewrite = |statement: &Statement| {
        statement.key.last().filter(|key| is_in_list(FILE_KEYS, key))?;
        let path = carry(statement.value.trim_matches(['"', '\'']))?;
        Some(format!("{}= {}", statement.text.split_once('=')?.0, serde_json::Value::from(path)))
    };
    Some(
        parse_statements(text)?
            .into_iter()
            .map(|statement| rewrite(&statement).unwrap_or(statement.text) + "\n")
            .collect(),
    )
}
