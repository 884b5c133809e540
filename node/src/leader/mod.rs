//! The work that only the Raft leader does. Among other things, it places runners on hosts, decides whether hosts are alive,
//! trims (deletes) old data from the replicated state, and manages the Raft membership.
//!
//! Each job is a loop. The loops start when this node becomes leader and stop when its Raft term ends. Every command that they
//! propose carries the term number, so that a deposed leader's decisions are refused (rule P7 in docs/internals/protocol.md).

mod absence;
mod budgets; // Starts the next period of each budget for AI model spending.
mod ca; // Replaces the cluster's certificate authority after a node was removed.
mod idle; // Computes how often hosts without runners renew their leases.
pub(crate) mod judge; // Decides how to answer a host that asks to renew its lease.
pub(crate) mod keep_warm;
pub(crate) mod lease;
pub(crate) mod liveness;
mod maintenance; // Turns automatic maintenance mode off once the nodes have a quorum again.
pub(crate) mod membership;
pub(crate) mod placement;
pub(crate) mod planning_input;
mod pools;
mod preemption; // Stops runners of lower priority to make room for queued ones.
mod quotas;
pub(crate) mod schedules;
mod setups;
pub(crate) mod speculative; // Proposes a launch of runners and their placement on hosts in one Raft append.
mod task_watch; // Asks about tasks that are at their cost limit or make no progress.
pub(crate) mod timers;
pub(crate) mod trimming;

use std::convert::Infallible;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use stratavore_model::{Isolation, NodeId};
use stratavore_raft::Handle;
use tokio_util::sync::CancellationToken;

use crate::config;
use crate::gate::{Gate, Permit};
use crate::health::quarantine::Quarantine;
use crate::history::History;
use crate::leader::liveness::{LivenessTask, RenewalQueue};
use crate::leader::membership::MembershipTask;
use crate::leader::placement::{PlacementCounters, PlacementLoop};
use crate::leader::timers::TrimLoop;
use crate::notify::{self, Notifier};
use crate::peer::environments::EnvironmentCalls;
use crate::project_file::ProjectFiles;
use crate::tasks::{TaskKind, Tasks};
use crate::term::Term;

/// How long to wait for the loops to stop. They normally stop at their next await, unless they are waiting for Raft.
const STOP_GRACE: Duration = Duration::from_secs(5);

type StartLoop = fn(Leader, Permit, Term, CancellationToken) -> BoxFuture<'static, ()>;

/// Starts and stops the leader's loops as this node gains and loses leadership.
#[derive(Clone)]
pub(crate) struct Leader {
    pub(crate) gate: Gate,
    pub(crate) node: NodeId,
    pub(crate) raft: Handle,
    /// The hosts' requests to renew their leases.
    pub(crate) renewals: RenewalQueue,
    /// If there would be more lease renewals per second than this, hosts without runners renew less often.
    pub(crate) idle_renewals_per_second: u32,
    /// The metrics of placing runners on hosts.
    pub(crate) placement_counters: PlacementCounters,
    /// Says whether this node is quarantined.
    pub(crate) quarantine: Quarantine,
    /// Copies the cluster's events to Postgres and RabbitMQ.
    pub(crate) history: History,
    /// Sends notifications to people, for example through Telegram, and receives their answers.
    pub(crate) notifier: Notifier,
    /// Reads projects' `.stratavore.yaml` files from hosts, for scheduled launches.
    pub(crate) project_files: ProjectFiles,
    /// The quotas in this node's configuration.
    pub(crate) quotas: config::Quotas,
    pub(crate) environments: EnvironmentCalls,
    pub(crate) sessions: crate::sessions::Sessions,
    /// The level of launches that name none.
    pub(crate) default_isolation: Isolation,
    pub(crate) tasks: Tasks,
}

impl Leader {
    /// Runs until cancelled, or until Raft stops.
    pub(crate) async fn run(self, stop: CancellationToken) -> Result<(), Infallible> {
        let mut leadership = self.raft.leadership();
        let mut quarantined = self.quarantine.watch();
        // The term that this node leads, and the tasks of its loops.
        let mut running_loops: Option<(u64, Tasks)> = None;
        loop {
            let status = *leadership.borrow_and_update();
            // A quarantined node must make no decisions, even if it is the leader for a short time (rule P24).
            let is_healthy = quarantined.borrow_and_update().is_none();
            let led_term = (status.is_leader && is_healthy).then_some(status.term);
            if running_loops.as_ref().map(|(term, _)| *term) != led_term {
                if let Some((term, tasks)) = running_loops.take() {
                    tracing::info!(term, "this node is no longer leading; stopping the leader's loops");
                    self.stop_loops(&tasks).await;
                }
                if let Some(term) = led_term {
                    tracing::info!(term, "leading");
                    running_loops = Some((term, self.start_loops(term)));
                }
            }
            tokio::select! {
                () = stop.cancelled() => break,
                changed = leadership.changed() => if changed.is_err() { break },
                // This cannot fail, because `self` owns the sender.
                Ok(()) = quarantined.changed() => {}
            }
        }
        if let Some((_, tasks)) = running_loops.take() {
            self.stop_loops(&tasks).await;
        }
        Ok(())
    }

