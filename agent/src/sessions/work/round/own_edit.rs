//! The session's part in the proof of its own edit of `.stratavore.yaml`. The host proves the rest in a fresh sandbox, if it can.

use stratavore_settings::project::{NAME, Settings};
use stratavore_test_report::Invocation;

use crate::isolation::say;
use crate::sessions::assessment::edited_file::read_sections;
use crate::sessions::core::check_runs::CheckFacts;
use crate::sessions::core::evidence::Trial;
use crate::sessions::core::own_edit::{Outcome, Proof, Sections};
use crate::sessions::core::verdict::Finding;
use crate::sessions::journal::redact;
use crate::sessions::work::git::Git;
use crate::sessions::work::run_checks::{DEFAULT_TIMEOUT, say_outcome};
use crate::sessions::work::{Steward, checks};

impl Steward<'_> {
    /// The task's file, unless it is known to be the base's.
    pub(super) fn edited_file(&self) -> Option<Result<Sections, String>> {
        self.work.first_workspace.as_ref().filter(|_| self.work.is_task)?;
        let tree = &self.start.tree;
        let path = tree.join(NAME);
        let content = path.is_file().then(|| std::fs::read(&path).ok()).flatten();
        let of_base = self.base_files().and_then(|base| Git(tree).file(&base, NAME).ok()?);
        (content != of_base).then(|| read_sections(tree).map_err(|why| redact(&self.secrets, why)))
    }

    /// For a task without fresh sandboxes: runs the checks that the edit has added, with what the session has installed.
    pub(super) fn try_new_checks(&self, edited: Sections) -> Option<Finding> {
        let first = &self.work.first_workspace.as_ref()?.settings;
        let Sections { workspace, checks: settings, .. } = edited;
        let old = Vec::from_iter(self.work.terms.checks.checks());
        let new = Vec::from_iter(settings.checks().filter(|check| !old.contains(check)));
        if new.is_empty() {
            return None;
        } else if needs_more(&workspace, first) {
            say(&format!(
                "the new checks in {NAME} are not tried, because the session lacks their new tools or services"
            ));
            return None;
        }
        let top = &self.start.tree;
        let variables = self.variables_of_checks(top, None);
        let mut findings = Vec::new();
        for check in new {
            let label = redact(&self.secrets, check.command());
            say(&format!("trying the new check: {label}"));
            let dir = top.join(check.dir.as_deref().unwrap_or_default());
            let invocation = Invocation { command: &check.run, top, dir: &dir, junit: &check.junit };
            let timeout = settings.timeout.unwrap_or(DEFAULT_TIMEOUT);
            let (mut found, _) = checks::run_tests(invocation, &variables, timeout, &self.secrets);
            if self.obsolete.is_set() {
                return None;
            }
            say_outcome(&found);
            found.result.command = label;
            found.check = Some(CheckFacts::default());
            findings.push(found);
        }
        let runs = vec![Trial { findings, ..Trial::default() }];
        match (Proof { checks: settings, runs, ..Proof::default() }).outcome() {
            Outcome::Fails(found) => Some(*found),
            Outcome::Works | Outcome::Unknown(_) => None,
        }
    }
}

/// Whether `edited` asks for a tool or a service that `first` has not provided.
fn needs_more(edited: &Settings, first: &Settings) -> bool {
    let has_tool = |(tool, wanted)| match edited.version_files.get(tool) {
        Some(file) => first.version_files.get(tool).is_some_and(|known| known.path == file.path),
        None => first.tools.get(tool) == Some(wanted),
    };
    !edited.tools.iter().all(has_tool) || edited.servers != first.servers || edited.services != first.services
}
