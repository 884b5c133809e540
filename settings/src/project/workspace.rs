//! The `workspace` section. It says which ignored files a checkpoint includes anyway, and how to recreate the others.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::document::{self, inside_tree};
use super::schema::{Amount, Either, Texts, keys_of};
use super::{Engine, NAME, Registry, Requirement, Server, Services, Tool, VersionFile};
use crate::file;
use crate::yaml::Leaf;

/// These variables configure the session, its proxies or its coding agent. A name that ends with `_` is a prefix.
const RESERVED_VARIABLES: &str = "PATH HOME PWD USER SHELL IS_SANDBOX GIT_TOKEN GIT_USERNAME GIT_DIR GIT_WORK_TREE \
    GIT_INDEX_FILE GIT_CONFIG_ HTTP_PROXY HTTPS_PROXY ALL_PROXY NO_PROXY LD_PRELOAD LD_AUDIT STRATAVORE_ SANDBOX_ \
    ANTHROPIC_ CLAUDE_ OPENAI_ CODEX_ GEMINI_ GOOGLE_GEMINI_ OPENCODE_";

/// What a fresh copy of the repository needs before a coding agent can work in it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(deny_unknown_fields)]
pub struct Settings {
    /// Files to include in checkpoints although git ignores, encrypts or hides them, as paths or globs.
    #[schemars(with = "Texts", extend("examples" = [[".env"]]))]
    pub carry: Vec<String>,
    /// A shell command that installs the dependencies, or a list of steps that each run in their own shell.
    #[schemars(with = "Texts", example = &"npm ci")]
    pub setup: Option<String>,
    /// The steps, if the setup is written as a list. `setup` is then the equivalent script.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(skip)]
    pub steps: Vec<String>,
    /// The files that decide what `setup` makes, as paths or globs. The default is all that it reads, and the usual lock files.
    #[schemars(with = "Texts", extend("examples" = [["Cargo.lock"]]))]
    pub inputs: Option<Vec<String>>,
    /// A quick shell command that runs at every start, after the services are up.
    #[schemars(example = &"npm run migrate")]
    pub refresh: Option<String>,
    /// The names of the secrets that `setup` gets when it builds an environment.
    #[schemars(with = "Texts", extend("examples" = [["NPM_TOKEN"]]))]
    pub secrets: Vec<String>,
    /// How long each command may take. The default is an hour.
    #[schemars(with = "String", example = &"10m")]
    pub timeout: Option<Duration>,
    /// The databases and other services that run beside the session, or the name of a Compose file.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Either<Texts, super::services::Section>", example = &"compose.yaml")]
    pub services: Option<Services>,
    /// The servers under `services`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(skip)]
    pub servers: BTreeMap<Engine, Server>,
    /// The path of the `devcontainer.json` to use, where the tree has several.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = &".devcontainer/ci/devcontainer.json")]
    pub devcontainer: Option<String>,
    /// A version or range for `node`, `python`, `go`, `java`, `ruby` or `rust`, or a file that names one, such as `.nvmrc`. A missing version is installed.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<Tool, Amount>", extend("examples" = [{"node": ".nvmrc", "python": ">=3.12"}]))]
    pub tools: BTreeMap<Tool, Requirement>,
    /// The `tools` that refer to a file. Each allows any version until its file has been read.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(skip)]
    pub version_files: BTreeMap<Tool, VersionFile>,
    /// Environment variables for the setup, the checks and the coding agent. `${WORKSPACE}` is the top of the tree.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, Either<Amount, Option<bool>>>", extend("examples" = [{"TZ": "UTC"}]))]
    pub env: BTreeMap<String, String>,
    /// The Debian or Ubuntu packages that the project needs. A container installs them; other sessions name those that the host lacks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Texts", extend("examples" = [["libpq-dev"]]))]
    pub packages: Vec<String>,
    /// A list of mirrors and private package registries.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub registries: Vec<Registry>,
    /// A PEM file in the repository with certificate authorities to trust, in addition to the system's.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = &"certs/company.crt")]
    pub ca_file: Option<String>,
    /// What the person should know about the file.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(skip)]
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

    /// The commands of the setup, in order.
    #[must_use]
    pub fn setup_commands(&self) -> &[String] {
        if self.steps.is_empty() { self.setup.as_slice() } else { &self.steps }
    }

    /// The name of a step in messages, if `command` is one. `init` recognises a failed step by it.
    #[must_use]
    pub fn step_name(&self, command: &str) -> Option<String> {
        let at = self.steps.iter().position(|step| step == command)?;
        Some(format!("step {} of the setup", at + 1))
    }

    /// Whether a new tree needs anything installed.
    #[must_use]
    pub fn has_setup(&self) -> bool {
        self.setup.is_some() || !self.tools.is_empty() || !self.servers.is_empty()
    }

    /// Whether it changes the environment variables of a session.
    #[must_use]
    pub fn sets_variables(&self) -> bool {
        !self.tools.is_empty()
            || !self.servers.is_empty()
            || !self.env.is_empty()
            || !self.registries.is_empty()
            || self.ca_file.is_some()
    }

    /// The same access to files and registries, with nothing to install or start.
    #[must_use]
    pub fn without_setup(self) -> Self {
        let Self { carry, secrets, timeout, devcontainer, registries, ca_file, .. } = self;
        Self { carry, secrets, timeout, devcontainer, registries, ca_file, ..Self::default() }
    }

    fn set_steps(&mut self, mut steps: Vec<String>) {
        steps.retain(|step| !step.trim().is_empty());
        let script = Vec::from_iter(steps.iter().map(|step| format!("(\n{step}\n)\n[ $? = 0 ] || exit 1")));
        self.setup = (!steps.is_empty()).then(|| script.join("\n"));
        self.steps = steps;
    }

