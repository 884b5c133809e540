//! The work that only the Raft leader does: it places runners on hosts, decides whether hosts are alive,
//! trims the state and manages the Raft membership, among other things.
//!
//! Each job is a loop. The loops start when this node becomes leader and stop when its term ends. Each of
//! their proposals names the term, so that a deposed leader's decisions are refused (rule P7 in
//! docs/protocol.md).

mod budgets;
mod ca;
mod idle;
pub(crate) mod judge;
pub(crate) mod lease;
pub(crate) mod liveness;
mod maintenance;
pub(crate) mod membership;
pub(crate) mod placement;
pub(crate) mod planning_input;
mod preemption;
mod quotas;
pub(crate) mod schedules;
pub(crate) mod speculative;
pub(crate) mod timers;
pub(crate) mod trimming;

use std::convert::Infallible;
use std::time::Duration;

use stratavore_model::{Actor, Command, Entry, Millis, NodeId, Reply};
use stratavore_raft::{Applied, Handle, ProposeError};
use tokio_util::sync::CancellationToken;

use crate::config;
use crate::convert::id;
use crate::health::quarantine::Quarantine;
use crate::history::History;
use crate::leader::liveness::{Liveness, Renewals};
use crate::leader::membership::Membership;
use crate::leader::placement::{Placement, PlacementCounters};
use crate::leader::timers::Timers;
use crate::notify::{self, Notifier};
use crate::project_file::ProjectFiles;
use crate::server::tasks::{TaskKind, Tasks};

/// How long the loops get to stop. They stop at their next await, and wait only for Raft.
const STOP_GRACE: Duration = Duration::from_secs(5);

/// A term that this node leads, as its loops see it.
#[derive(Clone)]
pub(crate) struct Term {
    pub(crate) raft: Handle,
    pub(crate) number: u64,
}

impl Term {
    /// Proposes a command that the state machine refuses if it is committed in another term (rule P7).
    ///
    /// # Errors
    /// As [`Handle::propose`].
    pub(crate) async fn propose(&self, command: Command) -> Result<Applied, ProposeError> {
        self.propose_at(self.now(), command).await
    }

    /// The timestamp that an entry proposed now would get (rule P4).
    pub(crate) fn now(&self) -> Millis {
        self.raft.leader_time_or(id::now())
    }

    /// Proposes the commands as one entry. They are applied in order, and each succeeds or fails separately.
    /// Returns one reply per command.
    ///
    /// # Errors
    /// As [`Handle::propose`], for all of them.
    pub(crate) async fn propose_all(&self, commands: Vec<Command>) -> Result<Vec<Reply>, ProposeError> {
        let (at, term) = (self.now(), Some(self.number));
        let entry = |command| Entry { actor: Actor::System, request_id: None, at, term, command };
        let entries = commands.into_iter().map(entry).collect();
        let applied = self.raft.propose(entry(Command::Batch(entries))).await?;
        match applied.reply {
            Reply::Batch(replies) => Ok(replies),
            other => Ok(vec![other]),
        }
    }

    /// As [`Self::propose`], with the timestamp `at` for which the command was decided. `at` must not be
    /// earlier than [`Self::now`].
    ///
    /// # Errors
    /// As [`Self::propose`].
    pub(crate) async fn propose_at(&self, at: Millis, command: Command) -> Result<Applied, ProposeError> {
        let entry = Entry { actor: Actor::System, request_id: None, at, term: Some(self.number), command };
        self.raft.propose(entry).await
    }
}

/// Starts and stops the leader's loops as this node gains and loses leadership.
pub(crate) struct Leader {
    pub(crate) node: NodeId,
    pub(crate) raft: Handle,
    /// The hosts' lease renewals, by which the leader knows that they are alive.
    pub(crate) renewals: Renewals,
    /// If the renewals would exceed this rate, hosts without runners renew less often.
    pub(crate) idle_renewals_per_second: u32,
    /// The metrics of placing runners on hosts.
    pub(crate) placement: PlacementCounters,
    /// Says whether this node's state differs from the majority's.
    pub(crate) quarantine: Quarantine,
    /// Copies the cluster's events to Postgres and RabbitMQ.
    pub(crate) history: History,
    pub(crate) notifier: Notifier,
    /// Reads projects' `.stratavore.yaml` files from hosts, for scheduled launches.
    pub(crate) project_files: ProjectFiles,
    /// The quotas in this node's configuration.
    pub(crate) quotas: config::Quotas,
    pub(crate) tasks: Tasks,
}

