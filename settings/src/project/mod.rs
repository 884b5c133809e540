//! Reads `.stratavore.yaml`, the project settings at the top of a work tree. A launch reads [`ProjectFile`], and a session's host reads
//! [`Settings`], [`CheckSettings`] and [`PreviewSettings`]. A mistake in one of them leaves the others in force.

mod checks;
mod document;
mod preview;
mod preview_server;
mod registries;
mod schema;
mod servers;
mod services;
mod sources;
mod tools;
pub mod used_registries;
mod workspace;

use std::fs::File;
use std::io::Read;
use std::path::Path;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use schemars::JsonSchema;
use serde_json::Value;

pub use self::checks::{Check, CheckSettings, UnrunSuite, checks_to_run};
pub use self::preview::{InvalidPreview, PreviewSettings};
pub use self::preview_server::PreviewServer;
pub use self::registries::{Registry, RegistryKind};
pub use self::schema::schema;
pub use self::servers::{Engine, Server};
pub use self::services::Services;
pub use self::sources::{SourceJob, SourceVersion, Sources};
pub use self::tools::{InvalidVersion, Requirement, Tool, Version, VersionFile};
pub use self::workspace::{InvalidSettings, Settings, is_package_name, is_settable_variable};
use crate::quotas::{self, Quota};
use crate::yaml::Leaf;
use crate::yaml_lint::{self, Finding, Usage};
use crate::{amount, file, user_file};

pub const NAME: &str = ".stratavore.yaml";

/// Anyone who may launch can make a host read the file, so reading it must be cheap.
pub const BYTES_MAX: u64 = 64 * 1024;
const TEXT_BYTES_MAX: usize = 256;
const WARNINGS_MAX: usize = 10;
const SECTIONS: [&str; 3] = ["project", "quotas", "claude"];
/// The sections that make up a project's setup.
pub const SETUP_SECTIONS: [&str; 4] = ["workspace", "checks", "preview", "sources"];

/// The file's content; 0 and empty = not set.
#[derive(Debug, Clone, PartialEq, Eq, Default, JsonSchema)]
pub struct ProjectFile {
    /// The project that this repository belongs to.
    #[schemars(rename = "project.name", example = &"web")]
    pub name: String,
    /// A one-line description of the project.
    #[schemars(rename = "project.description", example = &"The online shop")]
    pub description: String,
    #[schemars(skip)]
    quotas: [Option<u64>; 4],
    /// The default model for Claude Code.
    #[schemars(rename = "claude.model", example = &"sonnet")]
    pub model: String,
    /// The maximum number of tokens in one response.
    #[schemars(rename = "claude.max_tokens", with = "schema::Amount", example = 4096)]
    pub max_tokens: u64,
    /// `quotas.max_cost_per_task`, in millionths of a dollar.
    #[schemars(rename = "quotas.max_cost_per_task", with = "schema::Amount", example = 25)]
    #[schemars(description = "A task pauses and asks when it has spent this many dollars.")]
    pub cost_per_task: Option<u64>,
    /// Warnings to show to the person who launches.
    #[schemars(skip)]
    pub warnings: Vec<String>,
}

/// Whether a project file says how to install, check or preview the project. One with only quotas, say, leaves that to the stored
/// setup. A file that cannot be read counts, so that its mistake is reported.
#[must_use]
pub fn has_setup(content: &[u8]) -> bool {
    let is_of_setup = |key: &String| SETUP_SECTIONS.contains(&document::normalize(key).as_str());
    match file::decode(content).map(|text| user_file::read_as_written(&text)) {
        Ok(Ok(Value::Null)) => false,
        Ok(Ok(Value::Object(sections))) => sections.keys().any(is_of_setup),
        _ => true,
    }
}

/// Whether the directory `tree` is known to have no project file that [`has_setup`].
#[must_use]
pub fn lacks_setup(tree: &Path) -> bool {
    match read_bytes(tree) {
        Ok(Some(bytes)) => bytes.len() as u64 <= BYTES_MAX && !has_setup(&bytes),
        Ok(None) => true,
        Err(_) => false,
    }
}

