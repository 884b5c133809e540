//! Reads `config.toml`, the configuration of the coding agent Codex, and removes credentials from the file before it is copied to
//! other machines.

use std::collections::BTreeSet;

use toml_edit::visit_mut::{self, VisitMut};
use toml_edit::{Array, DocumentMut, InlineTable, Item, KeyMut, Table, TableLike, Value};

use super::secret;
use crate::arguments::is_in_list;

/// The TOML keys that only make sense on the user's own machine, separated by spaces.
const MACHINE_SPECIFIC_KEYS: &str = "projects notify log_dir sqlite_home cli_auth_credentials_store mcp_oauth_credentials_store forced_login_method";
/// The TOML keys whose values refer to environment variables by name. Such a value is not a credential, even if the variable
/// holds one.
const VARIABLE_NAME_KEYS: [&str; 5] =
    ["env_key_instructions", "env_key", "bearer_token_env_var", "env_http_headers", "env_vars"];

const FILE_KEYS: &str = "config_file experimental_compact_prompt_file experimental_instructions_file model_catalog_json model_instructions_file";

/// Drops the comments, because people often leave old API keys in them.
fn parse(text: &str) -> Option<DocumentMut> {
    let mut document: DocumentMut = text.trim_start_matches('\u{feff}').parse().ok()?;
    CommentRemover.visit_document_mut(&mut document);
    document.set_trailing("");
    Some(document)
}

struct CommentRemover;

impl VisitMut for CommentRemover {
    fn visit_table_mut(&mut self, table: &mut Table) {
        *table.decor_mut() = toml_edit::Decor::new("", "");
        visit_mut::visit_table_mut(self, table);
    }

    fn visit_table_like_kv_mut(&mut self, mut key: KeyMut<'_>, item: &mut Item) {
        key.leaf_decor_mut().clear();
        key.dotted_decor_mut().clear();
        self.visit_item_mut(item);
    }

    fn visit_value_mut(&mut self, value: &mut Value) {
        value.decor_mut().clear();
        visit_mut::visit_value_mut(self, value);
    }

    fn visit_array_mut(&mut self, array: &mut Array) {
        array.set_trailing("");
        visit_mut::visit_array_mut(self, array);
    }

    fn visit_inline_table_mut(&mut self, table: &mut InlineTable) {
        table.set_trailing("");
        visit_mut::visit_inline_table_mut(self, table);
    }
}

/// The string that a top-level key has.
pub(crate) fn string_value(text: &str, key: &str) -> Option<String> {
    Some(parse(text)?.get(key)?.as_str()?.to_owned())
}

/// Like [`string_value`], but `None` if the value has characters that would need quoting in a shell.
pub(crate) fn shell_safe_value(text: &str, key: &str) -> Option<String> {
    string_value(text, key).filter(|value| value.chars().all(|c| c.is_alphanumeric() || "-_.:/".contains(c)))
}

/// Returns the settings of the table `[outer.inner]` in the form `a = 1, b = 2`. Settings that hold credentials are left out.
pub(crate) fn inline_table_content(text: &str, outer: &str, inner: &str) -> Option<String> {
    let mut table = parse(text)?.get(outer)?.get(inner)?.clone().into_table().ok()?;
    remove_credentials(&mut table, &[outer, inner], &mut BTreeSet::new());
    let inline = table.into_inline_table().to_string();
    let content = inline.trim().strip_prefix('{')?.strip_suffix('}')?.trim();
    (!content.is_empty()).then(|| content.to_owned())
}

/// `path` has the keys of the enclosing tables, and then that of the value.
fn is_credential(path: &[&str], value: &Value) -> bool {
    let name = path.last().copied().unwrap_or_default();
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    if (!value.is_str() && secret::is_boolean_or_limit(name, text.trim()))
        || path.iter().any(|key| VARIABLE_NAME_KEYS.contains(key))
    {
        return false;
    }
    // These can contain settings of their own, such as `--api-key=...`.
    let has_settings = is_in_list("args url", name)
        || value.as_array().is_some_and(|array| array.iter().any(Value::is_inline_table));
    secret::is_secret_name(name)
        || path.iter().any(|key| key.ends_with("headers"))
        || secret::contains_credential(&text)
        || (has_settings && secret::is_secret_name(&text))
}

