//! The replicated command `SetQuota`, behind `stratavore quotas set` for a project's `max-runners`. A project may have only so many runners
//! at once; a runner that counts towards that limit is `admitted` and holds a quota place. An operator can exempt a runner from quotas
//! and budgets; the field `god` of its spec then holds the reason, and is empty otherwise.

use std::cmp::Reverse;

use serde::Serialize;

use super::create_project::check_quota;
use crate::audit::Arguments;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, VERSION_6, hash};
use crate::event::EventKind;
use crate::id::ProjectName;
use crate::lifecycle::admit_waiting;
use crate::project::ProjectRecord;
use crate::query::known_project;
use crate::row::Row;
use crate::runner::{QUOTA_REACHED, RunnerRecord, RunnerState};
use crate::tx::Tx;

/// Sets how many runners of a project may be live at a time. Lowering the number ends no runner; runners that have not started wait.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SetQuota {
    pub project: ProjectName,
    pub max_runners: u32,
}

impl CommandHandler for SetQuota {
    const NAME: &'static str = "set_quota";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn project(&self) -> Option<&ProjectName> {
        Some(&self.project)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("project", &self.project);
        audit.add("max_runners", self.max_runners);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let project = known_project(tx.state(), &self.project)?.clone();
        check_quota(self.max_runners)?;
        let reason = format!("max_runners {} -> {}", project.max_runners, self.max_runners);
        tx.put(Row::from(ProjectRecord { max_runners: self.max_runners, ..project }));
        tx.project_event(EventKind::QuotaSet, &self.project, &reason);
        // Older nodes do not withdraw places, so this waits until the whole cluster is at version 6 or later.
        if tx.state().is_at(VERSION_6) {
            self.withdraw_surplus_places(tx);
        }
        admit_waiting(tx, &self.project);
        Ok(Success::project(self.project.clone()))
    }
}

impl SetQuota {
    /// If more runners are admitted than the new quota allows, takes the quota places of pending ones back, newest first.
    fn withdraw_surplus_places(&self, tx: &mut Tx<'_>) {
        let surplus = tx.state().admitted(&self.project).saturating_sub(self.max_runners) as usize;
        let may_withdraw = |runner: &&RunnerRecord| {
            runner.admitted && runner.state == RunnerState::Pending && runner.spec.god.is_empty()
        };
        let mut pending: Vec<_> =
            tx.state().runners_of(&self.project).filter(may_withdraw).cloned().collect();
        pending.sort_by_key(|runner| Reverse((runner.queued, runner.id)));
        for runner in pending.into_iter().take(surplus) {
            tx.runner_event(EventKind::RunnerQueued, &runner, QUOTA_REACHED);
            tx.put_runner(RunnerRecord { admitted: false, reason: QUOTA_REACHED.into(), ..runner });
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::Code;
    use crate::command::VERSION_6;
    use crate::lab::Lab;
    use crate::runner::QUOTA_REACHED;

    #[test]
    fn p22_raising_admits_who_waited_longest_and_lowering_takes_back_since_version_6() {
        for (version, still_admitted) in [(5, 2), (VERSION_6, 1)] {
            let mut lab = crate::lab::founded_at(version);
            lab.create_project("web", 1).unwrap();
            let runners = lab.launch("web", 3);
            assert_eq!(lab.state.admitted(&lab.project("web").name), 1);
            lab.set_quota("web", 2).unwrap();
            assert!(lab.state.runner(runners[1]).unwrap().admitted);
            assert!(!lab.state.runner(runners[2]).unwrap().admitted);
            lab.set_quota("web", 1).unwrap();
            assert_eq!(lab.state.admitted(&lab.project("web").name), still_admitted);
        }
    }

    #[test]
    fn a_lowered_quota_applies_to_pending_runners() {
        let mut lab = Lab::new();
        let host = lab.host("a", 9);
        lab.create_project("web", 5).unwrap();
        let runners = lab.launch("web", 4);
        lab.assign(runners[3], host).unwrap();
        lab.set_quota("web", 2).unwrap();
        lab.assign(runners[0], host).unwrap();
        for waiting in &runners[1..3] {
            assert_eq!(lab.assign(*waiting, host).unwrap_err(), QUOTA_REACHED);
            assert_eq!(lab.state.runner(*waiting).unwrap().reason, QUOTA_REACHED);
        }
        lab.set_quota("web", 3).unwrap();
        lab.assign(runners[1], host).unwrap();
        // With the quota below the number running, nothing ends and nothing starts.
        lab.set_quota("web", 1).unwrap();
        assert_eq!(lab.state.admitted(&lab.project("web").name), 3);
    }

    #[test]
    fn refuses_zero_and_unknown_projects() {
        let mut lab = Lab::new();
        lab.create_project("web", 1).unwrap();
        assert_eq!(lab.set_quota("web", 0).unwrap_err().code, Code::BadArgument);
        assert_eq!(lab.set_quota("nope", 1).unwrap_err().code, Code::ProjectNotFound);
    }
}
