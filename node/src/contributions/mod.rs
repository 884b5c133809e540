//! Runs the loops of `stratavore_contributions` on the leader, for each project that has a forge.

mod arrivals;
mod cluster;
mod facts;
mod launch;
mod lineage;
mod merge_checks;
mod secrets;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use stratavore_contributions::Setting;
use stratavore_contributions::loops::{GitLoop, MergeLoop, PollLoop, Project, SessionLoop, WriteLoop};
use stratavore_forge::Forge;
use stratavore_model::ProjectName;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::cluster::ProjectCluster;
use crate::sessions::Sessions;
use crate::term::Term;

/// The shortest and the longest pause of a loop. Any change of the state ends the latter.
const PAUSE: Duration = Duration::from_millis(200);
const IDLE_PAUSE: Duration = Duration::from_secs(1);

/// What the links in comments and descriptions begin with.
#[derive(Clone)]
pub(crate) struct Links {
    pub(crate) web: Option<String>,
    pub(crate) previews: Option<String>,
}

pub(crate) async fn run(term: Term, sessions: Sessions, links: Links, stop: CancellationToken) {
    let (mut served, mut running) = (BTreeSet::<ProjectName>::new(), FuturesUnordered::new());
    loop {
        for project in
            term.raft.read(|state| Vec::from_iter(state.forges().map(|forge| forge.project.clone())))
        {
            if served.insert(project.clone()) {
                running.push(Box::pin(serve(
                    ProjectCluster::new(term.clone(), sessions.clone(), project),
                    links.clone(),
                )));
            }
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep(IDLE_PAUSE) => {}
            Some(project) = running.next() => {
                served.remove(&project);
            }
        }
    }
}

/// Returns when the project has no forge any more.
async fn serve(cluster: ProjectCluster, links: Links) -> ProjectName {
    // A new leader may not have applied its predecessor's last claim yet.
    if cluster.term.raft.linearize().await.is_ok() {
        let (shell, (caught_up, mut has_caught_up)) =
            (Shell { cluster: &cluster, links }, watch::channel(false));
        let others = async {
            has_caught_up.wait_for(|has| *has).await.map(drop).ok()?;
            tokio::select! {
                end = Box::pin(shell.follow_sessions()) => end,
                end = Box::pin(shell.follow_arrivals()) => end,
                end = Box::pin(shell.publish()) => end,
                end = Box::pin(shell.check_merges()) => end,
                end = Box::pin(shell.write()) => end,
            }
        };
        tokio::select! {
            _ = Box::pin(shell.poll(caught_up)) => {}
            _ = others => {}
        }
    }
    sleep(IDLE_PAUSE).await;
    cluster.project
}

/// Its loops end only with `None`.
struct Shell<'a> {
    cluster: &'a ProjectCluster,
    links: Links,
}

impl Shell<'_> {
    fn read(&self) -> Option<(Arc<dyn Forge>, Setting)> {
        let ProjectCluster { term, sessions, project, .. } = self.cluster;
        let setting = term.raft.read(|state| {
            Some(Setting {
                web_url: self.links.web.clone(),
                preview_links: self.links.previews.clone(),
                ..crate::forges::setting(state, project)?
            })
        })?;
        let client = sessions.forges.client(&setting.forge);
        Some((
            client.inspect_err(|error| tracing::error!(%project, %error, "the forge cannot be used")).ok()?,
            setting,
        ))
    }

    /// Waits until there may be something to do.
    async fn next(&self, applied: &mut watch::Receiver<u64>) -> Option<(Arc<dyn Forge>, Setting)> {
        sleep(PAUSE).await;
        timeout(IDLE_PAUSE, applied.changed()).await.ok();
        self.read()
    }

    async fn poll(&self, caught_up: watch::Sender<bool>) -> Option<()> {
        let (mut worker, cluster) = (PollLoop::default(), self.cluster);
        loop {
            let ((forge, setting), began) = (self.read()?, Instant::now());
            let project = Project { cluster, forge: &*forge, setting };
            Box::pin(worker.round(&project)).await;
            caught_up.send_replace(worker.has_caught_up());
            let polled = &project.setting.forge;
            // A webhook, a new token and a new setting all end the wait.
            let is_same = || {
                cluster.term.raft.read(|state| {
                    state.forge(&cluster.project).map(|row| row.with_current_links(state)).is_some_and(
                        |row| {
                            (row.pokes, &row.login, &row.rules)
                                == (polled.pokes, &polled.login, &polled.rules)
                        },
                    )
                })
            };
            while began.elapsed() < Duration::from_millis(polled.rules.poll_ms) && is_same() {
                sleep(PAUSE).await;
            }
            tokio::time::sleep_until(began + IDLE_PAUSE).await;
        }
    }

    async fn follow_sessions(&self) -> Option<()> {
        let (mut worker, mut applied) =
            (SessionLoop::default(), self.cluster.term.raft.subscribe_to_applied_index());
        loop {
            let (forge, setting) = self.next(&mut applied).await?;
            Box::pin(worker.round(&Project { cluster: self.cluster, forge: &*forge, setting })).await;
        }
    }

    async fn publish(&self) -> Option<()> {
        let (mut worker, mut applied) =
            (GitLoop::default(), self.cluster.term.raft.subscribe_to_applied_index());
        loop {
            let (forge, setting) = self.next(&mut applied).await?;
            Box::pin(worker.round(&Project { cluster: self.cluster, forge: &*forge, setting })).await;
        }
    }

    async fn check_merges(&self) -> Option<()> {
        let (mut worker, mut applied) =
            (MergeLoop::default(), self.cluster.term.raft.subscribe_to_applied_index());
        loop {
            let (forge, setting) = self.next(&mut applied).await?;
            Box::pin(worker.round(&Project { cluster: self.cluster, forge: &*forge, setting })).await;
        }
    }

    async fn write(&self) -> Option<()> {
        let (mut worker, mut applied) =
            (WriteLoop::default(), self.cluster.term.raft.subscribe_to_applied_index());
        loop {
            let (forge, setting) = self.next(&mut applied).await?;
            Box::pin(worker.round(&Project { cluster: self.cluster, forge: &*forge, setting })).await;
        }
    }
}
