//! Records in the audit log who has sent input to a runner, or has become the driver of the runner's terminal.

use std::sync::atomic::{AtomicBool, Ordering};

use stratavore_model::command::UseTerminal;
use stratavore_model::{Actor, Command, Entry, RunnerId};
use stratavore_proto::v1::AttachResponse;
use stratavore_proto::v1::attach_response::Message;

use crate::api::{Api, MUTATION_TIMEOUT};
use crate::convert::id;
use crate::leader::speculative::SpeculativePlacer;
use crate::tasks::{TaskKind, Tasks};

/// Records one person's use of one runner's terminal.
pub(super) struct TerminalAudit {
    /// Proposes the audit entries to Raft. Its main job, placing runners on hosts, is not needed here.
    proposer: SpeculativePlacer,
    tasks: Tasks,
    actor: Actor,
    /// The runner whose terminal is used, or `None` to record nothing.
    runner: Option<RunnerId>,
    /// Whether the client is the driver, according to the messages seen so far.
    is_driver: AtomicBool,
}

impl TerminalAudit {
    pub(super) fn new(api: &Api, actor: &Actor, runner: Option<RunnerId>) -> Self {
        Self {
            proposer: api.placer.clone(),
            tasks: api.tasks.clone(),
            actor: actor.clone(),
            runner,
            is_driver: false.into(),
        }
    }

    /// Records one use of the terminal. `access_kind` is, for example, `send` (input without attaching), `attach`, or `steal`
    /// (taking over from the driver). A separate task proposes the entry, so that the use is recorded even if the client
    /// disconnects, and so that typing does not wait for Raft.
    pub(super) fn record(&self, access_kind: &str) {
        let access_kind = access_kind.to_owned();
        let Some(runner) = self.runner else { return };
        let entry = Entry {
            actor: self.actor.clone(),
            request_id: id::random().ok().map(|bytes| uuid::Builder::from_random_bytes(bytes).into_uuid()),
            at: id::now(),
            term: None,
            command: Command::UseTerminal(UseTerminal { runner, how: access_kind.clone() }),
        };
        let (proposer, actor, stop) =
            (self.proposer.clone(), self.actor.clone(), self.tasks.cancellation_token().clone());
        self.tasks.spawn_infallible(TaskKind::Relay, async move {
            let proposed =
                stop.run_until_cancelled(Box::pin(proposer.propose(entry, MUTATION_TIMEOUT))).await;
            if !matches!(proposed, Some(Ok(outcome)) if outcome.reply.rejected().is_none()) {
                tracing::warn!(
                    %actor, %runner, how = access_kind,
                    "this use of a terminal might be missing from the audit log"
                );
            }
        });
    }

    /// Records a use of the terminal if `response`, a message to the attached client, says that the client has become the
    /// driver.
    pub(super) fn record_if_new_driver(&self, response: &AttachResponse, access_kind: &'static str) {
        let is_driver = match &response.message {
            Some(Message::Ready(ready)) => ready.driver,
            Some(Message::Driver(change)) => change.driver,
            _ => return,
        };
        let was_driver = self.is_driver.swap(is_driver, Ordering::Relaxed);
        if !was_driver && is_driver {
            self.record(access_kind);
        }
    }
}
