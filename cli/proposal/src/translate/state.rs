//! Tracks the directory and the variables of a job's shell, so that each statement can run on its own.

use crate::ci::{Job, Step, unresolved};
use crate::pattern::{is_command, is_in, mentions};
use crate::script::WORKSPACE;
use crate::services::Service;
use crate::shell::{self, Statement};
use crate::tree::resolve_path;
use crate::{Reason, Script, Variables};

const SCRIPT_BYTES_MAX: usize = 4000;
const VARIABLES_MAX: usize = 100;
/// Words in the names of secrets that only serve reports, caches or rate limits.
const OPTIONAL_SECRETS: &str =
    "github gh codecov coveralls codacy reporter turbo nx sonar sentry record develocity cache";
/// Variables that only make sense on CI's machine.
const CI_ONLY: &str = "*COLOR *COLORS CLICOLOR_FORCE UV_SYSTEM_PYTHON UV_PYTHON UV_PYTHON_* *CACHE_DIR \
    UV_MANAGED_PYTHON UV_NO_MANAGED_PYTHON \
    *CACHE_FOLDER npm_config_cache CARGO_HOME CARGO_INCREMENTAL GOPATH GOMODCACHE PLAYWRIGHT_BROWSERS_PATH \
    GOCACHE GRADLE_USER_HOME HOME RUSTC_WRAPPER SCCACHE_* DOCKER_* GIT_DEPTH GIT_*STRATEGY FF_* TURBO_T* \
    ACTIONS_* DEBIAN_FRONTEND PNPM_HOME JAVA_VERSION SPLIT SPLIT_INDEX* COVERALLS_* REGISTRY IMAGE_NAME \
    NODE_VERSION PYTHON_VERSION GO_VERSION PNPM_VERSION POETRY_VERSION UV_VERSION FORCE_JAVASCRIPT_*";

#[derive(Debug, Clone, Default)]
struct Environment {
    variables: Variables,
    /// Statements whose effect cannot be worked out here, so that later commands repeat them.
    preamble: Vec<String>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    /// What lasts from one step to the next.
    job: Environment,
    step: Environment,
    /// The current directory is the last.
    dirs: Vec<Result<String, Reason>>,
    checkout: Option<String>,
    step_has_secret: bool,
    stops_on_pipe_failure: bool,
}

fn is_needed_secret(name: &str, value: &str) -> bool {
    unresolved(value) == Some(Reason::Secret) && !mentions(name, OPTIONAL_SECRETS)
}

impl Environment {
    fn assign(&mut self, name: &str, value: &str, dir: &str) {
        let value = shell::expand(&value.replace("$(pwd)", "$PWD"), |name| match name {
            "PWD" => Some(format!("{WORKSPACE}/{dir}").trim_end_matches('/').into()),
            _ => self.variables.get(name).cloned(),
        });
        let missing = shell::references(&value).find(|name| is_in(name, "GITHUB_* CI_* RUNNER_*"));
        if let Some(missing) = missing {
            self.variables.insert(name.into(), ["${{ $", missing, " }}"].concat());
        } else if unresolved(&value).is_some() || !value.replace(WORKSPACE, "").contains(['$', '`']) {
            self.variables.insert(name.into(), value);
        } else if !is_in(name, CI_ONLY) {
            self.variables.remove(name);
            self.preamble.push(format!("export {name}=\"{value}\""));
        }
    }
}

impl State {
    pub(super) fn new(job: &Job) -> Self {
        let mut state = Self {
            checkout: job.checkout.as_ref().and_then(|path| resolve_path("", path)),
            ..Self::default()
        };
        state.job.variables = job.variables.clone();
        state.job.variables.entry("CI".into()).or_insert_with(|| "true".into());
        state
    }

    pub(super) fn start(&mut self, step: &Step) {
        self.step = self.job.clone();
        self.step.variables.extend(step.variables.clone());
        self.step_has_secret = step.variables.iter().any(|(name, value)| is_needed_secret(name, value));
        self.stops_on_pipe_failure = false;
        self.dirs.clear();
        self.change_dir(&step.dir);
    }

    pub(super) fn dir(&self) -> Result<String, Reason> {
        self.dirs.last().cloned().unwrap_or_else(|| Ok(String::new()))
    }

