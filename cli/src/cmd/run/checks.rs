//! The checks of the repository in which `run` is typed.

use stratavore_proto::v1::Session;
use stratavore_settings::project::{NAME, read_host_sections};

use crate::app::App;
use crate::cmd::launch::tuning::invalid_project_file;
use crate::cmd::shared::repository::Repository;
use crate::errors::Result;
use crate::session::{self, content};
use crate::{filter, view};

/// A host would notice a mistake in the file only when the task has begun.
pub(super) fn read(repository: &Repository) -> Result<Vec<String>> {
    let (_, checks) = read_host_sections(&repository.root)
        .map_err(|cause| invalid_project_file(&repository.root, cause))?;
    Ok(checks.commands)
}

/// A session keeps the checks that it began with, so its success says nothing about those that the person has added since.
pub(super) async fn warn_of_new(app: &App, session: &Session) {
    let Ok(repository) = Repository::around(".".as_ref()) else { return };
    let mut new = read(&repository).unwrap_or_default();
    let of_launch = session::session_launch_settings(session).checks.unwrap_or_default().commands;
    new.retain(|command| !of_launch.contains(command));
    if new.is_empty() {
        return;
    }
    let with_transcripts = false;
    // The message is on its way, and the last screen lists the checks that have run.
    let Ok(content) = content::read_current(app, session, with_transcripts).await else { return };
    let terms = content.terms;
    new.retain(|command| !terms.checks.commands.contains(command));
    let is_read_again = terms.problem.is_some() || terms.settings_commit.is_some();
    let is_here = |commit: &String| repository.list_with_git(&["cat-file", "-e", "--", commit]).is_ok();
    if !new.is_empty() && !is_read_again && terms.first_commit.as_ref().is_some_and(is_here) {
        view::print_message(&filter::one_line(&format!(
            "warning: {} keeps the checks that it began with; start a new task to run these checks from your {NAME}: `{}`",
            session.name,
            new.join("`, `")
        )));
    }
}
