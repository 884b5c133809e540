//! The `checks` section.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::document::{self, inside_tree, items, normalize, texts};
use super::schema::{Commands, Texts, keys_of};
use crate::file;
use crate::yaml::Leaf;

const COMMANDS_MAX: usize = 16;
const ROUNDS_MAX: u32 = 20;
const PATTERNS_MAX: usize = 100;

/// The commands that decide whether a task has succeeded.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(deny_unknown_fields)]
pub struct CheckSettings {
    /// Each runs at the top of the tree. See [`Self::checks`].
    #[schemars(with = "Commands", extend("examples" = [["npm test"]]))]
    #[schemars(
        description = "Up to 16 checks, which run in order. Each is a shell command, or a map with `run`."
    )]
    pub commands: Vec<String>,
    /// How many times the coding agent may try to fix failed checks.
    #[schemars(range(max = ROUNDS_MAX), example = 3)]
    pub rounds: Option<u32>,
    /// How long each command may take.
    #[schemars(with = "String", example = &"20m")]
    pub timeout: Option<Duration>,
    /// Files and folders that the checks rely on, beside those that are recognised as tests.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Texts", extend("examples" = [["scripts/check.sh"]]))]
    pub protect: Vec<String>,
    /// Globs for more test files. A glob that begins with `!` excludes files.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Texts", extend("examples" = [["qa/**/*.py"]]))]
    pub tests: Vec<String>,
    /// The names of tests that may fail.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    #[schemars(with = "Texts", extend("examples" = [["tests/test_mail.py::test_send"]]))]
    pub known_failures: BTreeSet<String>,
    /// The directories of packages that no check covers. A task's result names the files that it changed in them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Texts", extend("examples" = [["mobile"]]))]
    pub unchecked: Vec<String>,
    /// The gates of CI, such as test suites and lints, that no check runs. Every result warns of each until it is waived.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_run: Vec<UnrunSuite>,
    /// The gates under `not_run` that you accept to go without. Results then only mention them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    #[schemars(with = "Texts", extend("examples" = [["ci.yml, job e2e"]]))]
    pub waived: BTreeSet<String>,
    /// Whether checks get the session's `PORT`. With `false`, they see the application's default port, as in CI.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "bool", example = false)]
    pub port: Option<bool>,
    /// The checks that are more than a command, each with its place in `commands`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(skip)]
    pub details: Vec<(usize, Check)>,
}

/// A gate of CI that no check runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct UnrunSuite {
    /// Its name.
    #[schemars(example = &"ci.yml, job e2e")]
    pub suite: String,
    /// Why it does not run.
    #[schemars(example = &"needs Docker")]
    pub reason: Option<String>,
}

impl UnrunSuite {
    fn parse(item: &Value) -> Result<Self, String> {
        let invalid = || "write each entry under not_run as `- {suite: NAME, reason: TEXT}`".to_owned();
        let mut suite = item.as_str().map(super::one_line);
        let mut reason = None;
        for (key, value) in item.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null()) {
            let text = Some(super::one_line(value.as_str().ok_or_else(invalid)?));
            match normalize(key).as_str() {
                "suite" => suite = text,
                "reason" => reason = text,
                _ => return Err(invalid()),
            }
        }
        Ok(Self { suite: suite.filter(|name| !name.is_empty()).ok_or_else(invalid)?, reason })
    }
}

impl std::fmt::Display for UnrunSuite {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.reason {
            Some(reason) => write!(f, "`{}` ({reason})", self.suite),
            None => write!(f, "`{}`", self.suite),
        }
    }
}

/// One check.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(deny_unknown_fields, extend("required" = ["run"]))]
pub struct Check {
    /// The shell command.
    #[schemars(example = &"npm test")]
    pub run: String,
    /// The name to show instead of the command.
    #[schemars(example = &"web tests")]
    pub name: Option<String>,
    /// Where it runs, relative to the top of the tree.
    #[schemars(example = &"web")]
    pub dir: Option<String>,
    /// Patterns for all files that its result depends on, relative to the top. Without any, it always runs.
    #[schemars(with = "Texts", extend("examples" = [["web", "shared"]]))]
    pub paths: Vec<String>,
    /// Patterns for the JUnit XML files that it writes, relative to `dir`.
    #[schemars(with = "Texts", example = &"reports/*.xml")]
    pub junit: Vec<String>,
}

impl Check {
    #[must_use]
    pub fn plain(command: &str) -> Self {
        Self { run: command.into(), ..Self::default() }
    }

    /// The equivalent command at the top of the tree.
    #[must_use]
    pub fn command(&self) -> String {
        match &self.dir {
            None => self.run.clone(),
            // This text identifies the check in stored results and between programs, so it must not change. `shlex` would quote differently.
            Some(dir) if dir.chars().all(|c| c.is_alphanumeric() || "/._-@".contains(c)) => {
                format!("cd {dir} && {}", self.run)
            }
            Some(dir) => format!("cd '{}' && {}", dir.replace('\'', r"'\''"), self.run),
        }
    }

