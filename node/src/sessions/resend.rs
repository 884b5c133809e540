//! Before a session is first run or read after a recovery, makes the hosts send what they have of it (rule S6 in docs/internals/protocol.md).
//!
//! The row cannot say where the session has worked since the backup. Hosts send their journals again by themselves, but a start that
//! came first would fix its resume point before them, and so drop those turns from the conversation.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use parking_lot::Mutex;
use stratavore_journal::{conversation, names};
use stratavore_model::{Actor, HostId, HostRecord, HostState, SessionRecord, State};
use stratavore_proto::v1::{self, stream_header};
use uuid::Uuid;

use super::Sessions;
use super::calls::SessionRun;
use crate::peer::terminal::HostRoute;

/// How long after its own start a node waits for hosts that it has not heard since the recovery. Hosts try to connect every 8 s.
const RETURN_TIME: Duration = Duration::from_secs(30);
/// A host that takes longer goes on sending, and is asked again.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a reader waits for connected hosts. The command line gives a call 4 s.
const READER_WAIT: Duration = Duration::from_millis(1500);
const RETRY_DELAY: Duration = Duration::from_millis(200);
const HOSTS_AT_ONCE: usize = 64;

/// A host that has not confirmed that the store has all that it holds of a session.
#[derive(Debug, Clone)]
pub(super) struct UnconfirmedHost {
    pub(super) name: String,
    /// It is connected, or might still be on its way back.
    pub(super) is_worth_waiting: bool,
}

/// The sessions that each host has sent at this node's request. A reader does not make it send them again.
#[derive(Default)]
pub(super) struct Resent(Mutex<BTreeSet<(Uuid, HostId)>>);

/// Whether the session might have had runs that a recovery has removed from the state.
fn might_have_lost_runs(state: &State, session: &SessionRecord, run: SessionRun) -> bool {
    let previous = session.resume_point.and_then(|point| match point.epoch == run.epoch {
        // The host repeats its call. Journal 0 belongs to no run.
        true => point.after.filter(|end| end.epoch > 0).map(|end| names::unpack_epoch(end.epoch).incarnation),
        false => Some(point.epoch.incarnation),
    });
    // A session without a known run might have been queued in the backup, unless it was launched since. A later runner, or one that
    // was queued again, does not tell.
    let raised_at_index = state.cluster().map_or(0, |cluster| cluster.raised_at_index);
    let might_be_older = session.owning_runner(state).is_some_and(|owner| {
        owner.queued.index <= raised_at_index || owner.restarts > 0 || owner.created_at != session.created_at
    });
    previous
        .or_else(|| might_be_older.then_some(1))
        .is_some_and(|incarnation| incarnation < state.incarnation())
}

/// The hosts that might have had such a run. The run's own host has sent its journals before it asked to open the run.
fn hosts_to_ask(state: &State, session: &SessionRecord, run: SessionRun) -> Vec<HostRecord> {
    if !might_have_lost_runs(state, session, run) {
        return Vec::new();
    }
    let asked = session_hosts(state).into_iter().filter(|host| host.id != run.host);
    asked.chain(removed_unheard(state).filter(|host| host.since > session.created_at).cloned()).collect()
}

/// The hosts that were removed since the restore without having reported. What they had is lost, and the run must be told.
fn removed_unheard(state: &State) -> impl Iterator<Item = &HostRecord> {
    // A restore replaces all nodes.
    let restored_at = state.nodes().filter(|node| !node.removed).map(|node| node.joined_at).min();
    state.hosts().filter(move |host| {
        host.state == HostState::Removed
            && Some(host.since) >= restored_at
            && host.ended_host_epoch.is_some_and(|epoch| epoch.incarnation < state.incarnation())
    })
}

fn session_hosts(state: &State) -> Vec<HostRecord> {
    let hosts = state.hosts().filter(|host| host.state != HostState::Removed);
    hosts.filter(|host| state.is_forgotten(host) || host.state != HostState::Joined).cloned().collect()
}

