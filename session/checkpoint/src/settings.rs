//! Reads the `workspace` section of the file `.stratavore.yaml` at the top of a work tree. A checkpoint normally leaves out the
//! files that git ignores. The section says which ignored files to include anyway, and how to recreate the other ignored files
//! after a checkpoint is restored. The section `checks` is read apart from it, so that a mistake in one leaves the other in force.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::error::{Error, Result};
use crate::services::Services;

pub(crate) const FILE_NAME: &str = ".stratavore.yaml";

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

/// The whole settings file.
#[derive(Deserialize)]
struct Document {
    #[serde(alias = "Workspace", alias = "WORKSPACE")]
    workspace: Option<RawSection>,
}

/// The `workspace` section as it is written in the file, before validation.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawSection {
    #[serde(alias = "Carry", alias = "CARRY")]
    carry: Option<Vec<String>>,
    #[serde(alias = "Setup", alias = "SETUP")]
    setup: Option<String>,
    #[serde(alias = "Inputs", alias = "INPUTS")]
    inputs: Option<Vec<String>>,
    #[serde(alias = "Refresh", alias = "REFRESH")]
    refresh: Option<String>,
    #[serde(alias = "Secrets", alias = "SECRETS")]
    secrets: Option<Vec<String>>,
    #[serde(alias = "Timeout", alias = "TIMEOUT")]
    timeout: Option<String>,
    #[serde(alias = "Services", alias = "SERVICES")]
    services: Option<Value>,
    #[serde(alias = "Devcontainer", alias = "DEVCONTAINER")]
    devcontainer: Option<String>,
}

impl Settings {
    /// Reads the settings of `work_tree`. Returns the defaults if it has no settings file.
    pub fn read(work_tree: &Path) -> Result<Self> {
        let path = work_tree.join(FILE_NAME);
        match path.metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Ok(metadata) if !metadata.is_file() => Err("it is not a regular file".to_owned()),
            Ok(metadata) if metadata.len() > 1 << 20 => Err("it is larger than 1 MiB".to_owned()),
            _ => std::fs::read(&path).map_err(|error| error.to_string()).and_then(|bytes| parse(&bytes)),
        }
        .map_err(|reason| Error::InvalidSettings { path, why: reason })
    }

    /// Reads the content of a settings file.
    pub fn parse(bytes: &[u8]) -> Result<Self> {
        parse(bytes).map_err(|why| Error::InvalidSettings { path: FILE_NAME.into(), why })
    }
}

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
    const COMMANDS_MAX: usize = 16;
    const ROUNDS_MAX: u32 = 20;
    const PATTERNS_MAX: usize = 100;

    /// Reads the content of a settings file. One that names no checks has none, however broken it is.
    pub fn parse(bytes: &[u8]) -> std::result::Result<Self, String> {
        let text = decode_text(bytes).unwrap_or_else(|| String::from_utf8_lossy(bytes).into());
        let text = text.trim_start_matches('\u{feff}');
        let is_key = |word: &str| word.trim_matches([' ', '\t', '"', '\'']).eq_ignore_ascii_case("checks");
        let options = serde_saphyr::options! { with_snippet: false };
        let sections = match serde_saphyr::from_str_with_options(text, options) {
            Ok(Value::Object(sections)) => sections,
            _ if !text.split(['\n', ':', '{', ',']).any(is_key) => return Ok(Self::default()),
            Ok(_) => return Err("write `checks: COMMAND`, with a space after the colon".into()),
            Err(error) => return Err(error.render_with_formatter(&serde_saphyr::UserMessageFormatter)),
        };
        let mut checks = Self::default();
        for (_, section) in sections.iter().filter(|(name, _)| is_key(name)) {
            match section {
                Value::Object(keys) => keys.iter().try_for_each(|(key, value)| checks.take(key, value))?,
                commands => checks.take("commands", commands)?,
            }
        }
        Ok(checks)
    }

    fn take(&mut self, key: &str, value: &Value) -> std::result::Result<(), String> {
        let text = value.as_str().map_or_else(|| value.to_string(), |text| text.trim().into());
        match (key.to_lowercase().as_str(), value) {
            ("commands" | "rounds" | "timeout" | "protect" | "tests", Value::Null) => {}
            ("commands" | "protect" | "tests", Value::Array(all)) => {
                all.iter().try_for_each(|one| self.take(key, one))?
            }
            ("commands", _) if self.commands.len() == Self::COMMANDS_MAX => {
                return Err(format!("checks has more than {} commands", Self::COMMANDS_MAX));
            }
            ("commands", _) if text.is_empty() => return Err("a command under checks is empty".into()),
            ("commands", Value::String(_)) => self.commands.push(text),
            ("commands", _) => {
                return Err(format!("{text:.60} under checks is not text; put the command in quotes"));
            }
            ("protect", Value::String(_)) if !text.contains(['*', '?']) => {
                self.protect.push(text.trim_start_matches("./").trim_matches('/').into());
            }
            ("protect", _) => {
                return Err(format!("{text:.60} under checks.protect is not the path of a file or folder"));
            }
            ("tests", _) if self.tests.len() == Self::PATTERNS_MAX => {
                return Err(format!("checks.tests has more than {} patterns", Self::PATTERNS_MAX));
            }
            ("tests", Value::String(_))
                if glob::Pattern::new(text.trim_start_matches('!')).is_ok() && !text.is_empty() =>
            {
                self.tests.push(text)
            }
            ("tests", _) => {
                return Err(format!(
                    "{text:.60} under checks.tests is no pattern like \"qa/**/*.py\", in quotes"
                ));
            }
            ("rounds", _) => {
                let rounds = text.parse().ok().filter(|rounds| *rounds <= Self::ROUNDS_MAX);
                let invalid =
                    || format!("checks.rounds is {text:.60}, not a number from 0 to {}", Self::ROUNDS_MAX);
                self.rounds = Some(rounds.ok_or_else(invalid)?);
            }
            ("timeout", _) => self.timeout = Some(to_duration(text)?),
            _ => {
                return Err(format!(
                    "checks has no key {key:.60}, only commands, rounds, timeout, protect and tests"
                ));
            }
        }
        Ok(())
    }
}

