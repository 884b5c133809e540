//! Decides what a task's own edit of `.stratavore.yaml` changes for its checks, and what the *proof* of that edit shows (rule G8).
//!
//! The checks that the task began with judge its work. The proof runs the edited file as the next task would get it. It can fail a
//! task, and never makes one pass.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use stratavore_journal::assessment::{Conclusion, Evidence};
use stratavore_settings::project::{CheckSettings, NAME, PreviewSettings, ProjectFile, Registry, Settings};
use stratavore_test_report::Policy;

use super::check_runs;
use super::evidence::{Trial, code, end_of_output};
use super::verdict::Finding;

const ADVICE: &str = "You have changed .stratavore.yaml, so it was tried as the next task will get it. Repair the file, or undo your \
    edit. An edit grants no secret, no network destination and no Docker; if it needs one, say so in your answer.";

/// The `workspace` section with which a run has begun.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FirstWorkspace {
    pub settings: Settings,
    pub origin: Origin,
    /// The names of the launch's variables and secrets, which take precedence over the file's.
    pub overridden: Vec<String>,
}

/// Where a run takes its settings from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    #[default]
    OwnTree,
    /// As for a guarded session (rule G5), and for pull requests that are checked together.
    BaseBranch,
}

/// The sections of a valid file.
#[derive(Debug, Clone)]
pub struct Sections {
    pub workspace: Settings,
    pub checks: CheckSettings,
    /// A launch only warns of a mistake in it.
    pub preview: Result<Option<PreviewSettings>, String>,
}

/// What the fresh sandboxes of a task have.
#[derive(Debug, Clone, Copy, Default)]
pub struct Means {
    pub is_container: bool,
    pub has_docker: bool,
}

impl Sections {
    /// The error says what a launch or a host would refuse.
    pub fn parse(content: &[u8]) -> Result<Self, String> {
        ProjectFile::from_bytes(content)?;
        Ok(Self {
            workspace: Settings::parse(content).map_err(|error| error.why)?,
            checks: CheckSettings::parse(content)?,
            preview: PreviewSettings::parse(content).map_err(|error| error.to_string()),
        })
    }
}

impl FirstWorkspace {
    /// All of `edited` that grants nothing. Destinations and Docker belong to the sandbox, which no file changes.
    #[must_use]
    pub fn for_proof(&self, edited: Settings) -> Settings {
        let first = &self.settings;
        // Every key is named, so that a new one needs a decision.
        let Settings {
            setup,
            steps,
            inputs,
            refresh,
            timeout,
            services,
            servers,
            tools,
            version_files,
            env,
            packages,
            ca_file,
            mut registries,
            mut secrets,
            carry: _,
            devcontainer: _,
            warnings: _,
        } = edited;
        secrets.retain(|name| first.secrets.contains(name));
        for registry in registries.iter_mut().filter(|registry| !self.has_login(registry)) {
            registry.secret = None;
        }
        Settings {
            setup,
            steps,
            inputs,
            refresh,
            timeout,
            services,
            servers,
            tools,
            version_files,
            env,
            packages,
            ca_file,
            registries,
            secrets,
            ..first.clone()
        }
    }

    fn has_login(&self, registry: &Registry) -> bool {
        let is_same = |known: &Registry| known.url == registry.url && known.secret == registry.secret;
        registry.secret.is_none() || self.settings.registries.iter().any(is_same)
    }

    /// What the task's first checks run with, on a tree that has the section `of_tree`.
    #[must_use]
    pub fn for_checks(&self, of_tree: Settings) -> Settings {
        match self.origin {
            Origin::OwnTree => self.for_proof(of_tree),
            // New code may need a new variable. The base's own values stay.
            Origin::BaseBranch => {
                let mut env = of_tree.env;
                env.extend(self.settings.env.clone());
                Settings { env, ..self.settings.clone() }
            }
        }
    }

    /// How the variables of those checks differ from the session's. `None` removes one.
    #[must_use]
    pub fn changed_variables(&self, of_tree: Settings) -> BTreeMap<String, Option<String>> {
        let (before, now) = (&self.settings.env, self.for_checks(of_tree).env);
        let names = before.keys().chain(now.keys());
        let changed =
            names.filter(|name| before.get(*name) != now.get(*name) && !self.overridden.contains(name));
        changed.map(|name| (name.clone(), now.get(name).cloned())).collect()
    }

    /// What a proof of `edited` has to leave out. Each completes "its proof ran without".
    #[must_use]
    pub fn left_out(&self, edited: &Settings, means: Means) -> Vec<String> {
        let first = &self.settings;
        let of_setup = edited.secrets.iter().filter(|name| !first.secrets.contains(name));
        let of_registries = edited.registries.iter().filter(|registry| !self.has_login(registry));
        let secrets = of_setup.chain(of_registries.flat_map(|registry| &registry.secret));
        let mut all = Vec::from_iter(secrets.map(|name| format!("the new use of the secret {}", code(name))));
        all.dedup();
        if means.is_container && edited.devcontainer != first.devcontainer {
            all.push("the new `workspace.devcontainer`, since a task keeps its image".into());
        }
        if !means.has_docker && edited.services.is_some() && edited.services != first.services {
            all.push("the services of Compose, since the task has no Docker".into());
        }
        all
    }

    /// Whether the trial of the change has run the `edited` checks already, just as their proof would.
    #[must_use]
    pub fn has_tried(&self, first: &CheckSettings, edited: &CheckSettings) -> bool {
        self.origin == Origin::OwnTree
            && first.checks().eq(edited.checks())
            && (first.port, first.timeout) == (edited.port, edited.timeout)
    }
}

