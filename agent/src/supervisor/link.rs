//! Handles the *link*, which is the host agent's connection to its gateway. This module builds the agent's first message (the
//! *hello*), checks the node's answer (the *welcome*), and dispatches every later message from the node. The functions update
//! `Core`, the agent's state, and append the actions to carry out to `out`.
//!
//! - The agent sends the cluster a *report* (`v1::Observation`) of each runner's state. Each new version of a report has a higher
//!   *revision* (`rev`).
//! - The agent keeps renewing the host's lease over the link. `core.lease` tracks both the lease and whether the link is up.
//! - A runner can have a *deadline*, at which the host kills it. Each renewal of the lease postpones the deadline.

use prost::Message as _;
use stratavore_proto::v1;
use stratavore_proto::v1::node_message::Message;
use tracing::{debug, info, warn};

use super::desired::{discard_partial_set, on_desired};
use super::effect::{Effect, FailoverCause, FailoverRequest, HaltCause};
use super::entry::{DesiredState, is_end_report};
use super::halt::{exit_if_halt_is_done, on_halt, stop_if_requested};
use super::{Core, Effects, LIST_BYTES_MAX, lease, runner};
use crate::epoch::RunnerKey;

/// Reason recorded for runners that a fence covers (rule P7 in docs/internals/protocol.md).
const REASON_FENCED: &str = "host_fenced";

/// The protobuf tag and length prefix of one report in a list.
const REPORT_FRAMING_BYTES: usize = 4;

/// Code of the refusal that tells a host that it was fenced, so that its host epoch has ended.
const CODE_FENCED: &str = "fenced";

/// Code of a `GoAway` from a node that is stopping and will close the link. A `GoAway` asks the agent to use another node.
const CODE_STOPPING: &str = "stopping";

/// Code of a `GoAway` on a link that a newer link of this host has replaced.
const CODE_REPLACED: &str = "replaced";

/// A change of the link.
#[derive(Debug)]
pub enum LinkEvent {
    /// A gateway has answered the hello that [`Core::hello`] made for it.
    Up(Box<v1::Welcome>),
    /// The link is gone. Runners keep running.
    Down,
    /// Every node refuses this host's public key, because the host was removed from the cluster (rule P18).
    Revoked,
}

impl Core {
    /// Builds the first frame of a connection, which lists every runner on this host (rule P14). Later changes are reported once
    /// the link is up. `connection` is the sequence number of the new connection.
    ///
    /// The agent can try a new connection while its old link is still up. Reports that are queued for the old link then stay
    /// queued, since the new connection may fail.
    pub fn hello(&mut self, connection: u64) -> v1::Hello {
        // `dirty` holds the runners whose reports are queued. Without an existing link the queue can be cleared, because the
        // hello carries those reports.
        if !self.lease.is_link_up() {
            self.dirty.clear();
        }
        v1::Hello {
            host_id: self.identity.host_id.clone(),
            cluster_id: self.identity.cluster_id.clone(),
            boot_id: self.identity.boot_id.clone(),
            // A random id of this process of the agent.
            instance: self.identity.instance.clone(),
            connection,
            protocol_min: stratavore_proto::AGENT_PROTOCOL_MIN,
            protocol_max: stratavore_proto::AGENT_PROTOCOL_MAX,
            facts: Some(self.identity.facts.clone()),
            // The highest position in the Raft log that this host has seen.
            seen: Some(self.seen.into()),
            runners: truncate_to_frame(self.runner_reports()),
            host_epoch: self.lease.host_epoch.map(Into::into),
            version: self.identity.version.clone(),
            // The incarnation that this host takes orders from; nodes of a later one refuse the hello. 0 lets any node accept it.
            // The caller normally fills in the incarnation, because the host must not take orders from two: after a restore, the
            // old nodes might still be starting runners here. Once they have been silent for a while, the caller leaves it at 0.
            follows: 0,
        }
    }

