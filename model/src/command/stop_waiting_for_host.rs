//! The replicated command `StopWaitingForHost` stops waiting for a host to send its list of runners after a recovery (rule P30 in
//! docs/protocol.md). A recovery is a restore from a backup or a forced recovery of a lost quorum; both can lose the newest log entries.
//! Older runners are therefore not placed until every host has said what it runs. The leader proposes this command for a host that stays
//! silent until all its runners must have stopped.
//!
//! When its host loses contact, a `stop` runner stops and may start elsewhere, while a `keep` runner runs on and is never replaced. A
//! runner's hold is how long it may keep running while its host has no contact with the leader. A host's lease is how long it counts as
//! present after a renewal. Maintenance extends (widens) both.

use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::host::{HostRecord, LeaseBound};
use crate::id::HostId;
use crate::lease::waited_enough;
use crate::reply::{Code, Rejected, Reply};
use crate::runner::OnDisconnect;
use crate::tx::Tx;

use super::report::known_host;

/// Stops waiting for this host's list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StopWaitingForHost {
    pub host: HostId,
    /// How long the leader has had no renewal from this host, measured by its own clock and within its term.
    pub waited_ms: u64,
}

impl CommandHandler for StopWaitingForHost {
    const NAME: &'static str = "forgo_list";
    const ALLOWED_SENDERS: Senders = Senders::System;
    const NEEDS_TERM: bool = true;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let host = known_host(tx, self.host)?;
        // `unlisted` is true from a recovery until the host has sent its list.
        if !host.unlisted {
            return Ok(Success::done(Reply::Host(self.host)));
        }
        if let Some(why) = why_list_is_required(tx, &host) {
            let message = format!("host {} has to list what it runs first: {why}", host.name);
            let next = "bring it back, or declare it dead with `stratavore hosts declare-dead`";
            return Err(Rejected::new(Code::NotCoverable, message, next));
        }
        // After the longest hold that any runner can have, every `stop` runner of the host has stopped.
        let longest = tx.state().cluster().map_or(u64::MAX, |cluster| cluster.lease.hold_max_ms);
        if !waited_enough(longest, self.waited_ms) {
            let message = format!("host {}: waited only {} of {longest} ms", host.name, self.waited_ms);
            return Err(Rejected::new(Code::NotCoverable, message, "the leader keeps waiting"));
        }
        tx.host_event(EventKind::HostWaitEnded, &host, "");
        tx.put_host(HostRecord { unlisted: false, ..host });
        Ok(Success::done(Reply::Host(self.host)))
    }
}