/// `path` is that of the table. `removed` gets the dotted keys of what was removed.
fn remove_credentials(table: &mut dyn TableLike, path: &[&str], removed: &mut BTreeSet<String>) {
    let mut unwanted = Vec::new();
    for (key, item) in table.iter_mut() {
        let item_path = [path, &[key.get()]].concat();
        let mut removed_below = BTreeSet::new();
        let mut is_unwanted = false;
        match item {
            Item::Table(inner) => remove_credentials(inner, &item_path, &mut removed_below),
            Item::ArrayOfTables(tables) => {
                tables.iter_mut().for_each(|inner| remove_credentials(inner, &item_path, &mut removed_below));
            }
            Item::Value(Value::InlineTable(inner)) if !secret::is_secret_name(key.get()) => {
                remove_credentials(inner, &item_path, &mut removed_below);
            }
            Item::Value(value) => is_unwanted = is_credential(&item_path, value),
            Item::None => {}
        }
        // Codex does not start if the definition of an MCP server is incomplete, so the whole server goes.
        if is_unwanted || (path == ["mcp_servers"] && !removed_below.is_empty()) {
            removed.insert(item_path.join("."));
            unwanted.push(key.get().to_owned());
        } else {
            removed.append(&mut removed_below);
        }
    }
    for key in unwanted {
        table.remove(&key);
    }
}

/// Returns the configuration without credentials and machine-specific keys, or `None` if it cannot be parsed. The keys that were
/// dropped because of credentials are added to `removed`.
pub(super) fn without_credentials(text: &str, removed: &mut Vec<String>) -> Option<String> {
    let mut document = parse(text)?;
    document.retain(|key, _| !is_in_list(MACHINE_SPECIFIC_KEYS, key));
    let mut keys = BTreeSet::new();
    remove_credentials(document.as_table_mut(), &[], &mut keys);
    removed.extend(keys);
    Some(document.to_string())
}

/// Replaces each path of a file by what `carry` returns for it. A setting whose file cannot be sent stays as it is.
pub(super) fn with_file_paths(text: &str, carry: &mut dyn FnMut(&str) -> Option<String>) -> Option<String> {
    let mut document = parse(text)?;
    PathReplacer(carry).visit_document_mut(&mut document);
    Some(document.to_string())
}

struct PathReplacer<'a>(&'a mut dyn FnMut(&str) -> Option<String>);

impl VisitMut for PathReplacer<'_> {
    fn visit_table_like_kv_mut(&mut self, key: KeyMut<'_>, item: &mut Item) {
        match item.as_str().filter(|_| is_in_list(FILE_KEYS, key.get())).and_then(&mut *self.0) {
            Some(path) => *item = toml_edit::value(path),
            None => self.visit_item_mut(item),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_credential_goes_however_it_is_written() {
        for text in [
            "# HIDDEN\n[a] # HIDDEN\n# HIDDEN\nb.c = [ # HIDDEN\n1, # HIDDEN\n] # HIDDEN\n# HIDDEN",
            "a = { # HIDDEN\nb = 1, # HIDDEN\n}",
            "a.b.api_key = 'HIDDEN'",
            "\"t\\u006fken\" = 'HIDDEN'",
            "a = { b = { token = 'HIDDEN' } }",
            "token = { value = 'HIDDEN' }",
            "a = [{ token = 'HIDDEN' }]",
            "# HIDDEN\n[[a]]\npassword = 'HIDDEN'",
            "[a]\nhttp_headers = { X = 'HIDDEN' }",
            "[mcp_servers.'a.b']\ncommand = 'HIDDEN'\nenv.TOKEN = 'x'",
        ] {
            let kept = without_credentials(&format!("model = 'm'\n{text}"), &mut Vec::new()).unwrap();
            assert!(!kept.contains("HIDDEN"), "{kept}");
            assert_eq!(string_value(&kept, "model").as_deref(), Some("m"));
        }
    }
}