    /// Checks whether the agent is allowed to use the node that sent this welcome.
    ///
    /// # Errors
    /// Fails if the node's incarnation is older than one that this host has seen (rule P1), or if the node chose a protocol
    /// version that this agent does not support.
    pub fn check_welcome(&self, welcome: &v1::Welcome) -> Result<(), String> {
        if welcome.incarnation < self.seen.incarnation {
            return Err(format!(
                "the node is at incarnation {}, but this host has seen {} and refuses to return to an older state of the cluster",
                welcome.incarnation, self.seen.incarnation
            ));
        }
        let supported = stratavore_proto::AGENT_PROTOCOL_MIN..=stratavore_proto::AGENT_PROTOCOL_MAX;
        if !supported.contains(&welcome.protocol) {
            return Err(format!(
                "the node chose protocol {}, but this agent speaks {supported:?}",
                welcome.protocol
            ));
        }
        Ok(())
    }
}

/// Truncates the list of reports so that it fits in one frame. Running runners come first: before the leader admits a fenced host
/// again, it must check that no covered runner still runs (rule P3). The omitted runners are reported as soon as the link is up.
/// Until then, the cluster at worst shows them in the state `lost` (rule P14).
fn truncate_to_frame(mut list: Vec<v1::Observation>) -> Vec<v1::Observation> {
    let size = |report: &v1::Observation| report.encoded_len() + REPORT_FRAMING_BYTES;
    if list.iter().map(size).sum::<usize>() <= LIST_BYTES_MAX {
        return list;
    }
    // The reports of ended runners sort last.
    list.sort_by_key(is_end_report);
    let mut bytes = 0;
    let fitting = list.iter().take_while(|report| {
        bytes += size(report);
        bytes <= LIST_BYTES_MAX
    });
    let fitting_count = fitting.count();
    list.truncate(fitting_count);
    list
}

/// Handles a change of the link.
pub fn on_link(core: &mut Core, event: LinkEvent, now_ns: u64, out: &mut Effects) {
    core.lease.now_ns = now_ns;
    match event {
        // The node sends the set of runners that it wants on this host (`desired`) in several messages. Whenever the link
        // changes, a set that has arrived only in part is discarded.
        LinkEvent::Up(welcome) => {
            discard_partial_set(core);
            if core.lease.is_link_up() {
                // Reports that were sent on the old link after the new link's hello might have been lost.
                let unacknowledged =
                    core.runners.iter().filter(|(_, entry)| entry.acked_rev < entry.report.rev);
                core.dirty.extend(unacknowledged.map(|(key, _)| key.clone()));
            }
            // If the hello could not list every runner, all of them are reported again.
            if truncate_to_frame(core.runner_reports()).len() < core.runners.len() {
                core.dirty.extend(core.runners.keys().cloned());
            }
            core.lease.on_link_up(&welcome, now_ns);
            if let Some(desired) = welcome.desired {
                on_desired(core, desired, out);
            }
        }
        LinkEvent::Down => {
            discard_partial_set(core);
            core.lease.on_link_down();
            // In a *halt*, the agent stops every runner and then exits. Without a link, it no longer waits for the cluster to
            // acknowledge that the runners have ended.
            exit_if_halt_is_done(core, out);
        }
        LinkEvent::Revoked => on_halt(core, HaltCause::Removed, HaltCause::Removed.reason(), out),
    }
}

/// Handles a message from the gateway.
pub fn on_message(core: &mut Core, message: Message, now_ns: u64, out: &mut Effects) {
    core.lease.now_ns = now_ns;
    match message {
        Message::Desired(desired) => on_desired(core, desired, out),
        Message::ObservedAck(ack) => {
            for acked in ack.runners {
                on_acknowledged(core, &acked, out);
            }
        }
        // A grant is the leader's answer to a renewal of the lease.
        Message::Grant(grant) => lease::on_grant(core, &grant, now_ns, out),
        Message::Removed(removed) => {
            warn!(reason = removed.reason, "the cluster removed this host; every runner is stopped");
            on_halt(core, HaltCause::Removed, HaltCause::Removed.reason(), out);
        }
        // A newer connection of this host has replaced this one, so the agent is already switching to another link.
        Message::GoAway(go_away) if go_away.code == CODE_REPLACED => {}
        Message::GoAway(go_away) => {
            info!(reason = go_away.reason, "the gateway asks this agent to connect to another node");
            let kind = if go_away.code == CODE_STOPPING {
                FailoverCause::NodeStopping
            } else {
                FailoverCause::NoLeader
            };
            out.push(Effect::Failover(FailoverRequest { reason: go_away.reason, cause: kind }));
        }
        Message::Refused(refused) => on_refused(core, &refused, out),
        Message::Welcome(_) | Message::Certificate(_) | Message::Trust(_) => {
            debug!("an unexpected message is ignored")
        }
    }
}

