//! The replicated command `RemoveProject`, behind `stratavore projects remove`. It is refused while the project is in use.

use serde::Serialize;

use crate::audit::Arguments;
use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6, hash};
use crate::event::EventKind;
use crate::id::ProjectName;
use crate::query::known_project;
use crate::reply::{Code, Rejected, Reply};
use crate::row::RowKey;
use crate::secret::holder;
use crate::state::State;
use crate::tx::Tx;

/// Removes a project together with its secrets, budgets and ended runners. A later project of that name must not inherit them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RemoveProject {
    pub project: ProjectName,
}

impl CommandHandler for RemoveProject {
    const NAME: &'static str = "remove_project";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn project(&self) -> Option<&ProjectName> {
        Some(&self.project)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("project", &self.project);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let (state, project) = (tx.state(), &self.project);
        known_project(state, project)?;
        check_unused(state, project)?;
        let runners = state
            .runners()
            .filter(|runner| runner.project == *project)
            .map(|runner| RowKey::Runner(runner.id));
        // With a project, `holder` names the project as the owner of the secrets, and ignores the actor.
        let secrets = state.secrets_of(holder(tx.actor, Some(project)));
        // A budget's scope says whose spending it counts. The second is for the limit `max_tokens_per_day` in the project's file.
        let scopes = [format!("project:{project}"), crate::quota::file_scope(project.as_str())];
        let budgets = scopes.iter().flat_map(|scope| crate::spending::budgets(state, Some(scope)));
        let rows: Vec<_> = runners
            .chain(secrets.map(|secret| RowKey::Secret(secret.holder.clone(), secret.name.clone())))
            .chain(budgets.map(|budget| RowKey::Spending(budget.key())))
            .collect();
        rows.into_iter().for_each(|row| tx.remove(row));
        // This removes the project's questions, and the policies that answer them.
        crate::inbox::forget_project(tx, project);
        tx.remove(RowKey::Project(project.clone()));
        tx.project_event(EventKind::ProjectRemoved, project, "");
        // This removes the roles that users and tokens have in the project.
        super::set_roles::forget_project(tx, project)?;
        Ok(Success::done(Reply::Done))
    }
}

/// Refuses a project that has a schedule, a session, or a runner that may still run. An ended runner is `settled` once it is proven that
/// none of its processes is left.
fn check_unused(state: &State, project: &ProjectName) -> Result<(), Rejected> {
    // After a restore, a host that has not reported its runners yet may still run one that was killed since (`killed_in`). The
    // runner's row is needed to tell that host to stop it (rule P30 in docs/protocol.md).
    let awaits_hosts = state.unlisted_hosts().len() > 0;
    let mut runners = state.runners().filter(|runner| runner.project == *project);
    if let Some(runner) = runners.find(|runner| {
        runner.is_live() || !runner.settled || (awaits_hosts && runner.marks.killed_in.is_some())
    }) {
        let message = format!("runner {} has not ended, or its host has not confirmed that", runner.name);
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
            format!("schedule {} belongs to it", schedule.id),
            next,
        ));
    }
    match state.sessions().find(|session| session.project == *project && !session.deleted) {
        None => Ok(()),
        Some(session) => Err(Rejected::new(
            Code::ProjectInUse,
            format!("session {} belongs to it", session.name),
            "pull what you need of its sessions and delete them; `stratavore sessions` lists them",
        )),
    }
}
