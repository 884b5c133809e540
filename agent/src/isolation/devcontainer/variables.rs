//! The variables of `devcontainer.json`, such as `${localWorkspaceFolder}`.

use std::path::Path;

use serde_json::Value;

use super::DevContainer;
use crate::isolation::environment::Variables;

impl DevContainer {
    /// Replaces the variables that concern the workspace. One of the host counts as unset.
    pub(super) fn expand(&mut self, value: &Value) -> Value {
        let tree = self.tree.clone();
        let folder = self.folder.as_ref().map_or(&tree, |folder| &folder.path).clone();
        let name_of = |dir: &Path| Some(dir.file_name()?.display().to_string());
        let mut value_of = |variable: &str| match Vec::from_iter(variable.split(':'))[..] {
            ["localWorkspaceFolder"] => Some(tree.display().to_string()),
            ["containerWorkspaceFolder"] => Some(folder.display().to_string()),
            ["localWorkspaceFolderBasename" | "devcontainerId"] => name_of(&tree),
            ["containerWorkspaceFolderBasename"] => name_of(&folder),
            ["localEnv" | "env", name, ref default @ ..] => {
                self.left_out.insert(format!("the host's variable {name}"));
                Some(default.join(":"))
            }
            _ => None,
        };
        map_texts(value, &mut |text| replace_variables(text, &mut value_of))
    }
}

/// Removes every `${`, also one that a removal has brought together, as in `$${{`.
pub(super) fn without_variables(text: &str) -> String {
    let mut kept = String::with_capacity(text.len());
    for c in text.chars() {
        if c == '{' && kept.ends_with('$') {
            kept.pop();
        } else {
            kept.push(c);
        }
    }
    kept
}

pub(super) fn map_texts(value: &Value, change: &mut impl FnMut(&str) -> String) -> Value {
    match value {
        Value::String(text) => change(text).into(),
        Value::Array(items) => items.iter().map(|item| map_texts(item, change)).collect(),
        Value::Object(fields) => {
            fields.iter().map(|(key, field)| (key.clone(), map_texts(field, change))).collect()
        }
        other => other.clone(),
    }
}

/// Replaces `${containerEnv:NAME}`, which can be done only once the container runs.
pub(crate) fn with_image_variables(text: &str, image: &Variables) -> String {
    replace_variables(text, |variable| {
        let reference = variable.strip_prefix("containerEnv:")?;
        let (name, default) = reference.split_once(':').unwrap_or((reference, ""));
        Some(image.get(name).map_or(default, String::as_str).into())
    })
}

pub(super) fn replace_variables(text: &str, mut value_of: impl FnMut(&str) -> Option<String>) -> String {
    let mut parts = text.split("${");
    let mut replaced = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_once('}').and_then(|(variable, rest)| Some((value_of(variable)?, rest))) {
            Some((value, rest)) => replaced.extend([&value, rest]),
            None => replaced.extend(["${", part]),
        }
    }
    replaced
}
