//! The replicated command `StopWaitingForHost` ends the cluster's wait for a host's list of runners after a recovery (rule P30 in
//! docs/internals/protocol.md).
//!
//! A recovery can lose the newest Raft log entries, so a runner that seems to be waiting for a host might already be running on
//! one. To avoid starting it twice, the cluster starts no runner from before the recovery until every host has listed its
//! runners. If a host stays silent for so long that all its runners must have stopped, the leader proposes this command.

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::host::lease::has_silence_outlasted;
use crate::host::{HostRecord, LeaseBound};
use crate::id::HostId;
use crate::runner::OnDisconnect;

use super::report::require_member_host;

/// Stops waiting for the host's list of runners.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StopWaitingForHost {
    pub host: HostId,
    /// How long the host has been silent, measured by the leader's clock within the current Raft term.
    pub waited_ms: u64,
}

impl CommandHandler for StopWaitingForHost {
    // The cluster forgoes (does without) the host's list of runners.
    const NAME: &'static str = "forgo_list";
    const ALLOWED_SENDERS: Senders = Senders::System;
    // The command is the leader's own decision, so it is valid only in the Raft term in which it was made.
    const NEEDS_TERM: bool = true;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let host = require_member_host(tx, self.host)?;
        // There is nothing to do if the host has sent its list, or if the wait has already ended.
        if !host.is_runner_list_missing {
            return Ok(Success::done(Reply::Host(self.host)));
        }
        // Below, `NotCoverable` means that the cluster cannot be sure that the host's runners have stopped.
        if let Some(why) = why_list_is_required(tx, &host) {
            let message = format!("host {} must first send its list of runners: {why}", host.name);
            let advice = "bring the host back, or declare it dead by running `stratavore hosts declare-dead`";
            return Err(Rejected::new(Code::NotCoverable, message, advice));
        }
        // After the longest hold that any runner can have, every `stop` runner of the host has stopped.
        let longest_hold_ms = tx.state().cluster().map_or(u64::MAX, |cluster| cluster.lease.hold_max_ms);
        if !has_silence_outlasted(longest_hold_ms, self.waited_ms) {
            let message =
                format!("host {}: waited only {} of {longest_hold_ms} ms", host.name, self.waited_ms);
            return Err(Rejected::new(Code::NotCoverable, message, "the leader keeps waiting"));
        }
        tx.emit_host_event(EventKind::HostWaitEnded, &host, "");
        tx.put_host(HostRecord { is_runner_list_missing: false, ..host });
        Ok(Success::done(Reply::Host(self.host)))
    }
}

