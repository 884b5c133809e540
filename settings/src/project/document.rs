//! The keys of the project file. All sections share these rules for the spelling of keys and for line numbers.

use std::time::Duration;

use serde_json::Value;

use crate::user_file;
use crate::yaml::Leaf;

/// Letter case does not matter in a key, and `-` is the same as `_`.
pub(super) fn normalize(key: &str) -> String {
    key.trim().to_lowercase().replace('-', "_")
}

/// All keys of the file, with normalized paths.
pub(super) fn leaves(text: &str) -> Result<Vec<Leaf>, String> {
    let mut leaves = user_file::read_leaves(text)
        .map_err(|mistake| mistake.to_string().replace("log: {level: info}", "quotas: {max_runners: 3}"))?;
    leaves.iter_mut().for_each(|leaf| leaf.path = normalize(&leaf.path));
    Ok(leaves)
}

/// Calls `take` with each key below `section`. The key is `None` for a value of the section itself.
pub(super) fn read_section(
    leaves: &[Leaf],
    section: &str,
    mut take: impl FnMut(Option<&str>, &Leaf) -> Result<(), String>,
) -> Result<(), String> {
    for leaf in leaves.iter().filter(|leaf| !leaf.has_dotted_section()) {
        let key = leaf.path.strip_prefix(section).and_then(|rest| rest.strip_prefix('.'));
        if key.is_some() || leaf.path == section {
            take(key, leaf).map_err(|why| format!("line {}: {why}", leaf.line()))?;
        }
    }
    Ok(())
}

impl Leaf {
    pub(super) fn line(&self) -> u64 {
        self.keys_at.last().map_or(1, |(line, _)| *line)
    }

    /// As in `checks.rounds: 2` at the top of the file, which no release reads.
    pub(super) fn has_dotted_section(&self) -> bool {
        self.keys_at.len() == 1 && self.path.contains('.')
    }

    pub(super) fn text(&self) -> Result<Option<String>, String> {
        match &self.value {
            Value::Null => Ok(None),
            Value::String(text) => Ok(Some(text.clone())),
            _ => Err(format!("{:.60} takes one value, not a list", self.path)),
        }
    }

    /// One value stands for a list of one.
    pub(super) fn texts(&self) -> Result<Vec<String>, String> {
        self.spellings.clone().map_or_else(|| texts(&self.value, &self.path), Ok)
    }

    pub(super) fn duration(&self) -> Result<Option<Duration>, String> {
        let parse = |text: String| {
            let time =
                humantime::parse_duration(&text.trim().to_lowercase()).ok().filter(|time| !time.is_zero());
            time.ok_or_else(|| {
                format!("{} cannot be {text:?}; write a time with its unit, such as 90s or 20m", self.path)
            })
        };
        self.text()?.map(parse).transpose()
    }
}

/// The items of a list, including those of lists that an alias has put into it.
pub(super) fn items(value: &Value) -> Vec<&Value> {
    match value {
        Value::Null => Vec::new(),
        Value::Array(all) => all.iter().flat_map(items).collect(),
        one => vec![one],
    }
}

pub(super) fn texts(value: &Value, key: &str) -> Result<Vec<String>, String> {
    let text_of = |item: &Value| {
        item.as_str()
            .map(String::from)
            .ok_or_else(|| format!("{:.60} under {key:.60} is not text; put it in quotes", item.to_string()))
    };
    items(value).into_iter().map(text_of).collect()
}

pub(super) fn inside_tree(paths: Vec<String>, key: &str) -> Result<Vec<String>, String> {
    let is_invalid = |path: &&String| {
        path.is_empty()
            || path.starts_with('/')
            || path.contains('\0')
            || path.split('/').any(|part| part == "..")
    };
    match paths.iter().find(is_invalid) {
        Some(path) => Err(format!("{path:?} under {key} is not a relative path inside the tree")),
        None => Ok(paths),
    }
}