/// The runs of one proof.
#[derive(Debug, Default)]
pub struct Proof {
    /// Those of the edited file.
    pub checks: CheckSettings,
    pub has_changed_preview: bool,
    /// See [`FirstWorkspace::left_out`].
    pub left_out: Vec<String>,
    /// How the task's first checks have fared on the change.
    pub first_checks: Vec<Finding>,
    /// On the change. The last one counts.
    pub runs: Vec<Trial>,
    /// Of the base's own file, without its checks.
    pub base: Option<Trial>,
}

/// What a proof shows.
#[derive(Debug)]
pub enum Outcome {
    Works,
    /// With the reason.
    Unknown(String),
    /// It goes back to the agent.
    Fails(Box<Finding>),
}

impl Proof {
    /// The failures that are the edit's. One that the first checks have too is judged there.
    fn failed_checks<'a>(&self, run: &'a Trial) -> Vec<&'a Finding> {
        let policy = Policy { known_failures: self.checks.known_failures.clone(), ..Policy::default() };
        let is_old = |found: &Finding| {
            self.first_checks.iter().any(|old| old.has_failed() && old.result.command == found.result.command)
        };
        let counts =
            |found: &&Finding| check_runs::judge(found, &[], &[], &policy).counts() && !is_old(found);
        run.findings.iter().filter(counts).collect()
    }

    /// A failed check is repeated once, to tell it from chance.
    #[must_use]
    pub fn needs_repeat(&self) -> bool {
        matches!(&self.runs[..], [only] if only.setup_failure.is_none() && !self.failed_checks(only).is_empty())
    }

    /// Whether something is wrong that may have been wrong before.
    #[must_use]
    pub fn needs_base(&self) -> bool {
        self.runs.last().is_some_and(|run| {
            run.setup_failure.is_some() || !run.shortfalls.is_empty() || self.doubts_preview()
        })
    }

    /// Whether the preview fails, although its section is unchanged.
    #[must_use]
    pub fn doubts_preview(&self) -> bool {
        !self.has_changed_preview && self.runs.last().is_some_and(|run| run.preview_failure.is_some())
    }

    #[must_use]
    pub fn outcome(&self) -> Outcome {
        let Some(last) = self.runs.last() else { return Outcome::Unknown("its proof has not run".into()) };
        let base = self.base.as_ref();
        if let Some(why) = &last.setup_failure {
            if base.is_some_and(|base| base.setup_failure.as_ref() == Some(why)) {
                return Outcome::Unknown(format!("{why:.200}, as on the base"));
            }
            return self.failure(&format!("{why:.300}"), &last.setup_output);
        }
        let failed = self.failed_checks(last);
        if let Some(first) = failed.first() {
            let describe =
                |found: &Finding| format!("{} {}", code(&found.result.command), found.result.failure);
            let quote = |found: &&Finding| {
                format!("{}:\n{}", describe(found), end_of_output(found).unwrap_or_default())
            };
            return self.failure(&describe(first), &Vec::from_iter(failed.iter().map(quote)).join("\n\n"));
        }
        let is_old = self.doubts_preview() && base.is_some_and(|base| base.preview_failure.is_some());
        if let Some(preview) = last.preview_failure.as_ref().filter(|_| !is_old) {
            return self.failure(&format!("{:.300}", preview.what), &preview.output);
        }
        let is_new = |text: &&String| base.is_none_or(|base| !base.shortfalls.contains(text));
        if let Some(found) = self.runs.iter().flat_map(|run| self.failed_checks(run)).next() {
            Outcome::Unknown(format!("{} is flaky with it", code(&found.result.command)))
        } else if let Some(text) = last.shortfalls.iter().find(is_new) {
            Outcome::Unknown(format!("{text:.300}"))
        } else if self.left_out.is_empty() {
            Outcome::Works
        } else {
            Outcome::Unknown(self.describe_left_out())
        }
    }

    fn describe_left_out(&self) -> String {
        format!("its proof ran without {:.400}", self.left_out.join(", and "))
    }

    fn failure(&self, why: &str, output: &str) -> Outcome {
        let mut text = format!("{}\n\n{ADVICE}", output.trim_end());
        if !self.left_out.is_empty() {
            text += &format!(" Note that {}.", self.describe_left_out());
        }
        Outcome::Fails(Finding::new(NAME, format!("does not work as edited: {why}"), Some(text)).into())
    }
}

/// The output without the advice that a proof has added.
pub(super) fn without_advice(output: &str) -> &str {
    output.rsplit_once(ADVICE).map_or(output, |(own, _)| own)
}

/// For an edited file that cannot be read.
#[must_use]
pub fn invalid(why: &str) -> Finding {
    Finding::new(NAME, format!("is invalid: {why:.300}"), Some(ADVICE.into()))
}

impl Outcome {
    /// Completes the answer to whether the change passes from scratch.
    pub fn add_to(&self, evidence: &mut Evidence) {
        let change = &mut evidence.change;
        match self {
            Self::Works => change.text += &format!("; the edited {NAME} works"),
            Self::Unknown(why) if change.holds == Some(true) => {
                *change = Conclusion::unknown(&format!(
                    "{}, but the edited {NAME} is not proved: {why}",
                    change.text
                ));
            }
            Self::Unknown(why) => change.text += &format!("; the edited {NAME} is not proved: {why}"),
            Self::Fails(found) => {
                let own = found.output.as_deref().map(|output| without_advice(output).to_owned());
                *change = Conclusion {
                    holds: Some(false),
                    text: format!("`{NAME}` {}", found.result.failure),
                    output: end_of_output(&Finding::new(NAME, String::new(), own)),
                };
            }
        }
    }
}