    fn parse(keys: &serde_json::Map<String, Value>) -> Result<Self, String> {
        let mut check = Self::default();
        for (key, value) in keys.iter().filter(|(_, value)| !value.is_null()) {
            let text =
                || value.as_str().map(str::trim).ok_or_else(|| format!("{key} of a check takes one text"));
            let paths =
                |all: Vec<String>| inside_tree(all.iter().map(|path| clean_path(path)).collect(), key);
            match normalize(key).as_str() {
                "run" | "command" => check.run = command(value)?,
                "name" => check.name = Some(super::one_line(text()?)).filter(|name| !name.is_empty()),
                "dir" | "directory" => {
                    check.dir = paths(vec![text()?.into()])?.pop().filter(|dir| dir != ".")
                }
                "paths" => check.paths = paths(patterns(value, key)?)?,
                "junit" => check.junit = paths(patterns(value, key)?)?,
                _ => {
                    return Err(format!(
                        "a check has no key {key:.60}, only {}; if that is a command, put it in quotes",
                        keys_of::<Self>()
                    ));
                }
            }
        }
        if let Some(path) = check.paths.iter().find(|path| path.starts_with('!')) {
            return Err(format!("paths cannot exclude files, as {path:.60} does"));
        }
        if check.run.is_empty() {
            Err("a check lacks `run: COMMAND`; put a command that has a colon in quotes".into())
        } else {
            Ok(check)
        }
    }
}

fn clean_path(path: &str) -> String {
    path.replace('\\', "/").trim_end_matches('/').trim_start_matches("./").into()
}

/// Says for each check whether it has to run. All do if nothing has changed, or if no check's `paths` have some changed file.
#[must_use]
pub fn checks_to_run(checks: &[Check], changed: &BTreeSet<String>) -> Vec<bool> {
    let options = glob::MatchOptions { require_literal_separator: true, ..glob::MatchOptions::new() };
    let compile = |path: &String| glob::Pattern::new(if path == "." { "**" } else { path });
    let globs =
        Vec::from_iter(checks.iter().map(|check| Vec::from_iter(check.paths.iter().flat_map(compile))));
    let claims = |globs: &[glob::Pattern], file: &String| {
        Path::new(file).ancestors().any(|part| globs.iter().any(|glob| glob.matches_path_with(part, options)))
    };
    let runs_all =
        changed.is_empty() || changed.iter().any(|file| !globs.iter().any(|globs| claims(globs, file)));
    globs
        .iter()
        .map(|globs| runs_all || globs.is_empty() || changed.iter().any(|file| claims(globs, file)))
        .collect()
}

impl CheckSettings {
    pub fn checks(&self) -> impl Iterator<Item = Check> {
        self.commands.iter().enumerate().map(|(at, command)| {
            let details = self.details.iter().find(|(place, _)| *place == at);
            details.map_or_else(|| Check::plain(command), |(_, check)| check.clone())
        })
    }

    /// The suites that do not run, and that nobody has waived.
    pub fn open_suites(&self) -> impl Iterator<Item = &UnrunSuite> {
        self.not_run.iter().filter(|entry| !self.is_waived(entry))
    }

    pub fn waived_suites(&self) -> impl Iterator<Item = &UnrunSuite> {
        self.not_run.iter().filter(|entry| self.is_waived(entry))
    }

    fn is_waived(&self, entry: &UnrunSuite) -> bool {
        self.waived.iter().any(|name| name.eq_ignore_ascii_case(&entry.suite))
    }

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
            Some("known_failures") => {
                self.known_failures.extend(leaf.texts()?.iter().map(|name| name.trim().to_owned()))
            }
            Some(key @ "unchecked") => {
                self.unchecked =
                    inside_tree(leaf.texts()?.iter().map(|dir| clean_path(dir.trim())).collect(), key)?
            }
            Some("not_run") => match &items(&leaf.typed)[..] {
                all if all.len() > PATTERNS_MAX => {
                    return Err(format!("not_run has more than {PATTERNS_MAX} entries"));
                }
                all => {
                    self.not_run = all.iter().map(|item| UnrunSuite::parse(item)).collect::<Result<_, _>>()?
                }
            },
            Some("waived") => self.waived.extend(leaf.texts()?.iter().map(|name| super::one_line(name))),
            Some("timeout") => self.timeout = leaf.duration()?,
            Some("port") => {
                self.port = match leaf.text()?.map(|text| text.trim().to_lowercase()).as_deref() {
                    None | Some("") => None,
                    Some("true" | "yes" | "on") => Some(true),
                    Some("false" | "no" | "off") => Some(false),
                    Some(text) => {
                        return Err(format!(
                            "checks.port is {text:.60}, not true or false; to choose a port, set PORT in the command"
                        ));
                    }
                }
            }
            Some(key) => return Err(format!("checks has no key {key:.60}, only {}", keys_of::<Self>())),
        }
        Ok(())
    }

    fn add(&mut self, item: &Value) -> Result<(), String> {
        if self.commands.len() == COMMANDS_MAX {
            return Err(format!("checks has more than {COMMANDS_MAX} commands"));
        }
        let details = item
            .as_object()
            .map(Check::parse)
            .transpose()
            .map_err(|why| format!("in item {} of this list, {why}", self.commands.len() + 1))?;
        let command = details.as_ref().map_or_else(|| command(item), |check| Ok(check.command()))?;
        self.details.extend(details.map(|check| (self.commands.len(), check)));
        self.commands.push(command);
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