fn to_duration(text: String) -> std::result::Result<Duration, String> {
    let time = humantime::parse_duration(&text.trim().to_lowercase()).ok().filter(|time| !time.is_zero());
    time.ok_or_else(|| format!("the timeout {text:?} is not a time such as 90s or 20m"))
}

fn parse(bytes: &[u8]) -> std::result::Result<Settings, String> {
    let text = decode_text(bytes).ok_or("it is neither UTF-8 nor UTF-16")?;
    let options = serde_saphyr::options! { with_snippet: false };
    let document: Option<Document> =
        serde_saphyr::from_str_with_options(text.trim_start_matches('\u{feff}'), options)
            .map_err(|error| error.render_with_formatter(&serde_saphyr::UserMessageFormatter))?;
    let section = document.and_then(|document| document.workspace).unwrap_or_default();
    let carry = section.carry.unwrap_or_default();
    let is_invalid = |pattern: &&String| {
        pattern.is_empty()
            || pattern.starts_with('/')
            || pattern.contains('\0')
            || pattern.split('/').any(|part| part == "..")
    };
    for (key, patterns) in [("carry", &carry[..]), ("inputs", section.inputs.as_deref().unwrap_or_default())]
    {
        if let Some(pattern) = patterns.iter().find(is_invalid) {
            return Err(format!("{pattern:?} under {key} is not a relative path inside the tree"));
        }
    }
    let [setup, refresh] =
        [section.setup, section.refresh].map(|command| command.filter(|command| !command.trim().is_empty()));
    let (secrets, timeout) =
        (section.secrets.unwrap_or_default(), section.timeout.map(to_duration).transpose()?);
    let services = section.services.as_ref().map(Services::parse).transpose()?;
    Ok(Settings {
        carry,
        setup,
        inputs: section.inputs,
        refresh,
        secrets,
        timeout,
        services,
        devcontainer: section.devcontainer,
        warnings: Vec::new(),
    })
}

/// Decodes UTF-8 or UTF-16. UTF-16 is recognized by its byte order mark, or by a zero among the first two bytes, which is how
/// UTF-16 encodes an ASCII character.
fn decode_text(bytes: &[u8]) -> Option<String> {
    let to_code_unit = match bytes {
        [0xff, 0xfe, ..] | [_, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, _, ..] => u16::from_be_bytes,
        _ => return String::from_utf8(bytes.to_vec()).ok(),
    };
    let (pairs, []) = bytes.as_chunks::<2>() else { return None };
    char::decode_utf16(pairs.iter().copied().map(to_code_unit)).map(|c| c.ok()).collect()
}
