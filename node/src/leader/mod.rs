//! What only a leader does: place runners, decide whether hosts are alive, keep state bounded and the voters right. A group of loops
//! starts when this node begins to lead a term and ends with it; each proposal carries the term (P7).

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

/// Loops end at their next await; none of them waits for anything but raft.
const STOP_GRACE: Duration = Duration::from_secs(5);

/// A term that this node leads, as its loops see it.
#[derive(Clone)]
pub(crate) struct Term {
    pub(crate) raft: Handle,
    pub(crate) number: u64,
}

impl Term {
    /// Proposes for this term only: apply refuses the entry in any other (P7).
    ///
    /// # Errors
    /// As [`Handle::propose`].
    pub(crate) async fn propose(&self, command: Command) -> Result<Applied, ProposeError> {
        self.propose_at(self.now(), command).await
    }

    /// The time that entries of this term are stamped with (P4).
    pub(crate) fn now(&self) -> Millis {
        self.raft.stamped(id::now())
    }

    /// Proposes all of them in one entry, in order, each decided separately; returns apply's reply to each.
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

    /// As [`Self::propose`], for what was decided at state time `at`, which is not before [`Self::now`].
    ///
    /// # Errors
    /// As [`Self::propose`].
    pub(crate) async fn propose_at(&self, at: Millis, command: Command) -> Result<Applied, ProposeError> {
        let entry = Entry { actor: Actor::System, request_id: None, at, term: Some(self.number), command };
        self.raft.propose(entry).await
    }
}

/// Watches leadership and owns the group of the term.
pub(crate) struct Leader {
    pub(crate) node: NodeId,
    pub(crate) raft: Handle,
    pub(crate) renewals: Renewals,
    pub(crate) idle_renewals_per_second: u32,
    pub(crate) placement: PlacementCounters,
    pub(crate) quarantine: Quarantine,
    pub(crate) history: History,
    pub(crate) notifier: Notifier,
    pub(crate) project_files: ProjectFiles,
    pub(crate) quotas: config::Quotas,
    pub(crate) tasks: Tasks,
}

impl Leader {
    /// Runs until cancelled, or until raft stops.
    pub(crate) async fn run(self, stop: CancellationToken) -> Result<(), Infallible> {
        let mut leadership = self.raft.leadership();
        let mut quarantined = self.quarantine.watch();
        let mut group: Option<(u64, Tasks)> = None;
        loop {
            let now = *leadership.borrow_and_update();
            // P24: a node whose state may be wrong decides nothing, even while it briefly leads.
            let sound = quarantined.borrow_and_update().is_none();
            let mine = (now.me && sound).then_some(now.term);
            if group.as_ref().map(|(term, _)| *term) != mine {
                if let Some((term, tasks)) = group.take() {
                    tracing::info!(term, "no longer leading, its loops stop");
                    self.end(&tasks).await;
                }
                if let Some(term) = mine {
                    tracing::info!(term, "leading");
                    group = Some((term, self.begin(term)));
                }
            }
            tokio::select! {
                () = stop.cancelled() => break,
                changed = leadership.changed() => if changed.is_err() { break },
                // The sender is part of `self`.
                Ok(()) = quarantined.changed() => {}
            }
        }
        if let Some((_, tasks)) = group.take() {
            self.end(&tasks).await;
        }
        Ok(())
    }

    fn begin(&self, number: u64) -> Tasks {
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

    async fn end(&self, tasks: &Tasks) {
        if !tasks.stop(STOP_GRACE).await {
            tracing::warn!("a leader loop did not end in time");
        }
        self.history.shared.end_term();
    }
}
