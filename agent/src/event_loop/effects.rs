//! Executes the effects of the host agent. The host agent has two parts. The *core* makes decisions without I/O and returns them
//! as *effects*, and the event loop does the I/O. Disk writes are queued and later done in a batch. Each request to a shim is
//! sent by a separate task.
//!
//! The *link* is the host agent's connection to a node.

use std::sync::Arc;

use stratavore_proto::v1;
use stratavore_proto::v1::agent_message::Message;
use tracing::debug;

use super::{EventLoop, deadlines, runner};
use crate::data_dir::ledger::Op;
use crate::epoch::RunnerKey;
use crate::machine::facts;
use crate::supervisor::Effect;

impl EventLoop {
    /// Starts to watch the runners that the host agent found at startup. For each reachable shim, a task relays the shim's
    /// reports to the core. For each runner in `unresolved`, whose state is not known yet, a task rereads the runner's directory
    /// until the state is clear.
    pub(super) fn watch_existing_runners(&mut self, unresolved: Vec<RunnerKey>) {
        for (key, client) in self.context.registry.shim_clients() {
            self.tasks.spawn(runner::relay_reports(Arc::clone(&self.context), key, client));
        }
        for key in unresolved {
            self.tasks.spawn(runner::reconnect(Arc::clone(&self.context), key));
        }
    }

    /// Carries out the effects that the core has put into `pending_effects`, in order and without blocking.
    pub(super) fn execute_effects(&mut self) {
        for effect in std::mem::take(&mut self.pending_effects) {
            let context = || Arc::clone(&self.context);
            match effect {
                // An intent is a record on disk that a runner is about to start. `seen` is the position in the Raft log up to
                // which the host agent has seen start requests.
                Effect::RecordIntents { keys, seen } => {
                    self.pending_writes.push(Op::RecordIntents { keys, received_until: seen })
                }
                // Records on disk that the runner has ended without ever having started.
                Effect::EndUnstarted { key, state, reason } => {
                    self.pending_writes.push(Op::EndUnstarted { key, state, reason })
                }
                Effect::DiscardIntent { key } => self.pending_writes.push(Op::Discard { key }),
                Effect::Spawn { key, start, deadline } => {
                    self.tasks.spawn(runner::start(context(), key, *start, deadline));
                }
                Effect::SetDeadline { key, deadline, lower } => {
                    // The shim kills its runner at the deadline, unless a later deadline arrives first. `lower` allows the
                    // deadline to move to an earlier time. `enqueue` returns true if no task is delivering deadlines to this shim
                    // yet.
                    let may_thaw = self.core.may_thaw(&key);
                    let next = deadlines::QueuedDeadline { deadline, allow_earlier: lower, may_thaw };
                    if self.context.deadlines.enqueue(&key, next) {
                        self.tasks.spawn(deadlines::deliver(context(), key));
                    }
                }
                Effect::Stop { key, force, reason } => {
                    self.tasks.spawn(runner::stop(context(), key, force, reason));
                }
                Effect::SetPaused { key, paused } => {
                    self.tasks.spawn(runner::set_paused(context(), key, paused));
                }
                // The cluster has acknowledged the runner's end, so the shim is told to exit.
                Effect::DismissShim { key } => {
                    self.tasks.spawn(runner::dismiss_shim(context(), key));
                }
                // The cluster asks about a runner that is no longer in memory, so its exit record is read from disk.
                Effect::RereadExit { key } => {
                    self.tasks.spawn(runner::reread_exit(context(), key));
                }
                Effect::Send(message) => self.send_periodic(*message),
                Effect::ReportLoad => self.report_load(),
                Effect::Failover(request) => {
                    // A failover is a switch to another node. If the queue is full, a failover has been requested already.
                    let _full = self.failover_requests.try_send(request);
                }
                Effect::Exit(cause) => self.exit_cause = Some(cause),
            }
        }
    }

    /// Sends a periodic message, such as a load report. If there is no link or the link's queue is full, the message is dropped.
    /// That is harmless, because a newer message will follow.
    fn send_periodic(&mut self, message: Message) {
        let Some(link) = &self.link else { return };
        if link.sender.try_send(v1::AgentMessage { message: Some(message) }).is_err() {
            debug!("the link's send queue is full; a periodic message is dropped");
        }
    }

    fn report_load(&mut self) {
        let data_dir = self.context.registry.data_dir().root();
        let load = facts::measure_load(data_dir);
        let report = v1::LoadReport {
            runners: self.core.live_runner_count(),
            load1_milli: load.load1_milli,
            memory_available_bytes: load.memory_available_bytes,
            disk_available_bytes: load.disk_available_bytes,
            last_rtt_us: self.core.last_rtt_us(),
            disk_full: self.disk_full,
        };
        self.send_periodic(Message::Load(report));
    }
}
