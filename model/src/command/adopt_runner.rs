//! The replicated command `AdoptRunner`, behind `stratavore runners adopt`. It gives a project and a name to an orphan: a runner that a
//! host reported but the cluster did not know, for example after a restore from a backup (rule P14 in docs/protocol.md).

use serde::Serialize;

use super::host_connect::ORPHANED;
use crate::audit::Arguments;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, hash};
use crate::dedup::StoredReply;
use crate::event::EventKind;
use crate::id::{ProjectName, RunnerName};
use crate::query::{known_project, resolve_runner};
use crate::reply::{Code, Rejected, Reply};
use crate::runner::RunnerRecord;
use crate::tx::Tx;

/// Moves an orphan into a project. From then on the runner counts against that project's quota. It keeps running on its host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct AdoptRunner {
    /// Id, unique id prefix or name.
    pub runner: String,
    pub project: ProjectName,
    /// The new name. With `None` the runner keeps its generated one.
    pub name: Option<RunnerName>,
}

impl CommandHandler for AdoptRunner {
    const NAME: &'static str = "adopt_runner";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn project(&self) -> Option<&ProjectName> {
        Some(&self.project)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("runner", [&self.runner]);
        audit.add("project", &self.project);
        self.name.iter().for_each(|name| audit.add("name", name));
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let runner = resolve_runner(tx.state(), &self.runner)?.clone();
        let id = runner.id;
        check_orphan(&runner)?;
        self.check_quota(tx)?;
        let name = self.name.clone().unwrap_or_else(|| runner.name.clone());
        if let Some(other) = tx.state().live_runner_named(&name).filter(|other| other.id != id) {
            let message = format!("a live runner ({}) is called {name}", other.id);
            return Err(Rejected::new(Code::NameTaken, message, "choose another --name").field("name"));
        }
        let runner = RunnerRecord { project: self.project.clone(), name, reason: String::new(), ..runner };
        tx.runner_event(EventKind::RunnerAdopted, &runner, "");
        tx.put_runner(runner);
        // Adoption has no reply of its own. It uses that of a restart, which holds only the id of the runner.
        Ok(Success { reply: Reply::Restarted(id), stored: StoredReply::Restarted(id) })
    }
}

impl AdoptRunner {
    fn check_quota(&self, tx: &Tx<'_>) -> Result<(), Rejected> {
        let max = known_project(tx.state(), &self.project)?.max_runners;
        let admitted = tx.state().admitted(&self.project);
        if admitted < max {
            return Ok(());
        }
        let message = format!("project {} has {admitted} of {max} runners", self.project);
        let next = format!("raise it with `stratavore quotas set {} max-runners N`", self.project);
        Err(Rejected::new(Code::QuotaReached, message, next))
    }
}

fn check_orphan(runner: &RunnerRecord) -> Result<(), Rejected> {
    if !runner.is_live() {
        let message = format!("runner {} ({}) has ended", runner.name, runner.id);
        return Err(Rejected::new(Code::RunnerEnded, message, "launch a new one").field("runner"));
    }
    if runner.project.as_str() != ORPHANED {
        let message = format!("runner {} already belongs to project {}", runner.id, runner.project);
        let next = format!("list orphans with `stratavore runners --project {ORPHANED}`");
        return Err(Rejected::new(Code::BadArgument, message, next).field("runner"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::Lab;
    use crate::{Command, Epoch, RunnerId, RunnerState};

    fn adopt(lab: &mut Lab, runner: RunnerId, name: Option<&str>) -> Result<Reply, Rejected> {
        let (runner, project) = (runner.to_string(), "web".parse().unwrap());
        let name = name.map(|name| name.parse().unwrap());
        lab.user(Command::AdoptRunner(AdoptRunner { runner, project, name }))
    }

    fn orphan(lab: &mut Lab) -> RunnerId {
        let host = lab.host("a", 4);
        lab.create_project("web", 1).unwrap();
        let unknown_runner = lab.fresh_runner_id();
        let epoch = Epoch { incarnation: 1, index: 900 };
        lab.connect(host, "boot-a", 2, vec![lab.observed(unknown_runner, epoch, 3, RunnerState::Running)]);
        unknown_runner
    }

    #[test]
    fn p14_an_orphan_gets_a_project_and_a_name_and_runs_on() {
        let mut lab = Lab::new();
        let unknown_runner = orphan(&mut lab);
        let before = lab.state.runner(unknown_runner).unwrap().clone();
        adopt(&mut lab, unknown_runner, Some("found")).unwrap();
        let after = lab.state.runner(unknown_runner).unwrap().clone();
        assert_eq!((after.project.as_str(), after.name.as_str()), ("web", "found"));
        assert_eq!((after.epoch, after.state, after.host), (before.epoch, before.state, before.host));
        assert_eq!(lab.events_of(EventKind::RunnerAdopted), 1);
        assert_eq!(adopt(&mut lab, unknown_runner, None).unwrap_err().code, Code::BadArgument);
    }

    #[test]
    fn names_and_quotas_hold_for_orphans_too() {
        let mut lab = Lab::new();
        let unknown_runner = orphan(&mut lab);
        let launched = lab.launch("web", 1)[0];
        let name = lab.state.runner(launched).unwrap().name.to_string();
        assert_eq!(adopt(&mut lab, unknown_runner, None).unwrap_err().code, Code::QuotaReached);
        lab.set_quota("web", 2).unwrap();
        assert_eq!(adopt(&mut lab, unknown_runner, Some(&name)).unwrap_err().code, Code::NameTaken);
        adopt(&mut lab, unknown_runner, None).unwrap();
    }
}
