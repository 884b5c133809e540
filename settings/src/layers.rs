//! Merges the layers of a configuration, each of which overrides the previous ones: defaults, files, environment variables and flags. A
//! value is parsed the same way in every layer. The nodes and the agent share one file, so each skips the other's ("foreign") sections.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::error::ConfigError;
use crate::loaded::{Loaded, Origin, is_hidden, is_secret};
use crate::sources::{Environment, Flag, Sources};
use crate::yaml::{Leaf, Place};
use crate::{file, interpolate, quotas, sections, tilde, tree, yaml};

/// Keys with these suffixes name a file or a directory.
const PATH_SUFFIXES: [&str; 3] = ["_file", "_dir", "_socket"];

/// Loads and merges the layers of `sources`.
///
/// # Errors
/// [`ConfigError`] for the first problem, with its location.
pub fn load<T: DeserializeOwned + Serialize + Default>(sources: Sources) -> Result<Loaded<T>, ConfigError> {
    let defaults = serde_json::to_value(T::default())?;
    let loaded = Loaded {
        value: T::default(),
        files: Vec::new(),
        warnings: BTreeSet::new(),
        tree: defaults.clone(),
        origins: BTreeMap::new(),
    };
    let mut layers = Layers {
        own_sections: tree::sections(&defaults),
        defaults,
        environment: &sources.environment,
        loaded,
    };
    match &sources.config {
        Some(path) if path.try_exists().is_ok_and(|exists| !exists) => {
            return Err(ConfigError::Missing { path: path.clone() });
        }
        Some(path) => layers.add_file(path)?,
        None => sources.search.iter().rev().try_for_each(|path| layers.add_file_if_present(path))?,
    }
    layers.add_variables()?;
    sources.flags.into_iter().try_for_each(|flag| layers.add_flag(flag))?;
    Ok(Loaded { value: serde_json::from_value(layers.loaded.tree.clone())?, ..layers.loaded })
}

struct Layers<'a, T> {
    defaults: Value,
    own_sections: BTreeSet<String>,
    environment: &'a Environment,
    loaded: Loaded<T>,
}