impl Sessions {
    /// Asks the hosts to send what they have of the session. Returns those that have not done so, by name.
    pub(super) async fn ask_hosts_to_resend(
        &self,
        session: &SessionRecord,
        run: SessionRun,
    ) -> Vec<UnconfirmedHost> {
        let hosts = self.raft.read(|state| hosts_to_ask(state, session, run));
        self.ask_to_resend(hosts, session.id).await
    }

    /// Makes the hosts send a session that has rested since before a recovery. Returns a notice if the store may still lack turns of it.
    pub(crate) async fn confirm_resting(&self, session: &SessionRecord) -> Option<String> {
        let hosts = self.raft.read(|state| {
            let is_earlier = session.resume_point?.epoch.incarnation < state.incarnation();
            (is_earlier && session.owning_runner(state).is_none()).then(|| session_hosts(state))
        })?;
        let unconfirmed = || {
            let resent = self.resent.0.lock();
            Vec::from_iter(hosts.iter().filter(|host| !resent.contains(&(session.id, host.id))).cloned())
        };
        // A host refuses while it is sending the session by itself.
        let ask = async {
            while unconfirmed().iter().any(|host| host.state == HostState::Ready) {
                if !self.ask_to_resend(unconfirmed(), session.id).await.is_empty() {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        };
        tokio::time::timeout(READER_WAIT, ask).await.ok();
        let names = Vec::from_iter(unconfirmed().iter().map(|host| host.name.to_string()));
        let later = (!names.is_empty()).then(|| {
            format!("the cluster was restored, and later turns and files may be on hosts that have not sent them yet: {}", names.join(", "))
        });
        let scope = session.id.to_string();
        let journals = tokio::time::timeout(READER_WAIT, conversation::journal_ends(self, &scope)).await;
        let is_lost =
            super::has_stored_work(session) && matches!(journals, Ok(Ok(journals)) if journals.is_empty());
        let lost = is_lost.then(|| "its conversation and files were not in the restored backup".to_owned());
        lost.into_iter().chain(later).reduce(|first, second| format!("{first}; {second}"))
    }

    /// Whether every host has listed its runners since the recovery, and every connected one had sent what it has of the session before
    /// this call. The others are asked now.
    pub(super) async fn has_all_runs(&self, session: Uuid) -> bool {
        let (mut hosts, is_list_missing) = self
            .raft
            .read(|state| (session_hosts(state), state.hosts_without_runner_list().next().is_some()));
        if is_list_missing {
            return false;
        }
        hosts.retain(|host| {
            host.state == HostState::Ready && !self.resent.0.lock().contains(&(session, host.id))
        });
        let has_all = hosts.is_empty();
        self.ask_to_resend(hosts, session).await;
        has_all
    }

    async fn ask_to_resend(&self, hosts: Vec<HostRecord>, session: Uuid) -> Vec<UnconfirmedHost> {
        let ask = |host: HostRecord| async move {
            let is_ready = host.state == HostState::Ready;
            let answer = tokio::time::timeout(ANSWER_TIMEOUT, self.has_resent(&host, session));
            if is_ready && answer.await.unwrap_or(false) {
                self.resent.0.lock().insert((session, host.id));
                return None;
            }
            let might_return = host.is_runner_list_missing && self.started_at.elapsed() < RETURN_TIME;
            Some(UnconfirmedHost { name: host.name.to_string(), is_worth_waiting: is_ready || might_return })
        };
        let answers = futures::stream::iter(hosts).map(ask).buffer_unordered(HOSTS_AT_ONCE);
        let mut unconfirmed: Vec<_> = answers.filter_map(std::future::ready).collect().await;
        unconfirmed.sort_by(|one, other| one.name.cmp(&other.name));
        unconfirmed
    }

    async fn has_resent(&self, host: &HostRecord, session: Uuid) -> bool {
        let Some((route, _)) = HostRoute::for_host(host, self.node, &self.hub, &self.channels) else {
            return false;
        };
        let request = stream_header::Request::Resend(v1::ResendStream { session: session.to_string() });
        let Ok((_requests, mut replies)) = route.open(host.id, &Actor::Node(self.node), request).await else {
            return false;
        };
        matches!(replies.next().await, Ok(Some(_)))
    }
}
