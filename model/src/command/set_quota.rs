//! The replicated command `SetQuota`, which implements `stratavore quotas set PROJECT max-runners N`.

use std::cmp::Reverse;

use serde::Serialize;

use super::create_project::check_max_runners;
use crate::apply::tx::Tx;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::id::ProjectName;
use crate::migration::OldRule;
use crate::project::ProjectRecord;
use crate::runner::lifecycle::admit_waiting;
use crate::runner::{QUOTA_REACHED, RunnerRecord, RunnerState};
use crate::state::canonical::Format;
use crate::state::query::require_project;
use crate::state::row::Row;

/// Sets a project's quota. Lowering it does not stop any runner; it affects only runners that have not started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SetQuota {
    pub project: ProjectName,
    pub max_runners: u32,
}

impl CommandHandler for SetQuota {
    const NAME: &'static str = "set_quota";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    // This command is refused while the backlog is full.
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    // The hash is used to check that a retried request has the same content as the original.
    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn project(&self) -> Option<&ProjectName> {
        Some(&self.project)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("project", &self.project);
        audit.add("max_runners", self.max_runners);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let project = require_project(tx.state(), &self.project)?.clone();
        check_max_runners(self.max_runners)?;
        let reason = format!("max_runners {} -> {}", project.max_runners, self.max_runners);
        tx.put(Row::from(ProjectRecord { max_runners: self.max_runners, ..project }));
        tx.emit_project_event(EventKind::QuotaSet, &self.project, &reason);
        if !tx.state().has_old_rule(OldRule::SurplusAdmissionsStay) {
            self.revoke_surplus_admissions(tx);
        }
        admit_waiting(tx, &self.project);
        Ok(Success::with_project_name(self.project.clone()))
    }
}

impl SetQuota {
    /// If more runners are admitted than the new quota allows, revokes the admission of runners that have no host yet
    /// (`Pending`), beginning at the back of the queue.
    fn revoke_surplus_admissions(&self, tx: &mut Tx<'_>) {
        let surplus =
            tx.state().admitted_runner_count(&self.project).saturating_sub(self.max_runners) as usize;
        let is_revocable = |runner: &&RunnerRecord| {
            runner.admitted && runner.state == RunnerState::Pending && runner.spec.exemption.is_empty()
        };
        let mut pending: Vec<_> =
            tx.state().live_runners_of(&self.project).filter(is_revocable).cloned().collect();
        // `queued` is the runner's place in the queue.
        pending.sort_by_key(|runner| Reverse((runner.queued, runner.id)));
        for runner in pending.into_iter().take(surplus) {
            tx.emit_runner_event(EventKind::RunnerQueued, &runner, QUOTA_REACHED);
            tx.put_runner(RunnerRecord { admitted: false, reason: QUOTA_REACHED.into(), ..runner });
        }
    }
}

#[cfg(test)]
mod tests {
    //! `Lab` is an in-memory cluster. The number that its methods take is the quota for `create_project`, the number of runners
    //! for `launch`, and the host's capacity in runners for `add_connected_host`. `assign` places a runner on a host. The prefix
    //! `p22_` refers to rule P22 in docs/internals/protocol.md.

    use crate::Code;
    use crate::lab::Lab;
    use crate::runner::QUOTA_REACHED;

    #[test]
    fn p22_a_higher_quota_admits_the_oldest_runner_and_from_version_6_a_lower_quota_revokes_admissions() {
        for (version, still_admitted) in [(5, 2), (6, 1)] {
            let mut lab = crate::lab::lab_at_cluster_version(version);
            lab.create_project("web", 1).unwrap();
            let runners = lab.launch("web", 3);
            assert_eq!(lab.state.admitted_runner_count(&lab.project("web").name), 1);
            lab.set_quota("web", 2).unwrap();
            assert!(lab.state.runner(runners[1]).unwrap().admitted);
            assert!(!lab.state.runner(runners[2]).unwrap().admitted);
            lab.set_quota("web", 1).unwrap();
            assert_eq!(lab.state.admitted_runner_count(&lab.project("web").name), still_admitted);
        }
    }

    #[test]
    fn a_lowered_quota_applies_to_pending_runners() {
        let mut lab = Lab::new();
        let host = lab.add_connected_host("a", 9);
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
        // Three runners have a host. A quota below that number leaves all three admitted.
        lab.set_quota("web", 1).unwrap();
        assert_eq!(lab.state.admitted_runner_count(&lab.project("web").name), 3);
    }

    #[test]
    fn a_quota_of_zero_and_an_unknown_project_are_refused() {
        let mut lab = Lab::new();
        lab.create_project("web", 1).unwrap();
        assert_eq!(lab.set_quota("web", 0).unwrap_err().code, Code::BadArgument);
        assert_eq!(lab.set_quota("nope", 1).unwrap_err().code, Code::ProjectNotFound);
    }
}