impl<T: DeserializeOwned> Layers<'_, T> {
    /// Adds the file at `path`, or else the one that ends in `.yml` instead, if either exists.
    fn add_file_if_present(&mut self, path: &Path) -> Result<(), ConfigError> {
        let yml_path = path.with_extension("yml");
        if path.exists() && yml_path.exists() {
            self.loaded.warnings.insert(format!(
                "{} is ignored because {} exists",
                yml_path.display(),
                path.display()
            ));
        }
        [path, &yml_path].into_iter().find(|path| path.exists()).map_or(Ok(()), |path| self.add_file(path))
    }

    fn add_file(&mut self, path: &Path) -> Result<(), ConfigError> {
        let text = file::read(path)
            .map_err(|source| ConfigError::Read { path: path.to_owned(), source })?
            .ok_or_else(|| ConfigError::TooLarge { path: path.to_owned(), limit: file::FILE_BYTES_MAX })?;
        let to_error =
            |((line, column), message)| ConfigError::File { path: path.to_owned(), line, column, message };
        let mut leaves = yaml::leaves(&text).map_err(to_error)?;
        let old_quotas =
            leaves.iter_mut().filter(|_| self.own_sections.contains("quotas")).filter_map(quotas::rename);
        self.loaded.warnings.extend(old_quotas.map(|text| format!("{}: {text}", path.display())));
        // A key's current name wins over its old one.
        leaves.sort_by_key(|leaf| sections::renamed(&leaf.path).is_none());
        for mut leaf in leaves {
            let renamed = sections::renamed(&leaf.path).map(|(old, new)| {
                leaf.path = leaf.path.replacen(old, new, 1);
                format!("{old} is called {new} now; rename it")
            });
            if sections::is_foreign(tree::section_of(&leaf.path), &self.own_sections) {
                continue;
            }
            let retired = sections::retired(&leaf.path);
            self.loaded
                .warnings
                .extend(renamed.as_deref().or(retired).map(|text| format!("{}: {text}", path.display())));
            if retired.is_none() {
                self.add_leaf(path, leaf).map_err(to_error)?;
            }
        }
        self.loaded.files.push(path.to_owned());
        Ok(())
    }

    /// Applies one key of `file`, after substituting variables in its value.
    fn add_leaf(&mut self, file: &Path, leaf: Leaf) -> Result<(), (Place, String)> {
        let Leaf { path, keys_at, value_at, mut value, .. } = leaf;
        self.check_keys(&path)
            .map_err(|(depth, message)| (keys_at.get(depth).copied().unwrap_or(value_at), message))?;
        let to_error = |message| (value_at, format!("{path}: {message}"));
        let (environment, warnings, was_empty) = (self.environment, &mut self.loaded.warnings, value == "");
        let mut warn =
            |text| _ = warnings.insert(format!("{}:{}: {path}: {text}", file.display(), value_at.0));
        tree::map_strings(&mut value, &mut |text| {
            interpolate::fill(text, is_secret(&path), environment, &mut warn)
        })
        .map_err(to_error)?;
        let default = tree::get(&self.defaults, &path).cloned().unwrap_or_default();
        let is_unset = value.is_null() || (value == "" && !(was_empty && default.is_string()));
        // An empty section sets nothing, and an empty variable does not override a value from a lower-priority file.
        if is_unset
            && (default.is_object() || (value == "" && !was_empty && self.loaded.origins.contains_key(&path)))
        {
            return Ok(());
        }
        let value = if is_unset { default } else { self.parse_for_key(&path, value).map_err(to_error)? };
        self.put(&path, value, &Origin::File(file.to_owned()));
        Ok(())
    }

    /// Checks that every part of the dotted `path` is a known key. The error holds the depth of the first unknown part and a message.
    fn check_keys(&self, path: &str) -> Result<(), (usize, String)> {
        let mut section = &self.defaults;
        for (depth, key) in path.split('.').enumerate() {
            if section.is_string() {
                return Err((depth, "text is expected here; put it in quotes".into()));
            }
            // A map that is empty by default has user-chosen keys.
            let Some(known) = section.as_object().filter(|known| !known.is_empty()) else { break };
            section = known.get(key).ok_or_else(|| {
                let known = known.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
                let prefix: String = path.split_inclusive('.').take(depth).collect();
                let message = match key.split_once([':', '=']) {
                    // Omit the text after the `:` or `=`, since it may be a password.
                    Some((key, _)) => format!("{prefix}{key} must be followed by a colon and a space"),
                    None => format!("{prefix}{key}: unknown field `{key}`, expected one of {known}"),
                };
                (depth, message)
            })?;
        }
        Ok(())
    }

    fn add_variables(&mut self) -> Result<(), ConfigError> {
        for (name, path, text) in self.environment.overrides() {
            if sections::is_foreign(tree::section_of(&path), &self.own_sections) {
                continue;
            }
            let to_error = |message| ConfigError::Variable { name: name.to_owned(), message };
            self.check_keys(&path).map_err(|(_, message)| to_error(message))?;
            let is_null =
                matches!(text, "null" | "~") && tree::get(&self.defaults, &path).is_some_and(Value::is_null);
            let value = if is_null {
                Value::Null
            } else {
                self.parse_for_key(&path, text.into()).map_err(to_error)?
            };
            self.put(&path, value, &Origin::Variable(name.to_owned()));
        }
        self.warn_of_single_underscores();
        Ok(())
    }

    /// Warns about a variable that has `_` where `__` would set a key. It is not an error, since it may be meant for a `${NAME}` or for
    /// another program.
    fn warn_of_single_underscores(&mut self) {
        let mut warnings = Vec::new();
        tree::leaves(&self.loaded.tree, "", &mut |path, value| {
            let correct_name = Environment::name_of(path);
            let similar = self.environment.variables().filter(|(name, text)| {
                **name == correct_name.replace("__", "_")
                    && !text.is_empty()
                    && self.environment.get(&correct_name).is_none()
            });
            for (name, text) in similar {
                if self.parse_for_key(path, text.as_str().into()).as_ref() != Ok(value) {
                    warnings.push(format!("the variable {name} sets nothing; {correct_name} sets {path}"));
                }
            }
        });
        self.loaded.warnings.extend(warnings);
    }

    fn add_flag(&mut self, flag: Flag) -> Result<(), ConfigError> {
        let value = flag.value.and_then(|value| self.parse_for_key(flag.path, value));
        let value = value.map_err(|message| ConfigError::Flag { name: flag.name.to_owned(), message })?;
        self.put(flag.path, value, &Origin::Flag(flag.name));
        Ok(())
    }

    /// Returns the first of these that fits the key's type: the text itself, the text in lower case, or the text parsed as a
    /// number, boolean or list.
    fn parse_for_key(&self, path: &str, mut value: Value) -> Result<Value, String> {
        if let Some(text) = value.as_str().filter(|_| PATH_SUFFIXES.iter().any(|end| path.ends_with(end))) {
            value = tilde::expand(text, self.environment.get("HOME")).into();
        }
        let default = tree::get(&self.defaults, path).unwrap_or(&Value::Null);
        let lower = value.as_str().map(|text| text.trim().to_lowercase().into());
        let parsed = value.as_str().filter(|_| !default.is_string()).and_then(yaml::scalar);
        let mut last_error = String::new();
        for candidate in [Some(value.clone()), lower, parsed].into_iter().flatten() {
            let mut trial = self.defaults.clone();
            tree::set(&mut trial, path, candidate.clone());
            match serde_json::from_value::<T>(trial) {
                Ok(_) => return Ok(candidate),
                Err(error) => last_error = error.to_string(),
            }
        }
        Err(match default {
            Value::Object(_) => {
                "this is a section: write `key: value` below it, with a space after the colon".into()
            }
            _ if is_hidden(path, &value) => "it has the wrong type; put text in quotes".into(),
            _ => last_error
                .replace("expected u16", "expected a whole number up to 65535")
                .replace("expected u32", "expected a whole number")
                .replace("expected u64", "expected a whole number"),
        })
    }

    fn put(&mut self, path: &str, value: Value, origin: &Origin) {
        // A lower-priority layer may have set keys inside the value that is now replaced.
        let inside = format!("{path}.");
        self.loaded.origins.retain(|known, _| !known.starts_with(&inside));
        tree::leaves(&value, path, &mut |leaf, _| {
            self.loaded.origins.insert(leaf.to_owned(), origin.clone());
        });
        tree::set(&mut self.loaded.tree, path, value);
    }
}