/// Handles a refusal by the gateway. If the host was fenced, this kills the covered runners. The next hello reports them as dead,
/// and the host then gets a new host epoch. Runners that the fence does not cover keep running. The change of host epoch does
/// not postpone their deadlines (rule P3).
fn on_refused(core: &mut Core, refused: &v1::Refused, out: &mut Effects) {
    warn!(
        code = refused.code,
        message = refused.message,
        covered = refused.covered.len(),
        "refused by the gateway"
    );
    if refused.code == CODE_FENCED {
        core.lease.set_host_epoch(None);
    }
    for covered in &refused.covered {
        match RunnerKey::from_wire(&covered.runner, covered.epoch.as_ref()) {
            Ok(key) => kill_covered(core, &key, out),
            Err(error) => warn!(%error, "a fence names an invalid runner id or runner epoch"),
        }
    }
}

fn kill_covered(core: &mut Core, key: &RunnerKey, out: &mut Effects) {
    let Some(entry) = core.runners.get_mut(key) else { return };
    warn!(runner = %key, "killing a runner that a fence covers");
    entry.desired_state.escalate(DesiredState::Stop { force: true, reason: REASON_FENCED.into() });
    stop_if_requested(core, key, out);
}

/// Handles the cluster's acknowledgement of one revision of a runner's report.
fn on_acknowledged(core: &mut Core, acked: &v1::ObservedKey, out: &mut Effects) {
    match RunnerKey::from_wire(&acked.runner, acked.epoch.as_ref()) {
        Ok(key) => runner::on_ack(core, &key, acked.rev, out),
        Err(error) => warn!(%error, "an acknowledgement has an invalid runner id or epoch"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::world::identity;
    use super::super::{Inventory, blank_report};
    use super::*;
    use crate::epoch::Epoch;

    #[test]
    fn p14_reports_that_do_not_fit_in_the_hello_are_sent_once_the_link_is_up() {
        const RUNNERS: u64 = 20_000;
        let report = |n| {
            let key = RunnerKey::new(&format!("{n:010}"), Epoch::new(1, 1 << 40)).unwrap();
            let alive = n % 100 == 0;
            let state = if alive { v1::RunnerState::Running } else { v1::RunnerState::Terminated };
            let exit = (!alive).then(v1::Exit::default);
            v1::Observation { rev: 1 << 40, reason: "x".repeat(100), exit, ..blank_report(&key, state) }
        };
        let inventory = Inventory { reports: (0..RUNNERS).map(report).collect(), ..Inventory::default() };
        let mut core = Core::new(identity(), inventory);
        let hello = core.hello(1);
        assert!(hello.encoded_len() <= LIST_BYTES_MAX + 1000, "{} bytes", hello.encoded_len());
        let alive = hello.runners.iter().filter(|report| !is_end_report(report)).count();
        assert_eq!(u64::try_from(alive).unwrap(), RUNNERS / 100, "the hello lists every running runner");
        let mut reported: std::collections::BTreeSet<String> =
            hello.runners.iter().map(|report| report.runner.clone()).collect();
        on_link(&mut core, LinkEvent::Up(Box::default()), 0, &mut Vec::new());
        while let Some(observed) = core.take_queued_reports() {
            reported.extend(observed.runners.into_iter().map(|report| report.runner));
        }
        assert_eq!(u64::try_from(reported.len()).unwrap(), RUNNERS);
    }
}
