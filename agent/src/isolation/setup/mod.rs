//! Runs a tree's setup, and keeps what it has made as an *environment* for later sandboxes (rule X7 in docs/internals/protocol.md).
//!
//! An environment is built in a sandbox of its own, from a copy of the session's tree, so a failure leaves that tree as it was. A
//! session gets the large directories, or *layers*, from a spare copy or as overlays, and copies the rest. All work on files that a
//! setup or a session has written is done inside.

pub mod builder;
mod building;
pub(crate) mod cache;
pub(crate) mod command;
pub mod delivery;
mod download_error;
pub(crate) mod downloads;
mod fitness;
mod git_settings;
pub(crate) mod installations;
pub(crate) mod packages;
mod provide;
pub(crate) mod reads;
pub(crate) mod registries;
pub(crate) mod servers;
mod spare;
pub(crate) mod tools;
pub(crate) mod variables;

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use rustix::process::{Signal, pidfd_send_signal};
use serde::{Deserialize, Serialize};
use stratavore_adapter::shell::quote;
use stratavore_checkpoint::{Secrets, Services, Settings};

pub(crate) use self::provide::forget_environment;
pub(super) use self::provide::{Layer, Provided};
use crate::shim::fence::descendants::descendants;

const DEFAULT_TIMEOUT: Duration = Duration::from_hours(1);
/// Where a session finds its environment, and a build the session's `/workspace`.
const ENVIRONMENT: &str = "/run/environment";
const SOURCE: &str = "/run/source";
/// In a run's directory, while the run builds an environment. It has the directory of that.
pub(crate) const BUILD_DIR_FILE: &str = "building.json";
/// In a run's directory, while the run waits for another's build.
pub(crate) const AWAITING_BUILD_FILE: &str = "awaiting-build";
/// A task that has waited this long for a build no longer counts as busy.
pub(crate) const LONG_BUILD: Duration = Duration::from_secs(30);
/// These concern the terminal, the model or the proxies. No build gets them.
const UNRELATED_VARIABLES: [&str; 10] = [
    "TERM",
    "COLORTERM",
    "GIT_TOKEN",
    "GIT_USERNAME",
    "ANTHROPIC_",
    "CLAUDE_",
    "OPENAI_",
    "CODEX_",
    "GOOGLE_GEMINI_",
    "STRATAVORE_",
];

/// The part of a run's plan that says how its tree is set up.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Recipe {
    pub(crate) settings: Settings,
    /// No program has worked in the tree yet.
    pub(crate) is_due: bool,
    /// See [`stratavore_checkpoint::inputs_hash`].
    pub(crate) inputs: String,
    /// The only one whom an environment from this tree may serve. Empty if the tree is the project's base branch, just fetched.
    pub(crate) person: String,
    /// The names of the launch's variables that are no secrets.
    pub(crate) variables: Vec<String>,
    /// Only the task of a coding agent retries its setup.
    #[serde(default)]
    pub(crate) retry: stratavore_adapter::retry::RetryPolicy,
    /// It belongs to a setup task, whose environments are built from files in which no model has worked.
    pub(crate) is_proof: bool,
    pub(crate) outdated_build: OutdatedBuild,
    /// For the session of a setup task whose draft cannot be installed, the settings of that draft.
    pub(crate) repaired: Option<Box<Settings>>,
    /// Set if it only installs one tool or server.
    pub(crate) installation: Option<installations::Installation>,
}

/// What to do with an environment whose `workspace.inputs` are unchanged, although its setup has read files that differ.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum OutdatedBuild {
    /// Before checks in a fresh sandbox, the setup then runs again on top of it.
    #[default]
    Use,
    Replace,
}

impl Recipe {
    pub(crate) fn timeout(&self) -> Duration {
        self.settings.timeout.unwrap_or(DEFAULT_TIMEOUT)
    }

    /// Whether the session may need the host's installers of languages and servers.
    pub(crate) fn may_install(&self) -> bool {
        !self.settings.tools.is_empty() || !self.settings.servers.is_empty() || self.is_proof
    }