/// Why waiting cannot replace the host's list, if it cannot: the host may have a runner that never stops by itself (rule P30).
fn why_list_is_required(tx: &Tx<'_>, host: &HostRecord) -> Option<&'static str> {
    if host.lease.bound != LeaseBound::Bounded {
        return Some("its lease is unbounded");
    }
    if host.lease.widened_ms > 0 {
        return Some("maintenance widened its lease");
    }
    if !host.fence.is_strong() {
        // This host cannot guarantee to kill its runners, so it runs all of them as `keep`, including any that it got in the lost entries
        // (rule P11).
        return Some("it keeps whatever it runs");
    }
    let keeps = |on_disconnect| on_disconnect == OnDisconnect::Keep;
    if tx.state().runners_on(host.id).any(|runner| keeps(runner.on_disconnect)) {
        return Some("it had runners that are kept");
    }
    // In the lost entries, the host may have been given `keep` runners that are pending or ended in this state.
    let recovery_index = tx.state().cluster().map_or(0, |cluster| cluster.raised_at_index);
    let may_have_kept = tx.state().runners().any(|runner| {
        keeps(runner.spec.on_disconnect)
            && runner.queued.index <= recovery_index
            && runner.occupies().is_none()
    });
    may_have_kept.then_some("it may have runners that are kept")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OnDisconnect::{Keep, Stop};
    use crate::command::RaiseIncarnation;
    use crate::lab::Lab;
    use crate::{Command, RunnerId};

    /// 1.01 times the default longest hold.
    const LONGEST_WAITED: u64 = 606_000;

    /// A cluster just after a recovery, with two hosts, and a runner with this policy on the first.
    fn recovered(policy: OnDisconnect) -> (Lab, HostId, HostId, RunnerId) {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (a, b) = lab.two_hosts(4);
        let (runner, _) = lab.placed(a, policy, true);
        raise(&mut lab);
        (lab, a, b, runner)
    }

    /// Records a recovery, which raises the cluster's incarnation number.
    fn raise(lab: &mut Lab) {
        let raise = RaiseIncarnation { n: 2, nonce: [9; 16], reason: "quorum lost".into() };
        lab.system(Command::RaiseIncarnation(raise)).unwrap();
    }

    fn stop_waiting(lab: &mut Lab, host: HostId, waited_ms: u64) -> Result<Reply, Rejected> {
        lab.system(Command::StopWaitingForHost(StopWaitingForHost { host, waited_ms }))
    }

    #[test]
    fn p30_after_the_longest_hold_a_host_without_kept_runners_is_waited_for_no_longer() {
        let (mut lab, a, b, _) = recovered(Stop);
        assert_eq!(stop_waiting(&mut lab, a, LONGEST_WAITED - 1).unwrap_err().code, Code::NotCoverable);
        stop_waiting(&mut lab, a, LONGEST_WAITED).unwrap();
        stop_waiting(&mut lab, a, 0).unwrap();
        assert_eq!(lab.events_of(EventKind::HostWaitEnded), 1);
        assert_eq!(lab.state.unlisted_hosts().collect::<Vec<_>>(), [b]);
        stop_waiting(&mut lab, b, LONGEST_WAITED).unwrap();
    }

    #[test]
    fn p30_a_host_that_keeps_whatever_it_runs_has_to_list() {
        let mut lab = Lab::new();
        let (a, b) = lab.two_hosts(4);
        let mut connect = lab.connect_command(a, "boot-a", 2, None, vec![]);
        connect.facts.fence = crate::Fence::Weak;
        lab.as_host(a, Command::HostConnect(connect)).unwrap();
        raise(&mut lab);
        assert_eq!(stop_waiting(&mut lab, a, u64::MAX).unwrap_err().code, Code::NotCoverable);
        stop_waiting(&mut lab, b, LONGEST_WAITED).unwrap();
    }

    #[test]
    fn p30_a_host_with_keep_runners_must_list_or_be_declared_dead() {
        let (mut lab, a, b, _) = recovered(Keep);
        assert_eq!(stop_waiting(&mut lab, a, u64::MAX).unwrap_err().code, Code::NotCoverable);
        lab.user(Command::DeclareHostDead(crate::command::DeclareHostDead { host: "a".into(), seen: None }))
            .unwrap();
        assert_eq!(lab.state.unlisted_hosts().collect::<Vec<_>>(), [b]);
        // In the lost entries, the runner that ended on the first host may have been restarted on the other.
        assert_eq!(stop_waiting(&mut lab, b, u64::MAX).unwrap_err().code, Code::NotCoverable);
    }

    #[test]
    fn p30_an_unbounded_or_a_widened_lease_outlives_any_wait() {
        let mut lab = Lab::new();
        let host = lab.host("a", 4);
        raise(&mut lab);
        assert_eq!(stop_waiting(&mut lab, host, u64::MAX).unwrap_err().code, Code::NotCoverable);
        let mut lab = Lab::new();
        let (a, _) = lab.two_hosts(4);
        lab.maintenance(1000).unwrap();
        raise(&mut lab);
        assert_eq!(stop_waiting(&mut lab, a, u64::MAX).unwrap_err().code, Code::NotCoverable);
    }
}
