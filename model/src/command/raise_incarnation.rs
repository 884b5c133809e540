//! The replicated command `RaiseIncarnation` is the first entry after a recovery (rule P1 in docs/protocol.md). A recovery is a restore
//! from a backup or a forced recovery of a lost quorum; both can lose the newest log entries. The incarnation is a number that each
//! recovery raises; epochs and event ids are compared by it first.
//!
//! An epoch is one start of a runner. A host epoch is the period from a host's admission until it reboots or is fenced, which means that
//! the leader declares its runners dead. A host sends the full list of its runners when it connects; until then it is `unlisted`.

use std::sync::Arc;

use super::host_unreachable::mark_unreachable;
use crate::cluster::ClusterRecord;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::host::{HostRecord, HostState};
use crate::id::Incarnation;
use crate::lifecycle::unplaced;
use crate::reply::{Code, Rejected, Reply};
use crate::row::Row;
use crate::runner::{RunnerRecord, RunnerState, Want};
use crate::token::{TokenRecord, TokenState};
use crate::tx::Tx;

/// Raises the incarnation, so that all later epochs and event ids sort after the earlier ones.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaiseIncarnation {
    /// The new incarnation. It must be above the current one.
    pub n: u64,
    /// Random bytes that tell two recoveries with the same `n` apart.
    pub nonce: [u8; 16],
    /// The reason that the event shows.
    pub reason: String,
}

impl CommandHandler for RaiseIncarnation {
    const NAME: &'static str = "raise_incarnation";
    const ALLOWED_SENDERS: Senders = Senders::System;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let Some(cluster) = tx.state().cluster().cloned() else {
            return Err(Rejected::new(Code::NotInitialized, "there is no cluster here yet", ""));
        };
        if self.n <= cluster.incarnation.n {
            let message =
                format!("incarnation {} is not above the present {}", self.n, cluster.incarnation.n);
            return Err(Rejected::new(Code::OlderIncarnation, message, "start this node on its own data"));
        }
        let raised_at_index = tx.position.index;
        tx.put(Row::Cluster(Arc::new(ClusterRecord {
            incarnation: Incarnation { n: self.n, nonce: self.nonce },
            raised_at_index,
            ..cluster
        })));
        tx.event(EventKind::ClusterRecovered, &self.reason);
        revoke_unused_tokens(tx);
        requeue_starting_runners(tx);
        end_host_epochs(tx);
        Ok(Success::done(Reply::Done))
    }
}

/// Revokes all unused join tokens. After a recovery such a token may have been used in the lost entries (rule P30), and after a clock reset
/// its expiry time is wrong (rule P4).
pub(crate) fn revoke_unused_tokens(tx: &mut Tx<'_>) {
    let unused = tx.state().tokens().filter(|token| token.state == TokenState::Unused);
    let unused: Vec<_> = unused.cloned().collect();
    for token in unused {
        tx.event(EventKind::TokenRevoked, &format!("token {}", token.id));
        let state = TokenState::Revoked { at: tx.now() };
        tx.put(Row::from(TokenRecord { state, ..token }));
    }
}

/// Puts runners back in the queue if they were placed but not yet reported running. The lost entries may have placed them elsewhere. A
/// host that has one of them will report it in its list (rule P30).
fn requeue_starting_runners(tx: &mut Tx<'_>) {
    let is_starting =
        |runner: &&RunnerRecord| runner.state == RunnerState::Starting && runner.want == Want::Run;
    let runners: Vec<_> = tx.state().runners().filter(is_starting).cloned().collect();
    for runner in runners {
        let runner = unplaced(runner);
        tx.runner_event(EventKind::RunnerQueued, &runner, "cluster_recovered");
        tx.put_runner(runner);
    }
}