    pub(super) const fn step_has_secret(&self) -> bool {
        self.step_has_secret
    }

    pub(super) fn has_variable(&self, name: &str) -> bool {
        self.step.variables.contains_key(name)
    }

    pub(super) fn expand(&self, text: &str) -> String {
        shell::expand(text, |name| self.step.variables.get(name).cloned())
    }

    fn change_dir(&mut self, path: &str) {
        let path = self.expand(path);
        let base = if path.starts_with(WORKSPACE) { Ok(String::new()) } else { self.dir() };
        let dir = base.and_then(|base| {
            resolve_path(&base, &path).ok_or_else(|| unresolved(&path).unwrap_or(Reason::OutsideTree))
        });
        self.dirs.push(dir.map(|dir| {
            match self.checkout.as_ref().filter(|top| crate::tree::is_within(&dir, top)) {
                Some(top) => dir[top.len()..].trim_start_matches('/').into(),
                None => dir,
            }
        }));
    }

    /// Returns whether the statement only changes the state of the shell.
    pub(super) fn apply(&mut self, statement: &Statement) -> bool {
        let text = statement.text.trim_end_matches(" || exit 1").trim_end_matches(" || exit");
        if text.lines().next().is_some_and(|line| is_in(&line.replace(' ', ""), "*(){* function*{")) {
            self.step.preamble.push(text.into());
            return true;
        }
        let dir = self.dir().unwrap_or_default();
        if shell::references(text).any(|name| is_in(name, "GITHUB_ENV GITHUB_PATH")) {
            self.write_job_file(statement, &dir);
            return true;
        }
        let Some(words) = shell::simple_words(text) else { return false };
        match words[..] {
            ["cd", "-"] | ["popd", ..] => drop(self.dirs.pop()),
            ["cd" | "pushd", path, ..] => self.change_dir(&shell::unquote(path)),
            ["set", "-a" | "+a"] => self.step.preamble.push(text.into()),
            ["set", ..] => self.stops_on_pipe_failure |= text.contains("pipefail"),
            ["unset", ..] => self.step.variables.retain(|name, _| !words.contains(&name.as_str())),
            ["." | "source", path] => {
                // `$VENV` is set by the action that installs Poetry.
                let path = self
                    .expand(&shell::unquote(path))
                    .replace("$VENV", "$(poetry env info --path)/bin/activate");
                let inside = resolve_path(&dir, &path).map(|path| format!("{WORKSPACE}/{path}"));
                let path = inside.or_else(|| path.ends_with("/activate").then(|| path.replace('~', "$HOME")));
                self.step.preamble.extend(path.map(|path| format!(". \"{path}\"")));
            }
            _ if words.iter().all(|word| *word == "export" || shell::assignment(word).is_some()) => {
                for (name, value) in words.iter().filter_map(|word| shell::assignment(word)) {
                    if value.starts_with('\'') {
                        self.step.variables.insert(name.into(), shell::unquote(value));
                    } else if value.starts_with('(') {
                        self.step.preamble.push(format!("{name}={value}"));
                    } else {
                        let value = if value.contains("$(") {
                            value.trim_matches('"').into()
                        } else {
                            shell::unquote(value)
                        };
                        self.step.assign(name, &value, &dir);
                    }
                }
            }
            ["export" | "eval" | "umask", ..] => self.step.preamble.push(text.into()),
            _ => return false,
        }
        true
    }

    /// Applies what a statement appends to `$GITHUB_ENV` or `$GITHUB_PATH`.
    fn write_job_file(&mut self, statement: &Statement, dir: &str) {
        let is_conditional = is_in(&statement.text, "if* case* [*");
        for words in &statement.commands {
            let Some(line) = words.get(1).map(|line| self.expand(line)) else { continue };
            if is_command(words, "cat")
                && let Some(path) = resolve_path(dir, &line).filter(|_| !line.starts_with(['<', '>']))
            {
                self.job.preamble.push(format!("set -a && . \"{WORKSPACE}/{path}\" && set +a"));
            } else if !is_command(words, "echo") {
                continue;
            } else if let Some((name, value)) = shell::assignment(&line) {
                let unknown = ["${{ $", name, " }}"].concat();
                if is_conditional {
                    self.job.assign(name, &unknown, dir);
                } else if !self.keep_definitions(value) || value.replace(['{', '}'], "") != format!("${name}")
                {
                    self.job.assign(name, value, dir);
                } else {
                    self.job.variables.remove(name);
                }
            } else if statement.text.contains("GITHUB_PATH")
                && !is_in(&line, "*/.local/bin */.poetry/bin */.cargo/bin")
            {
                self.keep_definitions(&line);
                let path = resolve_path(dir, &line).map_or(line, |path| format!("{WORKSPACE}/{path}"));
                self.job.assign("PATH", &format!("{path}:$PATH"), dir);
            }
        }
    }

