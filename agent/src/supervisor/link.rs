//! Handles the *link*, which is the agent's connection to a node. That node is called the *gateway*. This module builds the agent's first
//! message (the *hello*), checks the node's answer (the *welcome*), and dispatches every later message from the node.
//!
//! A host holds a *lease*, which it keeps renewing over the link; `core.lease` also tracks whether the link is up. After a long silence
//! the leader *fences* a host: it declares certain runners dead, and the fence is said to *cover* them. This ends the *host epoch*, the
//! period for which the lease could be renewed. The cluster's *incarnation* is a number that each restore or forced recovery raises.

use prost::Message as _;
use stratavore_proto::v1;
use stratavore_proto::v1::node_message::Message;
use tracing::{debug, info, warn};

use super::desired::{drop_partial, on_desired};
use super::effect::{Effect, FailoverCause, FailoverRequest, HaltCause};
use super::entry::{DesiredState, is_final};
use super::halt::{execute_stop, finish_when_done, on_halt};
use super::{Core, Effects, LIST_BYTES_MAX, lease, runner};
use crate::epoch::RunnerKey;

/// Reason recorded for runners that a fence covers (rule P7 in docs/protocol.md).
const REASON_FENCED: &str = "host_fenced";

/// The protobuf tag and length prefix of one report in a list.
const REPORT_FRAMING_BYTES: usize = 4;

/// Code of a refusal that ends the host epoch.
const CODE_FENCED: &str = "fenced";

/// Code of a GoAway after which the node closes the link.
const CODE_STOPPING: &str = "stopping";

/// Code of a GoAway on a link that a newer link of this host has replaced.
const CODE_REPLACED: &str = "replaced";

/// A change of the link.
#[derive(Debug)]
pub enum LinkEvent {
    /// A gateway has answered the hello that [`Core::hello`] made for it.
    Up(Box<v1::Welcome>),
    /// The link is gone. Runners keep running.
    Down,
    /// Every node refuses this host's key: it was removed (rule P18).
    Revoked,
}

impl Core {
    /// Builds the first frame of a connection, which lists every runner on this host (rule P14). Later changes are reported once the
    /// link is up. Reports that are queued for an existing link stay queued, since the new connection may fail.
    pub fn hello(&mut self, connection: u64) -> v1::Hello {
        // `dirty` holds the runners whose reports wait to be sent. The hello carries those reports.
        if !self.lease.is_up() {
            self.dirty.clear();
        }
        v1::Hello {
            host_id: self.identity.host_id.clone(),
            cluster_id: self.identity.cluster_id.clone(),
            boot_id: self.identity.boot_id.clone(),
            instance: self.identity.instance.clone(),
            connection,
            protocol_min: stratavore_proto::AGENT_PROTOCOL_MIN,
            protocol_max: stratavore_proto::AGENT_PROTOCOL_MAX,
            facts: Some(self.identity.facts.clone()),
            // The highest position in the Raft log that this host has seen.
            seen: Some(self.seen.into()),
            runners: truncate_to_frame(self.list()),
            host_epoch: self.lease.host_epoch.map(Into::into),
            version: self.identity.version.clone(),
            // The incarnation that this host follows; the caller fills it in.
            follows: 0,
        }
    }

    /// Checks whether the agent may use the node that sent this welcome.
    ///
    /// # Errors
    /// The reason, if the node is of an older incarnation (rule P1) or chose a protocol that this version does not speak.
    pub fn check_welcome(&self, welcome: &v1::Welcome) -> Result<(), String> {
        if welcome.incarnation < self.seen.incarnation {
            return Err(format!(
                "the node is at incarnation {}, this host has seen {}: an older state of the cluster is not followed",
                welcome.incarnation, self.seen.incarnation
            ));
        }
        let known = stratavore_proto::AGENT_PROTOCOL_MIN..=stratavore_proto::AGENT_PROTOCOL_MAX;
        if !known.contains(&welcome.protocol) {
            return Err(format!("the node chose protocol {}, this agent speaks {known:?}", welcome.protocol));
        }
        Ok(())
    }
}

