//! The step of a preparation that brings a person's own files to the host.

use stratavore_adapter::Kind;
use stratavore_journal::{names, remote};

use super::Preparation;
use crate::sessions::{Error, memory, run_blocking};

impl Preparation<'_> {
    /// Installs the user's settings for the coding agent, and its memory files (the notes that it keeps across conversations).
    pub(super) async fn install_user_files(&mut self) -> Result<(), Error> {
        let last_here = self
            .session_dir
            .read_plans()
            .into_iter()
            .rfind(|plan| plan.ready && plan.shares_files_with(&self.plan));
        if let Some(former) = last_here.filter(|plan| plan.person != self.plan.person) {
            let (owner, dir, (notes, record)) = (
                self.session_dir.owner.clone(),
                self.session_dir.coding_agent_home(),
                memory::paths(self.session_dir),
            );
            let unstored = run_blocking(move || {
                let (change, _) = owner.changed_memory(notes, record.clone(), Vec::new())?;
                owner.remove_home(dir, record).map(|()| change.after)
            });
            // This run may write only its own person's memory.
            let names = Vec::from_iter(unstored.await?.into_keys()).join(", ");
            if !names.is_empty() {
                self.show_and_record_note(format!(
                    "the memory of {} has changes that may not have been stored, and they are removed from this host: {names}",
                    former.person
                ));
            }
        }

        // `plan.home` is the name of the user's settings archive in the store, or empty if there is none.
        if !self.plan.home.is_empty() {
            let content =
                remote::get_all(self.gateway, &names::project_object(&self.plan.project, &self.plan.home))
                    .await?
                    .pop();
            // The settings name their own files, so they get the path that the coding agent sees.
            let dir = self.plan.sandbox.as_ref().map_or_else(
                || self.session_dir.coding_agent_home(),
                |_| crate::isolation::sandbox::AGENT_HOME.into(),
            );
            let owner = self.session_dir.owner.clone();
            let install = move || {
                let lacking = "the store does not have them, as after a restore without an archive; stop and resume the session to send them again";
                owner.install_home(content.ok_or_else(|| Error::Failed(lacking.into()))?, dir)
            };
            if let Err(error) = run_blocking(install).await {
                self.show_and_record_note(format!(
                    "the session continues without your personal settings: {error}"
                ));
            }
        }
        // A session that runs a plain command instead of a coding agent has no memory files.
        if self.plan.start.kind == Kind::Command {
            Ok(())
        } else {
            memory::install(self.gateway, self.session_dir, &self.plan).await
        }
    }
}