    fn add_tool(&mut self, name: &str, leaf: &Leaf) -> Result<(), String> {
        let unknown = || format!("tools has no key {name:.60}, only {}", Tool::ALL.map(Tool::key).join(", "));
        let tool = Tool::from_key(name).ok_or_else(unknown)?;
        let text = leaf.text()?.unwrap_or_default();
        let path = text.trim().replace('\\', "/").trim_start_matches("./").to_owned();
        let requirement = if tool.has_version_file(&path) && !path.contains(char::is_control) {
            inside_tree(vec![path.clone()], "tools")?;
            self.version_files.insert(tool, VersionFile { path, problem: None });
            Requirement::any()
        } else {
            text.parse().map_err(|hint| {
                let files = Vec::from_iter(tool.version_files()).join(", ");
                format!("tools.{name} cannot be \"{text:.60}\"; {hint}, or the path of one of these files: {files}")
            })?
        };
        self.tools.insert(tool, requirement);
        Ok(())
    }

    fn add_variable(&mut self, leaf: &Leaf) -> Result<(), String> {
        let name = &leaf.key;
        let value = leaf.text()?.unwrap_or_default();
        if leaf.path.matches('.').count() > 2 || value.contains('\0') {
            return Err("write each variable under env as `NAME: value`".into());
        }
        if !is_settable_variable(name) {
            return Err(format!(
                "env cannot set {name:.60}, because that name is reserved or invalid; set it in the command that needs it"
            ));
        }
        self.env.insert(name.clone(), value);
        Ok(())
    }
}

/// Whether `workspace.env` may have this name.
#[must_use]
pub fn is_settable_variable(name: &str) -> bool {
    let upper = name.to_ascii_uppercase();
    let is_reserved = |known: &str| upper == known || (known.ends_with('_') && upper.starts_with(known));
    name.starts_with(|c: char| !c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        && !RESERVED_VARIABLES.split(' ').any(is_reserved)
}

/// Whether this is valid as the name of a Debian package.
#[must_use]
pub fn is_package_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && !name.ends_with('-')
        && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "+-.".contains(c))
}

fn packages(leaf: &Leaf) -> Result<Vec<String>, String> {
    let checked = |name: &str| {
        is_package_name(name)
            .then(|| name.into())
            .ok_or_else(|| format!("{name:.60} under packages is not a package name such as libpq-dev"))
    };
    leaf.texts()?.join(" ").replace(',', " ").split_whitespace().map(checked).collect()
}

fn parse(bytes: &[u8]) -> Result<Settings, String> {
    let leaves = document::leaves(&file::decode(bytes).map_err(|error| error.to_string())?)?;
    let mut settings = Settings::default();
    let mut services = Value::Null;
    let mut seen = BTreeSet::new();
    document::read_section(&leaves, "workspace", |key, leaf| {
        let command = || leaf.text().map(|text| text.filter(|text| !text.trim().is_empty()));
        match key {
            // Letter case matters in the name of a variable.
            Some(key) if key.starts_with("env.") => settings.add_variable(leaf)?,
            _ if !seen.insert(leaf.path.clone()) => return Err(format!("{:.60} is given twice", leaf.path)),
            None | Some("inputs" | "tools" | "env") if leaf.value.is_null() => {}
            None => return Err("workspace is a section: write `key: value` below it".into()),
            Some(key @ "carry") => settings.carry = inside_tree(leaf.texts()?, key)?,
            Some(key @ "inputs") => settings.inputs = Some(inside_tree(leaf.texts()?, key)?),
            Some(key @ ("tools" | "env")) => {
                return Err(format!("{key} is a section: write `name: value` below it"));
            }
            Some(key) if let Some(name) = key.strip_prefix("tools.") => settings.add_tool(name, leaf)?,
            Some("packages") => settings.packages = packages(leaf)?,
            Some(key) if key.split('.').next() == Some("registries") => {
                settings.registries =
                    document::items(&leaf.typed).into_iter().map(Registry::parse).collect::<Result<_, _>>()?
            }
            Some(key @ "ca_file") => settings.ca_file = inside_tree(Vec::from_iter(leaf.text()?), key)?.pop(),
            Some("setup") if leaf.value.is_array() => settings.set_steps(leaf.texts()?),
            Some("setup") => settings.setup = command()?,
            Some("refresh") => settings.refresh = command()?,
            Some("secrets") => settings.secrets = leaf.texts()?,
            Some("timeout") => settings.timeout = leaf.duration()?,
            Some("devcontainer") => settings.devcontainer = leaf.text()?,
            Some("services") => services = leaf.typed.clone(),
            Some(key) if let Some(below) = key.strip_prefix("services.") => {
                let (name, server_key) =
                    below.split_once('.').map_or((below, None), |(name, key)| (name, Some(key)));
                match Engine::from_key(name) {
                    Some(engine) => {
                        settings.servers.entry(engine).or_default().take(engine, server_key, leaf)?
                    }
                    None => crate::tree::set(&mut services, below, leaf.typed.clone()),
                }
            }
            Some(key) => {
                return Err(format!("workspace has no key {key:.60}, only {}", keys_of::<Settings>()));
            }
        }
        Ok(())
    })?;
    settings.services = (!services.is_null()).then(|| Services::parse(&services)).transpose()?;
    settings.secrets.extend(settings.registries.iter().filter_map(|registry| registry.secret.clone()));
    Ok(settings)
}
