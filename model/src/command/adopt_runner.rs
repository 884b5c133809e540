//! The replicated command `AdoptRunner`, which implements `stratavore runners adopt`. It gives a project and a name to an orphan.
//!
//! An *orphan* is a runner that a host reported but the cluster did not know, for example after a restore from a backup (rule P14
//! in docs/internals/protocol.md). Orphans are kept in the placeholder project [`ORPHANED`].

use serde::Serialize;

use super::host_connect::ORPHANED;
use crate::apply::dedup::StoredReply;
use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::id::{ProjectName, RunnerName};
use crate::migration::OldRule;
use crate::runner::RunnerRecord;
use crate::runner::lifecycle::admit_waiting;
use crate::session::{SessionRecord, session_of_runner};
use crate::state::canonical::Format;
use crate::state::query::{require_project, resolve_runner};

/// Moves an orphan into a project. From then on the runner counts against that project's quota. It keeps running on its host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct AdoptRunner {
    /// The orphan's id, a unique prefix of its id, or its name.
    pub runner: String,
    pub project: ProjectName,
    /// The new name. With `None` the runner keeps its generated name.
    pub name: Option<RunnerName>,
}

impl CommandHandler for AdoptRunner {
    const NAME: &'static str = "adopt_runner";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    // This command is refused while the backlog is full.
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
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
        let is_old = tx.state().has_old_rule(OldRule::FirstRecoveries);
        // The cluster adopts an orphan that runs a session by itself. A person who does so too gets the same result.
        let session = session_of_runner(tx.state(), &runner).cloned().filter(|_| {
            !is_old
                && runner.is_live()
                && runner.placed_in_incarnation.is_none()
                && runner.epoch.is_some()
                && runner.project == self.project
        });
        if session.is_none() {
            check_orphan(&runner)?;
            self.check_quota(tx)?;
        }
        let name = self.name.clone().unwrap_or_else(|| runner.name.clone());
        if let Some(other) = tx.state().live_runner_named(&name).filter(|other| other.id != id) {
            let message = format!("a live runner ({}) is called {name}", other.id);
            return Err(Rejected::new(Code::NameTaken, message, "choose another --name").with_field("name"));
        }
        // `reason` explains the runner's state. It is cleared because it said that the runner is an orphan.
        let former_project = runner.project.clone();
        if let Some(session) = session {
            tx.put(SessionRecord { name: name.clone(), ..session }.into());
        }
        let runner = RunnerRecord { project: self.project.clone(), name, reason: String::new(), ..runner };
        tx.emit_runner_event(EventKind::RunnerAdopted, &runner, "");
        tx.put_runner(runner);
        if !is_old {
            admit_waiting(tx, &former_project);
        }
        // Nothing is restarted. Adoption reuses the `Restarted` reply, because that reply holds only the id of the runner.
        // `stored` is the copy of the reply that is kept to answer retries.
        Ok(Success { reply: Reply::Restarted(id), stored: StoredReply::Restarted(id) })
    }
}

impl AdoptRunner {
    fn check_quota(&self, tx: &Tx<'_>) -> Result<(), Rejected> {
        let max_runners = require_project(tx.state(), &self.project)?.max_runners;
        let runner_count = tx.state().admitted_runner_count(&self.project);
        if runner_count < max_runners {
            return Ok(());
        }
        let message = format!("project {} has {runner_count} of {max_runners} runners", self.project);
        let advice =
            format!("to raise the quota, run `stratavore quotas set {} max-runners N`", self.project);
        Err(Rejected::new(Code::QuotaReached, message, advice))
    }
}

fn check_orphan(runner: &RunnerRecord) -> Result<(), Rejected> {
    if !runner.is_live() {
        let message = format!("runner {} ({}) has ended", runner.name, runner.id);
        return Err(Rejected::new(Code::RunnerEnded, message, "launch a new runner").with_field("runner"));
    }
    if runner.project.as_str() != ORPHANED {
        let message = format!("runner {} already belongs to project {}", runner.id, runner.project);
        let advice = format!("to list the orphans, run `stratavore runners --project {ORPHANED}`");
        return Err(Rejected::new(Code::BadArgument, message, advice).with_field("runner"));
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
        lab.apply_as_admin(Command::AdoptRunner(AdoptRunner { runner, project, name }))
    }

    /// Creates the project `web`, and a host that reports a runner that the cluster does not know.
    fn create_orphan(lab: &mut Lab) -> RunnerId {
        let (slots, max_runners) = (4, 1);
        let host = lab.add_connected_host("a", slots);
        lab.create_project("web", max_runners).unwrap();
        let unknown_runner = lab.fresh_runner_id();
        let epoch = Epoch { incarnation: 1, index: 900 };
        let (boot_id, connection_number, revision) = ("boot-a", 2, 3);
        let report = lab.build_observation(unknown_runner, epoch, revision, RunnerState::Running);
        lab.connect(host, boot_id, connection_number, vec![report]);
        unknown_runner
    }

    #[test]
    fn p14_an_orphan_gets_a_project_and_a_name_and_keeps_running() {
        let mut lab = Lab::new();
        let unknown_runner = create_orphan(&mut lab);
        let before = lab.state.runner(unknown_runner).unwrap().clone();
        adopt(&mut lab, unknown_runner, Some("new-name")).unwrap();
        let after = lab.state.runner(unknown_runner).unwrap().clone();
        assert_eq!((after.project.as_str(), after.name.as_str()), ("web", "new-name"));
        assert_eq!((after.epoch, after.state, after.host), (before.epoch, before.state, before.host));
        assert_eq!(lab.events_of(EventKind::RunnerAdopted), 1);
        assert_eq!(adopt(&mut lab, unknown_runner, None).unwrap_err().code, Code::BadArgument);
    }

    #[test]
    fn adoption_admits_the_runner_that_waits_for_the_orphans_place() {
        let mut lab = Lab::new();
        let orphan = create_orphan(&mut lab);
        lab.set_quota(ORPHANED, 1).unwrap();
        let waiting = lab.launch(ORPHANED, 1)[0];
        assert!(!lab.state.runner(waiting).unwrap().admitted);
        adopt(&mut lab, orphan, None).unwrap();
        assert!(lab.state.runner(waiting).unwrap().admitted);
    }

    #[test]
    fn adoption_is_refused_if_the_quota_is_reached_or_the_name_is_taken() {
        let mut lab = Lab::new();
        let unknown_runner = create_orphan(&mut lab);
        let launched = lab.launch("web", 1)[0];
        let name = lab.state.runner(launched).unwrap().name.to_string();
        assert_eq!(adopt(&mut lab, unknown_runner, None).unwrap_err().code, Code::QuotaReached);
        lab.set_quota("web", 2).unwrap();
        assert_eq!(adopt(&mut lab, unknown_runner, Some(&name)).unwrap_err().code, Code::NameTaken);
        adopt(&mut lab, unknown_runner, None).unwrap();
    }
}
