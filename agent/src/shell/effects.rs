//! Executes the core's effects. The *core* makes the agent's decisions without I/O, and the *shell* does the I/O for it. Disk writes
//! are queued in `ops` for the next batch, and each request to a *shim* gets a task. A shim is the process that owns a runner's terminal.
//! The *link* is the connection to a node.

use std::sync::Arc;

use stratavore_proto::v1;
use stratavore_proto::v1::agent_message::Message;
use tracing::debug;

use super::{Shell, deadlines, runner};
use crate::epoch::RunnerKey;
use crate::host;
use crate::ledger::Op;
use crate::supervisor::Effect;

impl Shell {
    /// Starts a task for every running shim that was found at startup, and for each directory in `unresolved`, whose state is not known
    /// yet.
    pub(super) fn watch_adopted(&mut self, unresolved: Vec<RunnerKey>) {
        for (key, client) in self.context.registry.all() {
            self.tasks.spawn(runner::relay_reports(Arc::clone(&self.context), key, client));
        }
        for key in unresolved {
            self.tasks.spawn(runner::readopt(Arc::clone(&self.context), key));
        }
    }

    /// Carries out the effects that the core has put into `out`, in order and without blocking.
    pub(super) fn execute(&mut self) {
        for effect in std::mem::take(&mut self.out) {
            let context = || Arc::clone(&self.context);
            match effect {
                Effect::RecordIntents { keys, seen } => self.ops.push(Op::RecordIntents { keys, seen }),
                Effect::EndUnstarted { key, state, reason } => {
                    self.ops.push(Op::EndUnstarted { key, state, reason })
                }
                Effect::DiscardIntent { key } => self.ops.push(Op::Discard { key }),
                Effect::Spawn { key, start, deadline } => {
                    self.tasks.spawn(runner::start(context(), key, *start, deadline));
                }
                Effect::SetDeadline { key, deadline, lower } => {
                    // `want` queues the deadline, and returns true if no task is delivering deadlines to this shim yet.
                    if self.context.deadlines.want(&key, deadline, lower) {
                        self.tasks.spawn(deadlines::deliver(context(), key));
                    }
                }
                Effect::Stop { key, force, reason } => {
                    self.tasks.spawn(runner::stop(context(), key, force, reason));
                }
                Effect::DismissShim { key } => {
                    self.tasks.spawn(runner::dismiss_shim(context(), key));
                }
                Effect::RereadExit { key } => {
                    self.tasks.spawn(runner::reread_exit(context(), key));
                }
                Effect::Send(message) => self.send(*message),
                Effect::ReportLoad => self.report_load(),
                Effect::Failover(request) => {
                    // If the queue is full, a failover has been requested already.
                    let _full = self.failover_requests.try_send(request);
                }
                Effect::Exit(cause) => self.finish = Some(cause),
            }
        }
    }

    /// Sends a periodic message, or drops it if the link's queue is full: the next period sends a new one.
    fn send(&mut self, message: Message) {
        let Some(link) = &self.link else { return };
        if link.sender.try_send(v1::AgentMessage { message: Some(message) }).is_err() {
            debug!("the link's send queue is full; a periodic message is dropped");
        }
    }

    fn report_load(&mut self) {
        let data_dir = self.context.registry.dir().root();
        let load = host::load(data_dir);
        let report = v1::LoadReport {
            runners: self.core.live(),
            load1_milli: load.load1_milli,
            memory_available_bytes: load.memory_available_bytes,
            disk_available_bytes: load.disk_available_bytes,
            last_rtt_us: self.core.last_rtt_us(),
            disk_full: self.disk_full,
        };
        self.send(Message::Load(report));
    }
}