/// `None` if there is no file. Of one that is too large, it returns one byte more than the limit.
fn read_bytes(tree: &Path) -> Result<Option<Vec<u8>>, String> {
    // A host reads with more rights than the tree's author, so no link is followed; and a pipe must not block it.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let opened = match rustix::fs::open(tree.join(NAME), flags, Mode::empty()) {
        Ok(opened) => File::from(opened),
        Err(Errno::NOENT) => return Ok(None),
        Err(Errno::LOOP) => return Err("it is a symbolic link; put the file itself there".into()),
        Err(error) => return Err(error.to_string()),
    };
    if !opened.metadata().is_ok_and(|found| found.is_file()) {
        return Err("it is not a regular file".into());
    }
    let mut bytes = Vec::new();
    opened.take(BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    Ok(Some(bytes))
}

impl ProjectFile {
    /// Reads the file in the directory `tree`. Returns the defaults if there is none.
    ///
    /// # Errors
    /// A message that says why the file cannot be used, with the line number if there is one.
    pub fn read(tree: &Path) -> Result<Self, String> {
        let Some(bytes) = read_bytes(tree)? else {
            let has_yml = tree.join(".stratavore.yml").exists();
            let warning = has_yml.then(|| format!(".stratavore.yml is not read; rename it to {NAME}"));
            return Ok(Self { warnings: warning.into_iter().collect(), ..Self::default() });
        };
        Self::from_bytes(&bytes)
    }

    /// # Errors
    /// As for [`Self::read`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, String> {
        if bytes.len() as u64 > BYTES_MAX {
            return Err(format!("it is larger than {} KiB", BYTES_MAX / 1024));
        }
        Self::parse(&file::decode(bytes).map_err(|error| error.to_string())?)
    }

    #[must_use]
    pub fn quota(&self, quota: Quota) -> u64 {
        self.quotas[quota as usize].unwrap_or(0)
    }

    /// # Errors
    /// As for [`Self::read`].
    pub fn parse(text: &str) -> Result<Self, String> {
        let leaves = document::leaves(text)?;
        let mut parsed = Self::default();
        let findings = lint(text);
        if let Some(error) = findings.iter().find(|finding| finding.is_error()) {
            return Err(error.to_string());
        }
        parsed.warnings = warnings(&findings);
        parsed
            .warnings
            .extend(PreviewSettings::parse(text.as_bytes()).err().map(|error| one_line(&error.to_string())));
        for mut leaf in leaves {
            let renamed = quotas::rename(&mut leaf);
            let line = leaf.line();
            let warning = parsed.take(&leaf).map_err(|why| format!("line {line}: {}", one_line(&why)))?;
            if let Some(warning) = warning.or(renamed).filter(|_| parsed.warnings.len() < WARNINGS_MAX) {
                parsed.warnings.push(format!("{NAME}:{line}: {}", one_line(&warning)));
            }
        }
        Ok(parsed)
    }

    /// Applies one key; returns a warning about it, if any.
    fn take(&mut self, leaf: &Leaf) -> Result<Option<String>, String> {
        let path = leaf.path.as_str();
        let (section, key) = path.split_once('.').unwrap_or((path, ""));
        let text = match &leaf.value {
            _ if SETUP_SECTIONS.contains(&section) => {
                return Ok(leaf
                    .has_dotted_section()
                    .then(|| format!("{path} is ignored; write {key} indented below `{section}:`")));
            }
            Value::Null => return Ok(None),
            // This is most likely a misplaced limit. It is an error, because with only a warning the launch would run without the limit.
            _ if path.starts_with("max_") || section == "quota" => {
                return Err(format!("{path} belongs in the section quotas, indented below `quotas:`"));
            }
            _ if path == "known_failures" => {
                return Ok(Some(format!("{path} is ignored; it belongs below `checks:`")));
            }
            _ if !SECTIONS.contains(&section) => {
                return Ok(Some(format!(
                    "{path} is ignored; the sections are {}, workspace, checks, preview, sources",
                    SECTIONS.join(", ")
                )));
            }
            _ if key.is_empty() => {
                return Err(format!(
                    "{section} is a section: write `key: value` below it, with a space after the colon"
                ));
            }
            Value::String(text) => text.trim(),
            _ => return Err(format!("{path} takes one value, not a list")),
        };
        match (section, key) {
            _ if text.is_empty() => {}
            ("quotas", "max_cost_per_task") => {
                self.cost_per_task = Some(
                    amount::parse_cost_limit(text)
                        .map_err(|hint| format!("{path} cannot be {text:?}; {hint}"))?,
                );
            }
            ("quotas", _) => self.apply_quota(key, text)?,
            ("project", "name") => self.name = text.into(),
            ("project", "description") => self.description = one_line(text),
            ("claude", "model") => self.model = one_line(text),
            ("claude", "max_tokens") => {
                let amount = amount::parse_scaled(text, 0).filter(|amount| *amount > 0);
                self.max_tokens =
                    amount.ok_or_else(|| format!("{path} cannot be {text:?}; write it like 4096"))?;
            }
            ("claude", "temperature") => {
                return Ok(Some(format!("{path} has no effect: Claude Code has no such option; remove it")));
            }
            ("project", _) => {
                return Ok(Some(format!("{path} is ignored; project has name and description")));
            }
            _ => return Ok(Some(format!("{path} is ignored; claude has model and max_tokens"))),
        }
        Ok(None)
    }

    fn apply_quota(&mut self, key: &str, text: &str) -> Result<(), String> {
        let unknown = || {
            format!(
                "quotas has no key {key:?}, only {}, max_cost_per_task",
                Quota::ALL.map(Quota::key).join(", ")
            )
        };
        let quota = Quota::ALL.into_iter().find(|quota| quota.key() == key).ok_or_else(unknown)?;
        let amount =
            quota.parse_amount(text).map_err(|hint| format!("quotas.{key} cannot be {text:?}; {hint}"))?;
        match self.quotas[quota as usize].replace(amount) {
            Some(_) => Err(format!("quotas.{key} is given twice, perhaps under its old name")),
            None => Ok(()),
        }
    }
}