    fn start_loops(&self, term_number: u64) -> Tasks {
        let tasks = self.tasks.child_group();
        let stop = tasks.cancellation_token().clone();
        let term = Term { raft: self.raft.clone(), number: term_number };
        let placement = PlacementLoop::new(
            term.clone(),
            self.placement_counters.clone(),
            self.sessions.config.task_hold(),
        );
        tasks.spawn_infallible(TaskKind::LeaderLoop, placement.run(stop.clone()));
        tasks.spawn_infallible(TaskKind::LeaderLoop, maintenance::run(term.clone(), stop.clone()));
        tasks.spawn_infallible(TaskKind::LeaderLoop, ca::run(term.clone(), stop.clone()));
        tasks.spawn_infallible(TaskKind::LeaderLoop, absence::run(term.clone(), self.node, stop.clone()));
        tasks.spawn_infallible(TaskKind::LeaderLoop, budgets::run(term.clone(), stop.clone()));
        tasks.spawn_infallible(TaskKind::LeaderLoop, task_watch::run(term.clone(), stop.clone()));
        tasks.spawn_infallible(
            TaskKind::LeaderLoop,
            TrimLoop::new(term.clone(), self.history.clone()).run(stop.clone()),
        );
        tasks.spawn_infallible(
            TaskKind::LeaderLoop,
            MembershipTask::new(term.clone(), self.node).run(stop.clone()),
        );
        tasks.spawn_infallible(
            TaskKind::LeaderLoop,
            schedules::run(term.clone(), self.project_files.clone(), self.sessions.clone(), stop.clone()),
        );
        tasks.spawn_infallible(
            TaskKind::LeaderLoop,
            quotas::run(term.clone(), self.quotas.clone(), stop.clone()),
        );
        tasks.spawn_infallible(
            TaskKind::LeaderLoop,
            setups::run(term.clone(), self.sessions.clone(), stop.clone()),
        );
        tasks.spawn_infallible(TaskKind::LeaderLoop, preemption::run(term.clone(), stop.clone()));
        self.start_outward_loops(&term, &tasks);
        tasks.spawn_infallible(
            TaskKind::LeaderLoop,
            keep_warm::run(
                self.environments.clone(),
                self.sessions.forges.clone(),
                self.default_isolation,
                stop.clone(),
            ),
        );
        self.history.start(&self.raft, &tasks);
        let liveness = LivenessTask::new(term, self.renewals.clone(), self.idle_renewals_per_second);
        tasks.spawn_infallible(TaskKind::LeaderLoop, liveness.run(stop));
        tasks
    }

    /// Starts the loops that act on other systems.
    fn start_outward_loops(&self, term: &Term, tasks: &Tasks) {
        let starts: [StartLoop; 4] = [
            |leader, permit, term, stop| {
                pools::run(permit, term, leader.notifier, leader.tasks, stop).boxed()
            },
            |leader, _, term, stop| {
                let links = crate::contributions::Links {
                    web: leader.notifier.web_url,
                    previews: leader.notifier.preview_links,
                };
                crate::contributions::run(term, leader.sessions, links, stop).boxed()
            },
            |leader, _, term, stop| notify::deliver::run(term, leader.notifier, stop).boxed(),
            |leader, _, term, stop| notify::listen::run(term, leader.notifier, stop).boxed(),
        ];
        for start in starts {
            let leader = self.clone();
            let term = term.clone();
            let stop = tasks.cancellation_token().clone();
            let gated = self
                .gate
                .clone()
                .run_when_open(stop.clone(), move |permit| start(leader, permit, term, stop));
            tasks.spawn_infallible(TaskKind::LeaderLoop, gated);
        }
    }

    async fn stop_loops(&self, tasks: &Tasks) {
        if !tasks.stop(STOP_GRACE).await {
            tracing::warn!("a leader loop did not end in time");
        }
        // Only the leader copies events to Postgres and RabbitMQ, so clear this node's record of how far the copying has got.
        self.history.export_status.end_term();
    }
}