/// Waiting cannot replace the host's list if the host might have a runner that outlasts the wait (rule P30). Returns the reason why
/// the host might have such a runner, or `None` if it cannot have one.
fn why_list_is_required(tx: &Tx<'_>, host: &HostRecord) -> Option<&'static str> {
    // If the cluster has just one host, the lease is unbounded, and holds are not enforced.
    if host.lease.bound != LeaseBound::Bounded {
        return Some("its lease is unbounded");
    }
    // Cluster maintenance extends the lease and the holds, so a runner could outlast the usual longest hold.
    if host.lease.max_extension_ms > 0 {
        return Some("its lease was extended for maintenance");
    }
    if !host.kill_mechanism.is_strong() {
        // The host has no reliable way to kill all processes of a runner, so it treats every runner as `keep` (rule P11). The
        // recovered state might show no runner on the host, but a lost log entry might have started one there.
        return Some("it treats every runner as `keep`");
    }
    let is_keep = |on_disconnect| on_disconnect == OnDisconnect::Keep;
    if tx.state().runners_on(host.id).any(|runner| is_keep(runner.on_disconnect)) {
        return Some("it had `keep` runners");
    }
    // The recovered state can contain `keep` runners that are on no host. A lost log entry might have started one of them on this
    // host. That is only possible if the runner was queued before the recovery. `raised_at_index` is the recovery's log index.
    let recovery_index = tx.state().cluster().map_or(0, |cluster| cluster.raised_at_index);
    let might_have_keep_runner = tx.state().runners().any(|runner| {
        is_keep(runner.spec.on_disconnect)
            && runner.queued.index <= recovery_index
            && runner.occupied_host().is_none()
    });
    might_have_keep_runner.then_some("it might have `keep` runners")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OnDisconnect::{Keep, Stop};
    use crate::command::RaiseIncarnation;
    use crate::lab::Lab;
    use crate::{Command, RunnerId};

    /// The shortest wait that the command accepts: the default longest hold, plus 1 % for clock drift.
    const REQUIRED_WAIT_MS: u64 = 606_000;

    /// Simulates a cluster just after a recovery. Returns the cluster, its two hosts, and a runner that has `policy` and runs on
    /// the first host.
    fn recovered_cluster(policy: OnDisconnect) -> (Lab, HostId, HostId, RunnerId) {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (slots_per_host, is_running) = (4, true);
        let (a, b) = lab.two_hosts(slots_per_host);
        let (runner, _) = lab.place_runner(a, policy, is_running);
        record_recovery(&mut lab);
        (lab, a, b, runner)
    }

    /// Records a recovery. The cluster numbers its recoveries with a counter, the incarnation.
    fn record_recovery(lab: &mut Lab) {
        let raise = RaiseIncarnation { n: 2, nonce: [9; 16], reason: "quorum lost".into() };
        lab.apply_as_system(Command::RaiseIncarnation(raise)).unwrap();
    }

    fn stop_waiting(lab: &mut Lab, host: HostId, waited_ms: u64) -> Result<Reply, Rejected> {
        lab.apply_as_system(Command::StopWaitingForHost(StopWaitingForHost { host, waited_ms }))
    }

    #[test]
    fn p30_the_wait_for_a_host_without_keep_runners_ends_after_the_longest_hold() {
        let (mut lab, a, b, _) = recovered_cluster(Stop);
        assert_eq!(stop_waiting(&mut lab, a, REQUIRED_WAIT_MS - 1).unwrap_err().code, Code::NotCoverable);
        stop_waiting(&mut lab, a, REQUIRED_WAIT_MS).unwrap();
        // Repeating the command succeeds and changes nothing.
        stop_waiting(&mut lab, a, 0).unwrap();
        assert_eq!(lab.events_of(EventKind::HostWaitEnded), 1);
        assert_eq!(lab.state.hosts_without_runner_list().collect::<Vec<_>>(), [b]);
        stop_waiting(&mut lab, b, REQUIRED_WAIT_MS).unwrap();
    }

    #[test]
    fn p30_a_host_that_cannot_reliably_kill_runners_must_send_its_list() {
        let mut lab = Lab::new();
        let (a, b) = lab.two_hosts(4);
        let mut connect = lab.connect_command(a, "boot-a", 2, None, vec![]);
        connect.facts.kill_mechanism = crate::KillMechanism::Weak;
        lab.as_host(a, Command::HostConnect(connect)).unwrap();
        record_recovery(&mut lab);
        assert_eq!(stop_waiting(&mut lab, a, u64::MAX).unwrap_err().code, Code::NotCoverable);
        stop_waiting(&mut lab, b, REQUIRED_WAIT_MS).unwrap();
    }

    #[test]
    fn p30_a_host_with_keep_runners_must_send_its_list_or_be_declared_dead() {
        let (mut lab, a, b, _) = recovered_cluster(Keep);
        assert_eq!(stop_waiting(&mut lab, a, u64::MAX).unwrap_err().code, Code::NotCoverable);
        lab.apply_as_admin(Command::DeclareHostDead(crate::command::DeclareHostDead {
            host: "a".into(),
            seen: None,
        }))
        .unwrap();
        assert_eq!(lab.state.hosts_without_runner_list().collect::<Vec<_>>(), [b]);
        // With host `a` declared dead, its `keep` runner is on no host in the recovered state. But before the recovery, a log
        // entry that is now lost might have started that runner on host `b`. So `b` must send its list.
        assert_eq!(stop_waiting(&mut lab, b, u64::MAX).unwrap_err().code, Code::NotCoverable);
    }

    #[test]
    fn p30_no_wait_is_long_enough_if_the_lease_is_unbounded_or_extended() {
        let mut lab = Lab::new();
        // This cluster has just one host, so the host's lease is unbounded.
        let host = lab.add_connected_host("a", 4);
        record_recovery(&mut lab);
        assert_eq!(stop_waiting(&mut lab, host, u64::MAX).unwrap_err().code, Code::NotCoverable);
        let mut lab = Lab::new();
        let (a, _) = lab.two_hosts(4);
        lab.set_maintenance(1000).unwrap();
        record_recovery(&mut lab);
        assert_eq!(stop_waiting(&mut lab, a, u64::MAX).unwrap_err().code, Code::NotCoverable);
    }
}