/// Reads the sections `workspace` and `checks` of the file in `tree` as a host will, which would notice a mistake only once the session
/// has begun.
///
/// # Errors
/// As for [`ProjectFile::read`].
pub fn read_host_sections(tree: &Path) -> Result<(Settings, CheckSettings), String> {
    let workspace = Settings::read(tree).map_err(|error| error.why)?;
    Ok((workspace, CheckSettings::parse(&std::fs::read(tree.join(NAME)).unwrap_or_default())?))
}

/// Where YAML changes a command of the file.
#[must_use]
pub fn lint(text: &str) -> Vec<Finding> {
    yaml_lint::lint(text, |keys| match keys {
        ["checks"]
        | ["checks", "commands"]
        | ["preview", "prepare"]
        | ["preview", .., "command"]
        | ["checks", .., "run" | "command"]
        | ["workspace", "setup" | "refresh"] => Usage::Shell,
        // `! secret.env` would carry the very file that was to be left out.
        ["workspace", "carry" | "inputs"] | ["checks", .., "paths" | "known_failures"] => Usage::Argument,
        _ => Usage::Other,
    })
}

/// The first findings that are not errors, as they are shown.
#[must_use]
pub fn warnings(findings: &[Finding]) -> Vec<String> {
    let warnings = findings.iter().filter(|finding| !finding.is_error());
    warnings.take(WARNINGS_MAX).map(|finding| format!("{NAME}, {finding}")).collect()
}

/// Makes untrusted text from a repository safe to store and print: one line of limited length without control characters.
fn one_line(text: &str) -> String {
    let words: Vec<_> =
        text.split(|it: char| it.is_control() || it == ' ').filter(|it| !it.is_empty()).collect();
    let line = words.join(" ");
    line[..line.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}