    /// The shell command that makes the services' images part of an environment. A failure is left to their start, which names it.
    fn pull_command(&self) -> Option<String> {
        Some(
            compose_command(
                self.settings.services.as_ref()?,
                "pull --quiet --include-deps --ignore-buildable",
            ) + " || true",
        )
    }

    /// Whether a build gets this variable of the launch. Its value is then part of the environment's key.
    fn passes(&self, name: &str) -> bool {
        let is_unrelated = |known: &&str| name == *known || (known.ends_with('_') && name.starts_with(known));
        !UNRELATED_VARIABLES.iter().any(is_unrelated)
            && self.variables.iter().chain(&self.settings.secrets).any(|given| given == name)
    }
}

/// What a session's entry point does inside a sandbox, before it starts the program.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Steps {
    /// The other services of a devcontainer, which its commands need.
    pub(crate) sidecars: Option<Services>,
    /// Where in the tree a devcontainer's programs start.
    pub(crate) subdirectory: Option<String>,
    pub(crate) commands: Vec<String>,
    /// The sandbox has a Docker engine.
    pub(crate) has_docker: bool,
    /// Tell the model this about its sandbox.
    pub(crate) description: Option<String>,
}

/// What a build has left outside of `/workspace`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Usage {
    pub(crate) files: u64,
    pub(crate) bytes: u64,
    /// A file that holds a secret, or that cannot be searched for one.
    pub(crate) secret_in: Option<String>,
}

impl Usage {
    /// Of the entries below `top` for which `counts` is true. With `None`, a directory is not entered either.
    pub(super) fn of(
        top: &Path,
        secrets: &[String],
        counts: impl Fn(&Path, &fs::Metadata) -> Option<bool>,
    ) -> Self {
        let secrets = Secrets::of(secrets);
        let mut usage = Self::default();
        delivery::walk(top, &mut |path, found| {
            let is_counted = counts(path, found);
            if is_counted == Some(true) {
                usage.files += 1;
                usage.bytes += found.blocks() * 512;
                if usage.secret_in.is_none() && found.is_file() && secrets.are_in(path).unwrap_or(true) {
                    usage.secret_in = Some(path.display().to_string());
                }
            }
            is_counted.is_some()
        });
        usage
    }
}

/// The shell command with which Compose does `action` to the services, at the top of the tree.
pub(crate) fn compose_command(services: &Services, action: &str) -> String {
    let files = String::from_iter(services.files.iter().map(|file| format!(" -f {}", quote(file))));
    let names = String::from_iter(services.only.iter().map(|name| format!(" {}", quote(name))));
    format!("docker compose{files} {action}{names}")
}

/// As `/proc` has it, which can belong to an outer namespace.
fn own_pid() -> Option<i32> {
    fs::read_link("/proc/self").ok()?.to_str()?.parse().ok()
}

/// A process group would be simpler, but its commands could not ask for a password at the terminal.
pub(crate) fn kill_descendants(root: i32) {
    // Stopped first, so that none starts another or leaves an orphan.
    for signal in [Signal::STOP, Signal::STOP, Signal::KILL] {
        let others = descendants(root).into_iter().filter(|pid| Some(*pid) != own_pid());
        for process in others.filter_map(|pid| File::open(format!("/proc/{pid}")).ok()) {
            pidfd_send_signal(process, signal).ok();
        }
    }
}

/// The first few names, for a message.
pub(crate) fn some_of(names: &[String]) -> String {
    const NAMED_MAX: usize = 5;
    match names.split_at_checked(NAMED_MAX) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use stratavore_adapter::providers::{DEFAULT_API_VARIABLE, model_variable};
    use stratavore_proto::model_api::ModelApi;

    use super::Recipe;

    #[test]
    fn a_model_provider_does_not_change_the_environment() {
        for api in ModelApi::ALL {
            let variables = vec![
                api.binding_variable(),
                api.url_variable().into(),
                model_variable(api.name()),
                DEFAULT_API_VARIABLE.into(),
                "TZ".into(),
            ];
            let recipe = Recipe { variables, ..Recipe::default() };
            assert_eq!(Vec::from_iter(recipe.variables.iter().filter(|name| recipe.passes(name))), ["TZ"]);
        }
    }
}
