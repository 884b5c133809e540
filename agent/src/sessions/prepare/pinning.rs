//! The part of a preparation that fixes what a sandboxed session's first files say about the world outside.

use std::collections::BTreeSet;

use stratavore_journal::Record;
use stratavore_proto::v1::EgressRules;
use stratavore_proto::v1::host_call::Call;
use stratavore_settings::project::used_registries::{self, CONDA};

use super::Preparation;
use crate::sessions::journal::Journal;
use crate::sessions::{Error, egress, run_blocking, sandboxes, stored_setup};

impl Preparation<'_> {
    /// Gives a sandbox what the session's files said before they were first in one.
    pub(super) async fn pin(&mut self, journal: &Journal, rules: &EgressRules) -> Result<(), Error> {
        let Some(sandbox) = self.plan.sandbox.clone() else { return Ok(()) };
        let (owner, tree, earlier) =
            (self.session_dir.owner.clone(), self.plan.start.tree.clone(), journal.pinned.clone());
        let (session, branch) =
            (self.session_dir.session.clone(), format!("stratavore/{}", self.plan.start.name));
        let trusted = self.plan.work.terms.settings_commit.clone();
        let pin = move || sandboxes::pin(&sandbox, (&owner, tree, trusted), earlier, (session, branch));
        let (mut pinned, is_outdated) = run_blocking(pin).await?;
        if is_outdated {
            self.show_and_record_note("the container is the one that the session began with; a changed devcontainer.json or Dockerfile needs a new session".into());
        }
        if journal.pinned.is_none() && !rules.detectable.is_empty() {
            pinned.registries = self.first_registries(journal).await?;
        }
        if journal.pinned.as_ref() != Some(&pinned) {
            self.records.push(Record::Pinned(Box::new(pinned.clone())));
        }
        if self.plan.work.publishing.is_some()
            || self.plan.start.is_guarded
            || self.plan.helped_session().is_some()
        {
            pinned.branch.clear();
        }
        if let Some((run_dir, sandbox)) = self.session_dir.run_dir(&self.plan).zip(self.plan.sandbox.as_mut())
        {
            sandbox.pinned = pinned;
            sandbox.add_registries_of_host();
            egress::save_rules(&run_dir, rules, sandbox, Default::default()).await?;
        }
        Ok(())
    }

    /// The package registries of a session that has not been in a sandbox yet. No file that its coding agent, its parent's or a stranger
    /// has changed decides them.
    async fn first_registries(&mut self, journal: &Journal) -> Result<Vec<String>, Error> {
        let answer = Box::pin(self.gateway.call_with_retry(Call::ParentRegistries(true))).await?;
        if let Some(inherited) = answer.parent_registries {
            return Ok(inherited.words);
        }
        let program = self.plan.start.command.first().and_then(|path| path.rsplit('/').next());
        let mut used = BTreeSet::from_iter(
            used_registries::of_commands(program.unwrap_or_default()).into_iter().map(String::from),
        );
        // A setup task may try out language versions and servers.
        let is_setup = self.plan.work.setup.is_some();
        if is_setup {
            used.insert(CONDA.into());
        }
        let terms = &self.plan.work.terms;
        let is_untouched = journal.previous_run.is_none() && journal.terms.is_none();
        let commit = match &terms.settings_commit {
            Some(commit) => Some(commit.clone()),
            None if self.plan.start.is_guarded && !is_setup => return Ok(used.into_iter().collect()),
            // The tree also has what the person has not committed yet, such as the draft of `init`.
            None if is_untouched => None,
            None => terms.first_commit.clone(),
        };
        if commit.is_some() || is_untouched {
            let (owner, tree) = (self.session_dir.owner.clone(), self.plan.start.tree.clone());
            let stored = stored_setup::text(terms);
            let find = move || {
                let project_file =
                    if is_setup { Some(owner.first_draft(tree.clone(), stored)?) } else { stored };
                owner.used_registries(tree, commit, project_file)
            };
            match run_blocking(find).await {
                Ok(found) => used.extend(found),
                Err(error) => self.show_and_record_note(format!(
                    "the project's package registries were not detected, so the sandbox will ask for each: {error}"
                )),
            }
        }
        Ok(used.into_iter().collect())
    }
}