impl Leader {
    /// Runs until cancelled, or until raft stops.
    pub(crate) async fn run(self, stop: CancellationToken) -> Result<(), Infallible> {
        let mut leadership = self.raft.leadership();
        let mut quarantined = self.quarantine.watch();
        // The term that this node leads, and the tasks of its loops.
        let mut running: Option<(u64, Tasks)> = None;
        loop {
            let status = *leadership.borrow_and_update();
            // A quarantined node, whose state differs from the majority's, must make no decisions even if it
            // briefly leads (rule P24).
            let is_healthy = quarantined.borrow_and_update().is_none();
            let led_term = (status.is_leader && is_healthy).then_some(status.term);
            if running.as_ref().map(|(term, _)| *term) != led_term {
                if let Some((term, tasks)) = running.take() {
                    tracing::info!(term, "no longer leading, its loops stop");
                    self.stop_loops(&tasks).await;
                }
                if let Some(term) = led_term {
                    tracing::info!(term, "leading");
                    running = Some((term, self.start_loops(term)));
                }
            }
            tokio::select! {
                () = stop.cancelled() => break,
                changed = leadership.changed() => if changed.is_err() { break },
                // This cannot fail, because `self` owns the sender.
                Ok(()) = quarantined.changed() => {}
            }
        }
        if let Some((_, tasks)) = running.take() {
            self.stop_loops(&tasks).await;
        }
        Ok(())
    }

    fn start_loops(&self, number: u64) -> Tasks {
        let tasks = self.tasks.group();
        let stop = tasks.token().clone();
        let term = Term { raft: self.raft.clone(), number };
        let placement = Placement::new(term.clone(), self.placement.clone());
        tasks.spawn_infallible(TaskKind::LeaderLoop, placement.run(stop.clone()));
        tasks.spawn_infallible(TaskKind::LeaderLoop, maintenance::run(term.clone(), stop.clone()));
        tasks.spawn_infallible(TaskKind::LeaderLoop, ca::run(term.clone(), stop.clone()));
        tasks.spawn_infallible(TaskKind::LeaderLoop, budgets::run(term.clone(), stop.clone()));
        tasks.spawn_infallible(
            TaskKind::LeaderLoop,
            Timers::new(term.clone(), self.history.clone()).run(stop.clone()),
        );
        tasks.spawn_infallible(
            TaskKind::LeaderLoop,
            Membership::new(term.clone(), self.node).run(stop.clone()),
        );
        tasks.spawn_infallible(
            TaskKind::LeaderLoop,
            schedules::run(term.clone(), self.project_files.clone(), stop.clone()),
        );
        tasks.spawn_infallible(
            TaskKind::LeaderLoop,
            quotas::run(term.clone(), self.quotas.clone(), stop.clone()),
        );
        tasks.spawn_infallible(TaskKind::LeaderLoop, preemption::run(term.clone(), stop.clone()));
        let notifier = || self.notifier.clone();
        tasks.spawn_infallible(
            TaskKind::LeaderLoop,
            notify::deliver::run(term.clone(), notifier(), stop.clone()),
        );
        tasks.spawn_infallible(
            TaskKind::LeaderLoop,
            notify::listen::run(term.clone(), notifier(), stop.clone()),
        );
        self.history.start(&self.raft, &tasks);
        let liveness = Liveness::new(term, self.renewals.clone(), self.idle_renewals_per_second);
        tasks.spawn_infallible(TaskKind::LeaderLoop, liveness.run(stop));
        tasks
    }

    async fn stop_loops(&self, tasks: &Tasks) {
        if !tasks.stop(STOP_GRACE).await {
            tracing::warn!("a leader loop did not end in time");
        }
        self.history.shared.end_term();
    }
}