/// Ends every host epoch, so that each host must send its list again. What the hosts run may differ from what is recorded here (rule P30).
fn end_host_epochs(tx: &mut Tx<'_>) {
    let is_member = |host: &&HostRecord| host.state != HostState::Removed;
    let hosts: Vec<_> = tx.state().hosts().filter(is_member).cloned().collect();
    for host in hosts {
        // `fenced` records the host epoch that ended last.
        let fenced = host.host_epoch.or(host.fenced);
        let host = HostRecord { host_epoch: None, fenced, unlisted: true, unknown_runners: 0, ..host };
        // A host that has never connected (`Joined`) is `unlisted` too, since it may have connected in the lost entries.
        if host.state == HostState::Joined { tx.put_host(host) } else { mark_unreachable(tx, host) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::Lab;
    use crate::{Command, RunnerState};

    fn raise(n: u64) -> Command {
        Command::RaiseIncarnation(RaiseIncarnation { n, nonce: [9; 16], reason: "quorum lost".into() })
    }

    #[test]
    fn p30_a_token_from_before_the_recovery_is_revoked() {
        let mut lab = Lab::new();
        let unused = lab.token(crate::Role::User);
        lab.system(raise(2)).unwrap();
        assert_eq!(lab.join_user(unused, "late").unwrap_err().code, Code::TokenRevoked);
    }

    #[test]
    fn p1_the_incarnation_only_increases() {
        let mut lab = Lab::new();
        assert_eq!(lab.system(raise(1)).unwrap_err().code, Code::OlderIncarnation);
        lab.system(raise(3)).unwrap();
        assert_eq!(lab.state.incarnation(), 3);
        assert_eq!(lab.events_of(EventKind::ClusterRecovered), 1);
    }

    #[test]
    fn p30_nothing_from_before_is_placed_until_every_host_has_listed() {
        let mut lab = Lab::new();
        let (a, b) = (lab.host("a", 4), lab.host("b", 4));
        lab.create_project("web", 5).unwrap();
        let old = lab.launch("web", 1)[0];
        lab.system(raise(2)).unwrap();
        lab.connect(a, "boot-a", 2, vec![]);
        let new = lab.launch("web", 1)[0];
        assert!(lab.assign(old, a).is_err(), "a runner of the backup was placed too early");
        assert_eq!(lab.assign(new, a).unwrap().incarnation, 2);
        lab.connect(b, "boot-b", 2, vec![]);
        lab.assign(old, a).unwrap();
    }

    #[test]
    fn p30_a_starting_runner_is_not_sent_before_every_host_has_listed() {
        let mut lab = Lab::new();
        lab.create_project("web", 5).unwrap();
        let (a, b) = lab.two_hosts(4);
        let (runner, placed) = lab.placed(a, crate::OnDisconnect::Stop, false);
        lab.system(raise(2)).unwrap();
        lab.connect(a, "boot-a", 2, vec![]);
        assert!(crate::query::desired(&lab.state, a).is_empty(), "the other host may have it");
        let later = crate::Epoch { index: placed.index + 50, ..placed };
        lab.connect(b, "boot-b", 2, vec![lab.observed(runner, later, 3, RunnerState::Running)]);
        let record = lab.state.runner(runner).unwrap();
        assert_eq!((record.epoch, record.host, record.state), (Some(later), Some(b), RunnerState::Running));
    }

    #[test]
    fn p30_a_restart_also_waits_for_a_host_that_never_connected() {
        let mut lab = Lab::new();
        let a = lab.host("a", 4);
        let joined = lab.join_host("b", 4);
        lab.create_project("web", 5).unwrap();
        let (ended, epoch) = lab.placed(a, crate::OnDisconnect::Keep, true);
        lab.report(a, vec![lab.observed(ended, epoch, 2, RunnerState::Terminated)]).unwrap();
        lab.system(raise(2)).unwrap();
        lab.connect(a, "boot-a", 2, vec![]);
        lab.restart(ended).unwrap();
        assert!(lab.assign(ended, a).is_err(), "the other host may have it");
        lab.connect(joined, "boot-b", 1, vec![]);
        lab.assign(ended, a).unwrap();
    }

    #[test]
    fn p30_a_runner_launched_after_the_recovery_restarts_without_waiting() {
        let mut lab = Lab::new();
        let a = lab.host("a", 4);
        lab.host("b", 4);
        lab.create_project("web", 5).unwrap();
        lab.system(raise(2)).unwrap();
        lab.connect(a, "boot-a", 2, vec![]);
        let (newer, epoch) = lab.placed(a, crate::OnDisconnect::Keep, true);
        lab.report(a, vec![lab.observed(newer, epoch, 2, RunnerState::Terminated)]).unwrap();
        lab.restart(newer).unwrap();
        assert!(lab.assign(newer, a).unwrap() > epoch);
    }

    #[test]
    fn p30_what_was_started_again_in_the_lost_history_is_adopted_not_killed() {
        let mut lab = Lab::new();
        let a = lab.host("a", 4);
        lab.create_project("web", 5).unwrap();
        let (runner, epoch) = lab.placed(a, crate::OnDisconnect::Keep, true);
        lab.report(a, vec![lab.observed(runner, epoch, 2, RunnerState::Terminated)]).unwrap();
        let name = lab.state.runner(runner).unwrap().name.clone();
        let mut launch = lab.launch_command("web", 1);
        launch.name = Some(name);
        lab.user(Command::Launch(launch)).unwrap();
        lab.system(raise(2)).unwrap();
        let later = crate::Epoch { incarnation: 1, index: 900 };
        lab.connect(a, "boot-a", 2, vec![lab.observed(runner, later, 3, RunnerState::Running)]);
        let record = lab.state.runner(runner).unwrap();
        assert_eq!((record.state, record.epoch), (RunnerState::Running, Some(later)));
        assert_eq!(record.name.to_string(), format!("orphaned-{runner}"), "its name is another's now");
        assert_eq!(crate::query::desired(&lab.state, a)[0].want, crate::query::DesiredWant::Run);
    }

    #[test]
    fn p13_p30_after_a_recovery_nothing_is_fenced_before_the_shims_say_that_they_hold_deadlines() {
        let mut lab = Lab::new();
        lab.create_project("web", 5).unwrap();
        let (a, _) = lab.two_hosts(4);
        let (runner, epoch) = lab.placed(a, crate::OnDisconnect::Stop, true);
        lab.system(raise(2)).unwrap();
        assert_eq!(lab.fence(a, u64::MAX, &[runner]).unwrap_err().code, Code::LeaseUnbounded);
        lab.connect(a, "boot-a", 2, vec![lab.observed(runner, epoch, 1, RunnerState::Running)]);
        assert_eq!(lab.fence(a, u64::MAX, &[runner]).unwrap_err().code, Code::LeaseUnbounded);
        lab.lease_bounded(a).unwrap();
        lab.fence(a, u64::MAX, &[runner]).unwrap();
    }

    #[test]
    fn p30_a_runner_that_a_host_has_is_adopted() {
        let mut lab = Lab::new();
        let host = lab.host("a", 4);
        lab.create_project("web", 5).unwrap();
        let runner = lab.launch("web", 1)[0];
        lab.system(raise(2)).unwrap();
        // Its placement was in the part of the log that is lost.
        let epoch = crate::Epoch { incarnation: 1, index: 900 };
        lab.connect(host, "boot-a", 2, vec![lab.observed(runner, epoch, 3, RunnerState::Running)]);
        let record = lab.state.runner(runner).unwrap();
        assert_eq!(
            (record.state, record.epoch, record.host),
            (RunnerState::Running, Some(epoch), Some(host))
        );
    }
}
