//! Turns the scripts of a proposal into the commands of the file.

use std::collections::BTreeSet;

use stratavore_settings::project::{self, Tool, is_settable_variable};

use crate::pattern::is_in;
use crate::stacks::PIP_FOR_USER;
use crate::{Check, Proposal, Step, Variables};

/// They would change what the setup installs, or make the coding agent's own commands fail.
const NEVER_SHARED: &str = "NODE_ENV NODE_OPTIONS PYTHONWARNINGS";

/// One script that stops at the first failure. No command changes the directory or the variables of the next.
pub(crate) fn one_script(commands: &[String]) -> Option<String> {
    let isolate = |command: &String| match command {
        _ if command.contains('\n') => format!("(\n{command}\n)"),
        _ if command.contains(" && ") => format!("({command})"),
        _ => command.clone(),
    };
    match commands {
        [] | [_] => commands.first().cloned(),
        _ => Some(format!("set -e\n{}", Vec::from_iter(commands.iter().map(isolate)).join("\n"))),
    }
}

impl Check {
    /// As it stands in a file that sets the `shared` variables.
    pub(crate) fn written(&self, shared: &Variables) -> project::Check {
        let script = &self.script;
        let is_plain_dir = !script.dir.starts_with('-') && crate::shell::quote(&script.dir) == script.dir;
        project::Check {
            run: if is_plain_dir { script.in_dir(shared) } else { script.at_top(shared) },
            dir: is_plain_dir.then(|| script.dir.clone()),
            paths: self.paths.clone(),
            ..project::Check::default()
        }
    }
}

impl Proposal {
    /// The content of `workspace.env`: the variables that all tests of a language agree on.
    pub(crate) fn shared_variables(&self) -> Variables {
        let purpose = self.checks.iter().map(|check| check.purpose).min();
        let main = Vec::from_iter(self.checks.iter().filter(|check| Some(check.purpose) == purpose));
        let languages =
            |check: &Check| BTreeSet::from_iter(check.covers.iter().map(|package| package.language));
        let mut shared = Variables::new();
        for check in &main {
            let peers = Vec::from_iter(main.iter().filter(|other| {
                other.covers == check.covers || !languages(other).is_disjoint(&languages(check))
            }));
            for (name, value) in &check.script.variables {
                let is_agreed = peers.iter().all(|other| other.script.variables.get(name) == Some(value));
                if is_agreed
                    && is_settable_variable(name)
                    && !is_in(name, NEVER_SHARED)
                    && !value.contains(crate::render::is_unprintable)
                {
                    shared.entry(name.clone()).or_insert_with(|| value.clone());
                }
            }
        }
        if self.checks.iter().any(|check| check.script.variables.contains_key("CI")) {
            shared.entry("CI".into()).or_insert_with(|| "true".into());
        }
        shared
    }

    pub(crate) fn needs_virtualenv(&self) -> bool {
        let origins = self.setup.iter().flat_map(|step| &step.needed_by);
        origins.chain(self.checks.iter().map(|check| &check.origin)).any(|origin| origin.needs_virtualenv)
    }

    pub(crate) fn step_commands(&self, steps: &[Step]) -> Vec<String> {
        self.step_commands_with(steps, &self.shared_variables())
    }

    /// For a file that sets the `shared` variables.
    pub(crate) fn step_commands_with(&self, steps: &[Step], shared: &Variables) -> Vec<String> {
        let commands = steps.iter().map(|step| step.script.at_top(shared));
        let has_virtualenv = self.needs_virtualenv() || self.tools.contains_key(&Tool::Python);
        // In a virtualenv, pip refuses `--user`.
        commands
            .map(|run| if has_virtualenv { run.replace(PIP_FOR_USER, "pip install") } else { run })
            .collect()
    }

    /// The steps of `workspace.setup`.
    #[must_use]
    pub fn setup_commands(&self) -> Vec<String> {
        self.step_commands(&self.setup)
    }

    pub(crate) fn written_checks(&self) -> Vec<project::Check> {
        let shared = self.shared_variables();
        self.checks.iter().map(|check| check.written(&shared)).collect()
    }

    /// The command of each check, as a host reads it from the file.
    #[must_use]
    pub fn check_commands(&self) -> Vec<String> {
        self.written_checks().iter().map(project::Check::command).collect()
    }
}
