//! The steps of a preparation that concern the one file system of a sandbox. For other runs they do nothing.

use super::{Error, Preparation, run_blocking};
use crate::isolation::sandbox::workspace;
use crate::isolation::workspace_dir;

impl Preparation<'_> {
    pub(super) async fn gather_workspace(&self) -> Result<(), Error> {
        let Some(owner) = self.plan.sandbox.as_ref().map(|sandbox| sandbox.bubblewrap.uid) else {
            return Ok(());
        };
        let dir = self.session_dir.clone();
        let project = self.plan.project.clone();
        run_blocking(move || {
            workspace_dir::gather(&dir.writable_dir(), &project, owner)?;
            if workspace_dir::has_tree(&dir.writable_dir(), &project) {
                dir.owner.place_worktrees(dir.tree_dir(), workspace(&project))
            } else {
                Ok(())
            }
        })
        .await
    }

    pub(super) async fn take_out_tree(&self) -> Result<(), Error> {
        let Some(files) = self.session_dir.owner.sandbox_dir().cloned() else { return Ok(()) };
        let project = self.plan.project.clone();
        run_blocking(move || Ok(workspace_dir::take_out_tree(&files, &project)?)).await
    }

    /// Tells the person and the model what a move or a fork lacks.
    pub(super) fn name_what_has_stayed(&mut self) {
        let Some(sandbox) = &self.plan.sandbox else { return };
        let parts = [
            Some(
                "only the working tree and its git worktrees were copied, and not the home directory or other files",
            ),
            sandbox.runtime.as_ref().map(|_| "system packages that the session has installed are missing"),
            sandbox.docker.as_ref().map(
                |_| "Docker's containers and volumes are new, so services start without the session's data",
            ),
            self.plan.setup.as_ref().map(|_| "the project's dependencies are installed again"),
        ];
        let text = Vec::from_iter(parts.into_iter().flatten()).join("; ");
        self.progress.log.lock().warnings.push(text.clone());
        self.show_and_record_note(text);
    }
}
