//! Records in the audit log who has sent input to a runner, or has become the driver of its terminal. The *driver* is the one
//! attached client that may type.

use std::sync::atomic::{AtomicBool, Ordering};

use stratavore_model::command::{UseTerminal, VERSION_6};
use stratavore_model::{Actor, Command, Entry, RunnerId};
use stratavore_proto::v1::AttachResponse;
use stratavore_proto::v1::attach_response::Message;

use crate::api::{Api, MUTATION_TIMEOUT};
use crate::convert::id;
use crate::leader::speculative::SpeculativePlacer;
use crate::server::tasks::{TaskKind, Tasks};

/// Records one person's use of one runner's terminal.
pub(super) struct TerminalAudit {
    /// Used here only to propose the audit entries to Raft.
    placer: SpeculativePlacer,
    tasks: Tasks,
    actor: Actor,
    /// `None` if nothing is to be recorded. That includes a cluster whose upgrade from the first release is not finalized, since older
    /// nodes cannot read the command (rule P22 in docs/protocol.md).
    runner: Option<RunnerId>,
    /// Whether the client was the driver in the latest message that said who drives.
    is_driver: AtomicBool,
}

impl TerminalAudit {
    pub(super) fn new(api: &Api, actor: &Actor, runner: Option<RunnerId>) -> Self {
        let runner = runner.filter(|_| api.raft.read(|state| state.is_at(VERSION_6)));
        Self {
            placer: api.placer.clone(),
            tasks: api.tasks.clone(),
            actor: actor.clone(),
            runner,
            is_driver: false.into(),
        }
    }

    /// Records one use of the terminal. `how` is the kind of access, such as `send`, `attach` or `steal`. A separate task does the
    /// work, so that the use is recorded even if the caller disconnects, and typing does not wait for a quorum.
    pub(super) fn record(&self, how: &str) {
        let how = how.to_owned();
        let Some(runner) = self.runner else { return };
        let entry = Entry {
            actor: self.actor.clone(),
            request_id: id::random().ok().map(|bytes| uuid::Builder::from_random_bytes(bytes).into_uuid()),
            at: id::now(),
            term: None,
            command: Command::UseTerminal(UseTerminal { runner, how: how.clone() }),
        };
        let (placer, actor, stop) = (self.placer.clone(), self.actor.clone(), self.tasks.token().clone());
        self.tasks.spawn_infallible(TaskKind::Relay, async move {
            let proposed = stop.run_until_cancelled(Box::pin(placer.propose(entry, MUTATION_TIMEOUT))).await;
            if !matches!(proposed, Some(Ok(outcome)) if outcome.reply.rejected().is_none()) {
                tracing::warn!(%actor, %runner, how, "this use of a terminal may be missing from the audit log");
            }
        });
    }

    /// Inspects a message to the attached client, and records each time that the client becomes the driver.
    pub(super) fn watch(&self, response: &AttachResponse, how: &'static str) {
        let is_driver = match &response.message {
            Some(Message::Ready(ready)) => ready.driver,
            Some(Message::Driver(change)) => change.driver,
            _ => return,
        };
        let was_driver = self.is_driver.swap(is_driver, Ordering::Relaxed);
        if !was_driver && is_driver {
            self.record(how);
        }
    }
}