/// Truncates the list of reports so that it fits in one frame. Running runners come first, because the leader must know them to
/// readmit a fenced host (rule P3). The other runners are reported as soon as the link is up; until then the cluster at worst shows them
/// as `lost` (rule P14).
fn truncate_to_frame(mut list: Vec<v1::Observation>) -> Vec<v1::Observation> {
    let size = |report: &v1::Observation| report.encoded_len() + REPORT_FRAMING_BYTES;
    if list.iter().map(size).sum::<usize>() <= LIST_BYTES_MAX {
        return list;
    }
    // `is_final` is true for the report of an ended runner, so those sort last.
    list.sort_by_key(is_final);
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
        // The node sends the set of runners that it wants on this host (`desired`) in parts. Whenever the link changes, `drop_partial`
        // discards a set that is incomplete.
        LinkEvent::Up(welcome) => {
            drop_partial(core);
            if core.lease.is_up() {
                // Reports that were sent on the old link after the new link's hello may have been lost.
                let unacknowledged =
                    core.runners.iter().filter(|(_, entry)| entry.acked_rev < entry.report.rev);
                core.dirty.extend(unacknowledged.map(|(key, _)| key.clone()));
            }
            // If the hello could not list every runner, all of them are reported again.
            if truncate_to_frame(core.list()).len() < core.runners.len() {
                core.dirty.extend(core.runners.keys().cloned());
            }
            core.lease.connect(&welcome, now_ns);
            if let Some(desired) = welcome.desired {
                on_desired(core, desired, out);
            }
        }
        LinkEvent::Down => {
            drop_partial(core);
            core.lease.disconnect();
            // An agent that is shutting down no longer waits for the cluster to acknowledge the ends of its runners.
            finish_when_done(core, out);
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
        Message::Grant(grant) => lease::on_grant(core, &grant, now_ns, out),
        Message::Removed(removed) => {
            warn!(reason = removed.reason, "the cluster removed this host; every runner is stopped");
            on_halt(core, HaltCause::Removed, HaltCause::Removed.reason(), out);
        }
        // A newer connection of this host has replaced this one, so the failover is already under way.
        Message::GoAway(go_away) if go_away.code == CODE_REPLACED => {}
        Message::GoAway(go_away) => {
            info!(reason = go_away.reason, "the gateway asks this agent to move");
            let kind = if go_away.code == CODE_STOPPING {
                FailoverCause::NodeStopping
            } else {
                FailoverCause::NoLeader
            };
            out.push(Effect::Failover(FailoverRequest { reason: go_away.reason, kind }));
        }
        Message::Refused(refused) => on_refused(core, &refused, out),
        Message::Welcome(_) | Message::Certificate(_) | Message::Trust(_) => {
            debug!("an unexpected message is ignored")
        }
    }
}

/// Handles a refusal by the gateway. If the host was fenced, this kills the covered runners. The next hello reports them as dead, and
/// the host gets a new host epoch, in which its other runners keep their deadlines (rule P3).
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
            Err(error) => warn!(%error, "a fence has an invalid runner id or epoch"),
        }
    }
}

fn kill_covered(core: &mut Core, key: &RunnerKey, out: &mut Effects) {
    let Some(entry) = core.runners.get_mut(key) else { return };
    warn!(runner = %key, "covered by a fence: killed");
    entry.want.escalate(DesiredState::Stop { force: true, reason: REASON_FENCED.into() });
    execute_stop(core, key, out);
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
        let inventory = Inventory { observed: (0..RUNNERS).map(report).collect(), ..Inventory::default() };
        let mut core = Core::new(identity(), inventory);
        let hello = core.hello(1);
        assert!(hello.encoded_len() <= LIST_BYTES_MAX + 1000, "{} bytes", hello.encoded_len());
        let alive = hello.runners.iter().filter(|report| !is_final(report)).count();
        assert_eq!(u64::try_from(alive).unwrap(), RUNNERS / 100, "the hello lists every running runner");
        let mut reported: std::collections::BTreeSet<String> =
            hello.runners.iter().map(|report| report.runner.clone()).collect();
        on_link(&mut core, LinkEvent::Up(Box::default()), 0, &mut Vec::new());
        while let Some(observed) = core.take_observed() {
            reported.extend(observed.runners.into_iter().map(|report| report.runner));
        }
        assert_eq!(u64::try_from(reported.len()).unwrap(), RUNNERS);
    }
}
