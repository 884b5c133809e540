//! The replicated command `RemoveProject`, behind `stratavore projects remove`. It is refused while the project is in use.

use serde::Serialize;

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::id::ProjectName;
use crate::identity::secret::holder_key;
use crate::state::State;
use crate::state::canonical::Format;
use crate::state::query::require_project;
use crate::state::row::RowKey;

/// Removes a project together with its secrets, budgets and ended runners, so that a later project of the same name does not
/// inherit them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RemoveProject {
    pub project: ProjectName,
}

impl RemoveProject {
    /// Whether the project can be removed now.
    ///
    /// # Errors
    /// Fails if the project does not exist or is in use.
    pub fn check(state: &State, project: &ProjectName) -> Result<(), Rejected> {
        require_project(state, project)?;
        check_unused(state, project)
    }
}

impl CommandHandler for RemoveProject {
    const NAME: &'static str = "remove_project";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn project(&self) -> Option<&ProjectName> {
        Some(&self.project)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("project", &self.project);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let (state, project) = (tx.state(), &self.project);
        Self::check(state, project)?;
        let runner_keys = state
            .runners()
            .filter(|runner| runner.project == *project)
            .map(|runner| RowKey::Runner(runner.id));
        // A secret's *holder* is either a person or a project. When `holder_key` is given a project, it ignores the person
        // (`tx.actor`), so these are the project's secrets.
        let secrets = state.secrets_of(holder_key(tx.actor, Some(project)));
        // A project has two budget scopes: one for its ordinary budgets, and one for the budget that comes from
        // `max_tokens_per_day` in its configuration file.
        let scopes = [format!("project:{project}"), crate::quota::project_file_scope(project.as_str())];
        let budgets = scopes.iter().flat_map(|scope| crate::spending::budgets(state, Some(scope)));
        let row_keys: Vec<_> = runner_keys
            .chain(secrets.map(|secret| RowKey::Secret(secret.holder.clone(), secret.name.clone())))
            .chain(budgets.map(|budget| RowKey::Spending(budget.key())))
            .collect();
        row_keys.into_iter().for_each(|key| tx.remove(key));
        crate::profile::remove_all_of(tx, holder_key(tx.actor, Some(project)));
        crate::forge::remove_forge_of(tx, project);
        crate::forge::outcome::remove_all_of(tx, project);
        // This removes the questions that the project's coding agents have asked, and the policies that answer them
        // automatically.
        crate::inbox::remove_questions_and_policies_of(tx, project);
        tx.remove(RowKey::Project(project.clone()));
        tx.emit_project_event(EventKind::ProjectRemoved, project, "");
        // This removes the roles that users and API tokens have in the project.
        super::set_roles::remove_project_roles(tx, project)?;
        Ok(Success::done(Reply::Done))
    }
}

/// Fails if the project has a schedule, a coding-agent session, or a runner that might still be running.
fn check_unused(state: &State, project: &ProjectName) -> Result<(), Rejected> {
    // After a restore from a backup, the cluster does not know what is running until each host has sent the list of its runners.
    // A runner that a user kills in the meantime might therefore turn out to be running on one of those hosts. The cluster needs
    // the runner's row to tell that host to stop it, so the row must be kept until all lists have arrived (rule P30 in
    // docs/internals/protocol.md). For such a runner, `run_details.killed_in_incarnation` holds the cluster's incarnation at the time of
    // the kill.
    let lists_are_missing = state.hosts_without_runner_list().len() > 0;
    let mut runners = state.runners().filter(|runner| runner.project == *project);
    if let Some(runner) = runners.find(|runner| {
        runner.is_live()
            || !runner.settled
            || (lists_are_missing && runner.run_details.killed_in_incarnation.is_some())
    }) {
        let message = format!("runner {} has not ended, or its host has not confirmed the end", runner.name);
        return Err(Rejected::new(
            Code::ProjectInUse,
            message,
            format!("end its runners first; `stratavore runners {project}` lists them"),
        ));
    }
    if let Some(schedule) = state.schedules().find(|schedule| schedule.project == *project) {
        let next = "remove its schedules first; `stratavore schedules` lists them";
        return Err(Rejected::new(
            Code::ProjectInUse,
            format!("schedule {} belongs to the project", schedule.id),
            next,
        ));
    }
    match state.sessions().find(|session| session.project == *project && !session.deleted) {
        None => Ok(()),
        Some(session) => Err(Rejected::new(
            Code::ProjectInUse,
            format!("session {} belongs to the project", session.name),
            "pull any work that you need from its sessions, then delete them; `stratavore sessions` lists them",
        )),
    }
}
