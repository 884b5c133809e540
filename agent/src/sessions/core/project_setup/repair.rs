//! Takes the files that the coding agent hands in. Only the project file and its Compose file count, and only within bounds.

use stratavore_journal::setup::Files;
use stratavore_proposal::{COMPOSE_FILE, Draft, OMISSIONS_HEADING};
use stratavore_settings::project::NAME;

use super::proof::{Extent, Proof, adds_no_check, some_of};
use super::{Lab, Setup, Step, Tried, suites};

/// How many files of the agent are proved.
pub(super) const ROUNDS: u32 = 4;

impl<L: Lab> Setup<L> {
    /// Proves the files that the session has after the agent's turn. `problem` says why the agent cannot have another.
    pub fn take(&mut self, files: Files, problem: Option<&str>) -> Step {
        let may_go_on = problem.is_none();
        if let Some(problem) = problem {
            self.say(&format!("warning: the coding agent {:.300}", problem.replace(char::is_control, " ")));
        }
        self.rounds += 1;
        // The agent's files have to be judged by their own services.
        self.lacks_services = false;
        match self.read_draft(files) {
            None => {
                self.say("the agent has not changed the file");
                let (draft, proof) = (self.last.draft.clone(), self.last.proof.clone());
                if proof.failure.is_some() && self.record_failures(&proof) {
                    let before = self.last.clone();
                    self.last = match self.with_excuses(draft) {
                        Ok(draft) => self.prove(draft, &Extent::default(), Some(&before)),
                        Err(why) => Tried { proof: Proof::failed(why), ..before },
                    };
                    self.keep_if_proven();
                }
                return self.end_repair();
            }
            Some(Err(why)) => {
                self.last.proof = Proof::failed(format!("the repaired file is refused: {why}"));
                return self.go_on(may_go_on, Files::new());
            }
            Some(Ok(draft)) => self.last = Tried { is_by_agent: true, ..self.prove_strictly(draft) },
        }
        self.keep_if_proven();
        let Proof { failure, preview_failure, .. } = &self.last.proof;
        if failure.is_none() && preview_failure.is_none() && !self.has_lost_tests() {
            return self.finish();
        }
        self.go_on(may_go_on, self.last.draft.files())
    }

    pub fn note_other_edits(&mut self, names: &str) {
        let names = names.replace(char::is_control, " ");
        self.say(&format!("note: the agent's changes to other files were not applied: {names:.300}"));
    }

    /// Whether tests fail that the agent has not heard of. It may not have seen that in its own sandbox.
    fn has_lost_tests(&self) -> bool {
        self.rounds == 1 && !self.last.proof.failed_tests.is_subset(&self.original.proof.failed_tests)
    }

    fn keep_if_proven(&mut self) {
        if self.last.proof.failure.is_none() {
            self.best = Some(self.last.clone());
        }
    }

    /// A lint or build that fails on the unchanged code must not cost the project the tests that the agent has made pass.
    fn end_repair(&mut self) -> Step {
        if self.best.is_none()
            && let Some(draft) = self.without_failing_lints()
        {
            self.say_output(&self.last.proof.output.clone());
            self.say("a check that already fails on the unchanged code cannot judge a task, so it is listed as not run");
            self.last = Tried { is_by_agent: true, ..self.prove_strictly(draft) };
            self.keep_if_proven();
        }
        self.finish()
    }

    /// `None` unless only gates without tests have failed in the agent's last file, and another check remains.
    fn without_failing_lints(&self) -> Option<Draft> {
        let Tried { draft, proof, is_by_agent } = &self.last;
        let mut failing = Vec::new();
        for (at, check) in draft.checks.checks().enumerate() {
            if proof.failed_checks.contains(&check.command()) {
                let own = self.suites.iter().filter(|suite| suite.checks_in(&draft.checks).contains(&check));
                let suite = own.max_by_key(|suite| suite.is_test).filter(|suite| !suite.is_test)?;
                failing.push((at, suite.name.clone()));
            }
        }
        if !is_by_agent || failing.is_empty() || failing.len() == draft.checks.commands.len() {
            return None;
        }
        let text = stratavore_proposal::with_failing_checks_listed(&draft.text, &failing)?;
        Draft::parse(text, draft.new_files.clone()).ok()
    }

