//! The `workspace` section. It says which ignored files a checkpoint includes anyway, and how to recreate the others.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::document::{self, inside_tree};
use super::{NAME, Services};
use crate::file;

const KEYS: &str = "carry, setup, inputs, refresh, secrets, timeout, services and devcontainer";

/// The validated contents of the `workspace` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The files to carry along in checkpoints although git ignores them, as paths or globs relative to the top of the work tree.
    pub carry: Vec<String>,
    /// A shell command that recreates the ignored files that a checkpoint leaves out.
    pub setup: Option<String>,
    /// The files that decide what `setup` makes, as paths or globs. `None` stands for the usual lock files.
    pub inputs: Option<Vec<String>>,
    /// A cheap shell command for every start.
    pub refresh: Option<String>,
    /// The names of the secrets that `setup` gets when it builds an environment.
    #[serde(default)]
    pub secrets: Vec<String>,
    /// How long each command may take.
    pub timeout: Option<Duration>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub services: Option<Services>,
    /// The path of the `devcontainer.json` to use, where the tree has several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub devcontainer: Option<String>,
    /// What the person should know about the file.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
#[error("{} cannot be used: {why}; a valid file looks like `workspace: {{carry: [.env], setup: npm ci}}`", path.display())]
pub struct InvalidSettings {
    pub path: PathBuf,
    pub why: String,
}

impl Settings {
    /// Reads the settings of `work_tree`. Returns the defaults if it has no settings file.
    pub fn read(work_tree: &Path) -> Result<Self, InvalidSettings> {
        let path = work_tree.join(NAME);
        match path.metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Ok(metadata) if !metadata.is_file() => Err("it is not a regular file".to_owned()),
            Ok(metadata) if metadata.len() > 1 << 20 => Err("it is larger than 1 MiB".to_owned()),
            _ => std::fs::read(&path).map_err(|error| error.to_string()).and_then(|bytes| parse(&bytes)),
        }
        .map_err(|why| InvalidSettings { path, why })
    }

    /// Reads the content of a settings file.
    pub fn parse(bytes: &[u8]) -> Result<Self, InvalidSettings> {
        parse(bytes).map_err(|why| InvalidSettings { path: NAME.into(), why })
    }
}

fn parse(bytes: &[u8]) -> Result<Settings, String> {
    let leaves = document::leaves(&file::decode(bytes).map_err(|error| error.to_string())?)?;
    let mut settings = Settings::default();
    let mut services = Value::Null;
    let mut seen = BTreeSet::new();
    document::read_section(&leaves, "workspace", |key, leaf| {
        let command = || leaf.text().map(|text| text.filter(|text| !text.trim().is_empty()));
        match key {
            _ if !seen.insert(leaf.path.clone()) => return Err(format!("{:.60} is given twice", leaf.path)),
            None | Some("inputs") if leaf.value.is_null() => {}
            None => return Err("workspace is a section: write `key: value` below it".into()),
            Some(key @ "carry") => settings.carry = inside_tree(leaf.texts()?, key)?,
            Some(key @ "inputs") => settings.inputs = Some(inside_tree(leaf.texts()?, key)?),
            Some("setup") => settings.setup = command()?,
            Some("refresh") => settings.refresh = command()?,
            Some("secrets") => settings.secrets = leaf.texts()?,
            Some("timeout") => settings.timeout = leaf.duration()?,
            Some("devcontainer") => settings.devcontainer = leaf.text()?,
            Some("services") => services = leaf.typed.clone(),
            Some(key) if let Some(below) = key.strip_prefix("services.") => {
                crate::tree::set(&mut services, below, leaf.typed.clone())
            }
            Some(key) => return Err(format!("workspace has no key {key:.60}, only {KEYS}")),
        }
        Ok(())
    })?;
    settings.services = (!services.is_null()).then(|| Services::parse(&services)).transpose()?;
    Ok(settings)
}
