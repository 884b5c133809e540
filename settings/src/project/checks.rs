//! The `checks` section.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::document::{self, items, texts};
use crate::file;
use crate::yaml::Leaf;

const COMMANDS_MAX: usize = 16;
const ROUNDS_MAX: u32 = 20;
const PATTERNS_MAX: usize = 100;
const KEYS: &str = "commands, rounds, timeout, protect and tests";

/// The validated contents of the `checks` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckSettings {
    pub commands: Vec<String>,
    pub rounds: Option<u32>,
    /// How long each command may take.
    pub timeout: Option<Duration>,
    /// Files and folders that the checks rely on, beside those that are recognised as tests.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub protect: Vec<String>,
    /// Globs for further files that are tests. One that begins with `!` names files that are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tests: Vec<String>,
}

impl CheckSettings {
    /// Reads the content of a settings file. One that names no checks has none, however broken it is.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        let text = file::decode(bytes)
            .unwrap_or_else(|_| String::from_utf8_lossy(bytes).trim_start_matches('\u{feff}').into());
        let is_key = |word: &str| word.trim_matches([' ', '\t', '"', '\'']).eq_ignore_ascii_case("checks");
        let mut checks = Self::default();
        match document::leaves(&text) {
            Ok(leaves) => document::read_section(&leaves, "checks", |key, leaf| checks.take(key, leaf))?,
            Err(_) if !text.split(['\n', ':', '{', ',']).any(is_key) => {}
            Err(_) if serde_saphyr::from_str::<String>(&text).is_ok() => {
                return Err("write `checks: COMMAND`, with a space after the colon".into());
            }
            Err(why) => return Err(why),
        }
        Ok(checks)
    }

    fn take(&mut self, key: Option<&str>, leaf: &Leaf) -> Result<(), String> {
        match key {
            None if leaf.value.is_null() => {}
            None | Some("commands") => items(&leaf.typed).into_iter().try_for_each(|item| self.add(item))?,
            Some("protect") => {
                for path in texts(&leaf.typed, &leaf.path)? {
                    if path.contains(['*', '?']) {
                        return Err(format!(
                            "{path:.60} under checks.protect is not the path of a file or folder"
                        ));
                    }
                    self.protect.push(path.trim().trim_start_matches("./").trim_matches('/').into());
                }
            }
            Some("tests") => self.tests.extend(patterns(&leaf.typed, &leaf.path)?),
            Some("rounds") if leaf.typed.is_null() => {}
            Some("rounds") => {
                let text =
                    leaf.typed.as_str().map_or_else(|| leaf.typed.to_string(), |text| text.trim().into());
                let rounds = text.parse().ok().filter(|rounds| *rounds <= ROUNDS_MAX);
                let invalid = || format!("checks.rounds is {text:.60}, not a number from 0 to {ROUNDS_MAX}");
                self.rounds = Some(rounds.ok_or_else(invalid)?);
            }
            Some("timeout") => self.timeout = leaf.duration()?,
            Some(key) => return Err(format!("checks has no key {key:.60}, only {KEYS}")),
        }
        Ok(())
    }

    fn add(&mut self, item: &Value) -> Result<(), String> {
        if self.commands.len() == COMMANDS_MAX {
            return Err(format!("checks has more than {COMMANDS_MAX} commands"));
        }
        self.commands.push(command(item)?);
        Ok(())
    }
}

fn command(value: &Value) -> Result<String, String> {
    match value.as_str().map(str::trim) {
        Some("") => Err("a command under checks is empty".into()),
        Some(text) => Ok(text.into()),
        None => Err(format!("{:.60} under checks is not text; put the command in quotes", value.to_string())),
    }
}

fn patterns(value: &Value, key: &str) -> Result<Vec<String>, String> {
    let all = Vec::from_iter(texts(value, key)?.iter().map(|text| text.trim().to_owned()));
    if all.len() > PATTERNS_MAX {
        return Err(format!("{key} has more than {PATTERNS_MAX} patterns"));
    }
    match all.iter().find(|text| text.is_empty() || glob::Pattern::new(text.trim_start_matches('!')).is_err())
    {
        Some(text) => Err(format!("{text:.60} under {key} is no pattern like \"qa/**/*.py\", in quotes")),
        None => Ok(all),
    }
}