    fn go_on(&mut self, may_go_on: bool, files: Files) -> Step {
        if !may_go_on || self.rounds >= ROUNDS {
            return self.end_repair();
        }
        if let Some(failure) = self.last.proof.failure.clone() {
            self.say_output(&self.last.proof.output.clone());
            self.say(&failure);
        }
        Step { files, ..self.ask(self.next_message()) }
    }

    /// `None` if the agent has changed nothing that counts. The error says why its file is refused.
    fn read_draft(&self, mut files: Files) -> Option<Result<Draft, String>> {
        let old = &self.last.draft;
        let text = files.remove(NAME).unwrap_or_default();
        let mut new_files = old.new_files.clone();
        if !self.situation.has_compose_file {
            new_files.extend(files.remove_entry(COMPOSE_FILE));
        }
        if text == old.text && new_files == old.new_files {
            return None;
        }
        // The agent may have added what that list names.
        let text = text.replace(OMISSIONS_HEADING, "# Left out before the repair:");
        let original = &self.original.draft;
        let new = Draft::parse(text, new_files)
            .and_then(|new| new.with_record_of(&self.situation.proposal, original));
        Some(new.and_then(|new| self.within_bounds(new.with_cost_limit_of(original))))
    }

    /// A model may not lift a quota, excuse a test, waive a suite, or have ignored files and secrets sent to sandboxes.
    fn within_bounds(&self, new: Draft) -> Result<Draft, String> {
        let old = &self.last.draft;
        let others = |draft: &Draft| {
            let Draft { mut project, workspace, checks, preview, .. } = draft.clone();
            // A new limit lifts nothing.
            project.cost_per_task.take_if(|_| old.text.is_empty());
            let secrets = (workspace.secrets, preview.map(|preview| preview.secrets).unwrap_or_default());
            (
                project,
                workspace.registries,
                workspace.ca_file,
                workspace.carry,
                secrets,
                checks.protect,
                checks.tests,
            )
        };
        let has_more_excuses = !new.checks.waived.is_subset(&old.checks.waived)
            || !new.checks.known_failures.is_subset(&old.checks.known_failures);
        if others(&new) != others(old) || has_more_excuses {
            Err("it changes more than the tools, the variables, the setup, the services, the checks and the preview".into())
        } else if new.checks.commands.is_empty() {
            Err("it has no checks".into())
        } else if let Some(why) = suites::find_dropped(&self.suites, &new, None) {
            Err(why)
        } else {
            self.with_excuses(new)
        }
    }

    /// `checks: true` passes from nothing too, and so does a setup that deletes the failing test.
    fn prove_strictly(&mut self, draft: Draft) -> Tried {
        // Many repairs change only the preview, or what is listed as not run.
        let says_enough = |old: &&Tried| {
            adds_no_check(&old.draft, &draft) && old.proof.failed_tests.is_empty() && self.retried.is_empty()
        };
        let is_same = |best: &Tried| adds_no_check(&best.draft, &draft) && adds_no_check(&draft, &best.draft);
        let extent = Extent { has_control: !self.best.as_ref().is_some_and(is_same), ..Extent::default() };
        let before = [&self.last].into_iter().chain(&self.best).find(says_enough).cloned();
        let mut tried = self.prove(draft, &extent, before.as_ref());
        while tried.proof.failure.is_some() && self.record_failures(&tried.proof) {
            tried = match self.with_excuses(tried.draft.clone()) {
                Ok(draft) => self.prove(draft, &extent, None),
                Err(why) => Tried { proof: Proof::failed(why), ..tried },
            };
        }
        let Tried { draft, proof, .. } = &mut tried;
        if proof.failure.is_some() {
            return tried;
        }
        // What the rules' own setup does is not the agent's doing.
        let is_same_setup = draft.workspace.setup == self.original.draft.workspace.setup;
        let mut changed = proof.facts.changed_files.clone();
        changed.retain(|path| !(is_same_setup && self.original.proof.facts.changed_files.contains(path)));
        proof.failure = if !changed.is_empty() {
            Some(format!("its setup or its checks change tracked files: {}", some_of(&changed)))
        } else if proof.facts.passes_without_files {
            Some("its checks also pass without the repository's files, so they test nothing".into())
        } else {
            suites::find_dropped(&self.suites, draft, Some(proof))
        };
        tried
    }
}