    /// Makes later steps repeat the statements of this step that set the variables in `value`. Returns whether there are any.
    fn keep_definitions(&mut self, value: &str) -> bool {
        let mut needed =
            Vec::from_iter(shell::references(value).filter(|name| !is_in(name, "PATH HOME PWD")));
        let mut kept = Vec::new();
        for line in self.step.preamble.iter().rev() {
            let defines = match line.strip_prefix("export ").and_then(shell::assignment) {
                Some((name, _)) => needed.extract_if(.., |other| *other == name).count() > 0,
                // A sourced file may set any variable.
                None => line.starts_with(". ") && !needed.is_empty(),
            };
            if defines {
                needed.extend(shell::references(line).filter(|name| !is_in(name, "PATH HOME PWD")));
                kept.push(line.clone());
            }
        }
        let has_any = !kept.is_empty();
        kept.retain(|line| !self.job.preamble.contains(line));
        self.job.preamble.extend(kept.into_iter().rev());
        has_any
    }

    /// The variables that a command has in CI, and cannot have here.
    pub(super) fn lost_variables(&self) -> impl Iterator<Item = (&String, Reason)> {
        let lost = self
            .step
            .variables
            .iter()
            .filter(|(name, _)| !mentions(name, OPTIONAL_SECRETS) && !is_in(name, CI_ONLY));
        lost.filter_map(|(name, value)| Some((name, unresolved(value)?)))
    }

    pub(super) fn script(&self, text: &str, services: &[Service]) -> Result<Script, Reason> {
        let mut lines = vec![text];
        for line in self.step.preamble.iter().rev() {
            let name = line.strip_prefix("export ").and_then(shell::assignment).map(|(name, _)| name);
            // Most computed values are cache keys and version numbers.
            let is_unused = name.is_some_and(|name| {
                line.contains("$(")
                    && !mentions(name, "secret url")
                    && name != "PATH"
                    && !lines.iter().any(|line| line.contains(name))
            });
            if !is_unused {
                lines.insert(0, line);
            }
        }
        let is_compound =
            lines.iter().any(|line| shell::simple_words(line).is_none() && line.contains(['\n', ';']));
        let mut run = if is_compound { format!("set -e\n{}", lines.join("\n")) } else { lines.join(" && ") };
        unresolved(&self.expand(&run)).map_or(Ok(()), Err)?;
        for name in shell::references(&run)
            .filter(|name| !self.has_variable(name) && !run.contains(&format!("{name}=")))
        {
            if mentions(name, "token secret password key") && name == name.to_uppercase() {
                return Err(Reason::Secret);
            } else if is_in(name, "GITHUB_* CI_* RUNNER_*") {
                return Err(Reason::Expression(format!("${name}")));
            }
        }
        let mut variables = self.step.variables.clone();
        variables.retain(|name, value| {
            unresolved(value).is_none()
                && (!is_in(name, CI_ONLY) || shell::references(&run).any(|used| used == name))
        });
        for service in services {
            run = service.localize(&run);
            variables.iter_mut().for_each(|(name, value)| *value = service.localize_variable(name, value));
        }
        if run.len() > SCRIPT_BYTES_MAX
            || variables.len() > VARIABLES_MAX
            || variables.values().map(String::len).sum::<usize>() > SCRIPT_BYTES_MAX
        {
            return Err(Reason::TooLarge);
        }
        if text.contains(" | ") && (self.stops_on_pipe_failure || mentions(text, "test pytest")) {
            run = format!("bash -o pipefail -c {}", shell::quote_lines(&run));
        } else if shell::needs_bash(&run) {
            run = format!("bash -c {}", shell::quote_lines(&run));
        }
        Ok(Script { dir: self.dir()?, run, variables })
    }
}
