//! The part of a preparation that reads the project's settings in the tree, and decides which setup is due.

use stratavore_adapter::Mode;
use stratavore_journal::Record;
use stratavore_journal::change::Event;
use stratavore_settings::project::NAME;

use super::Preparation;
use crate::sessions::core::own_edit::{FirstWorkspace, Origin};
use crate::sessions::journal::Journal;
use crate::sessions::owner::Access;
use crate::sessions::target::Receiver;
use crate::sessions::{Error, RunPlan, SessionDir, preview, run_blocking, terms};

impl Preparation<'_> {
    /// A session keeps the settings of its launch, so its first run compares them, and every run repeats the result.
    async fn tell_unapplied_settings(&mut self, journal: &Journal) -> Result<(), Error> {
        if journal.terms.is_none()
            && let Some(repository) = &self.plan.repository
            && let Some(applied) = self.plan.launch_settings.clone()
        {
            let (owner, tree) = (self.session_dir.owner.clone(), self.plan.start.tree.clone());
            let base = repository.base_ref();
            self.plan.work.terms.unapplied_settings =
                run_blocking(move || owner.unapplied_settings(tree, base, *applied)).await?;
        }
        if let Some(text) = self.plan.work.terms.unapplied_settings.clone() {
            self.progress.log.lock().shortfalls.push(text.clone());
            self.progress.note(text);
        }
        Ok(())
    }

    /// The project's configuration file in the tree can name shell commands to run before the coding agent starts. `is_new` says
    /// that no program has worked in the tree. The project's own directory is never set up.
    pub(super) async fn plan_setup(&mut self, journal: &Journal, is_new: bool) -> Result<(), Error> {
        let tip = self.plan.work.target.as_ref().map(|target| target.tip.clone());
        let checked_out = self.merged_commit.clone().or(tip);
        let work = terms::settle(
            Receiver { progress: self.progress, dir: self.session_dir, plan: &self.plan },
            journal,
        );
        self.plan.work = Box::pin(work).await?;
        Box::pin(self.provide_contents(journal, checked_out)).await?;
        Box::pin(self.tell_unapplied_settings(journal)).await?;
        self.plan.work.settle_mode(&mut self.plan.start);
        Box::pin(preview::prepare(self.session_dir, &mut self.plan)).await?;
        if (journal.previous_run.is_none() || self.merge.is_some()) && self.plan.preview.is_none() {
            self.record_baseline(journal).await;
        }
        self.record_terms(journal);
        let (tree, owner) = (self.plan.start.tree.clone(), self.session_dir.owner.clone());
        if !self.session_dir.owns_tree(&tree) {
            return Ok(());
        }
        if journal.previous_run.is_none() {
            self.note_start().await;
        }
        let sandbox = self.plan.sandbox.as_ref();
        let has_docker = sandbox.is_some_and(|sandbox| sandbox.docker.is_some());
        let is_sandboxed = sandbox.is_some();
        // Any image can name commands in its metadata.
        let is_container = sandbox.is_some_and(|sandbox| sandbox.runtime.is_some());
        let marker = SessionDir::setup_marker(&self.session_dir.coding_agent_home());
        let (mut recipe, trusted) = (self.plan.recipe.clone(), self.plan.work.terms.settings_commit.clone());
        // What the setup makes of a stranger's files must serve no other session.
        if self.plan.start.is_guarded && !recipe.person.is_empty() {
            let session = self.plan.helped_session().unwrap_or(&self.session_dir.session);
            recipe.person = format!("session/{session}");
        }
        recipe.is_proof = self.plan.work.setup.is_some();
        let mut beside = self.plan.work.terms.stored_files();
        let stored = beside.remove(NAME);
        let read = move || {
            let mut problem = None;
            // The warden of a setup task decides its settings.
            if !recipe.is_proof {
                problem = owner
                    .settings(tree.clone(), trusted, stored.clone())
                    .map(|settings| recipe.settings = settings)
                    .err();
            }
            if !recipe.is_proof && !beside.is_empty() {
                let placed = owner.place_stored(tree.clone(), beside);
                problem = problem.or_else(|| placed.err());
            }
            let has_setup = recipe.settings.has_setup()
                || recipe.is_proof
                || is_container
                || (has_docker && recipe.settings.services.is_some());
            if has_setup && is_sandboxed && !recipe.is_proof {
                // Without the hash, the environment fits no other tree.
                recipe.inputs = uuid::Uuid::new_v4().simple().to_string();
                problem = problem
                    .or_else(|| owner.inputs_hash(tree, stored).map(|inputs| recipe.inputs = inputs).err());
            }
            recipe.is_due = has_setup && is_new;
            recipe.is_due.then(|| owner.open(&marker, Access::Replace)).transpose()?;
            Ok((recipe, problem))
        };
        let (recipe, problem) = run_blocking(read).await?;
        problem.into_iter().for_each(|problem| self.show_and_record_note(problem.to_string()));
        for warning in recipe.settings.warnings.iter().filter(|_| is_new) {
            self.show_and_record_note(warning.clone());
        }
        self.plan.setup = recipe.settings.setup.clone().filter(|_| is_new);
        self.plan.work.lacks_private_network = !is_sandboxed && !recipe.settings.servers.is_empty();
        self.plan.recipe = recipe;
        self.plan.work.first_workspace = self.first_workspace();
        let has_task = self.plan.start.mode == Mode::Task || self.plan.work.task_if_checked;
        // Other tasks wait for a setup task, and its coding agent can try again.
        if has_task && !self.plan.recipe.is_proof && self.plan.start.kind != stratavore_adapter::Kind::Command
        {
            self.plan.recipe.retry = self.plan.start.retry;
        }
        Ok(())
    }

    fn record_terms(&mut self, journal: &Journal) {
        if let Some(merge) = self.merge.take() {
            self.plan.work.terms.conflicts = merge.conflicts;
            self.plan.work.terms.merge_notes = merge.notes;
        }
        if journal.terms.as_ref() != Some(&self.plan.work.terms) {
            self.records.push(Record::Terms(self.plan.work.terms.clone().into()));
        }
        self.records.push(Event::Run(self.plan.work.describe_run(&self.plan.start)).into());
        self.records.extend(self.plan.work.merged.as_ref().map(|pull| Event::Merged(pull.number).into()));
        let target =
            self.plan.work.target.clone().filter(|target| journal.change.target.as_ref() != Some(target));
        self.records.extend(target.map(|target| Event::Target(target).into()));
    }

    /// A setup task has its own proofs, and a preview has no checks.
    fn first_workspace(&self) -> Option<Box<FirstWorkspace>> {
        let RunPlan { recipe, start, work, preview, .. } = &self.plan;
        if recipe.is_proof || preview.is_some() {
            return None;
        }
        let is_of_base = start.is_guarded || work.terms.settings_commit.is_some();
        Some(Box::new(FirstWorkspace {
            settings: recipe.settings.clone(),
            origin: if is_of_base { Origin::BaseBranch } else { Origin::OwnTree },
            overridden: [&recipe.variables[..], &start.secrets].concat(),
        }))
    }

    async fn note_start(&mut self) {
        let (tree, owner) = (self.plan.start.tree.clone(), self.session_dir.owner.clone());
        if let Err(error) = run_blocking(move || owner.note_start(tree)).await {
            self.show_and_record_note(format!(
                "nested repositories that are there already may count as the session's: {error}"
            ));
        }
    }
}
