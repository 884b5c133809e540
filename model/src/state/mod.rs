//! `State` holds all replicated rows and the indexes derived from them. This file has its read methods; [`State::put`] and
//! [`State::remove`] are the only ways to change it.
//!
//! - The *digest* is a hash over all rows, by which nodes check that their states are equal.
//! - A *recovery* is a restore from a backup, or a forced recovery of a lost quorum. Each raises a number, the cluster's *incarnation*.
//! - *Cluster time* is the replicated clock, which follows the leader's timestamps in the log.
//! - A *slot* is a unit of a host's capacity. A runner takes one by default.
//! - A *dedup row* holds a recent request id with its reply, so that a retried request takes effect only once.
//! - To *trim* is to delete old rows that are no longer needed.

mod channels;
mod digest;
mod event_log;
mod inbox;
mod index;
mod names;
mod queues;
mod write;

use std::collections::BTreeMap;
use std::sync::Arc;

use uuid::Uuid;

use self::digest::{Digest, LazyDigest};
use self::index::Index;
use crate::channel::ChannelRecord;
use crate::cluster::{ClockRecord, ClusterRecord, NodeRecord};
use crate::dedup::DedupRecord;
use crate::event::SegmentRecord;
use crate::history::HistoryRecord;
use crate::host::HostRecord;
use crate::id::{EventId, HostId, HostName, NodeId, ProjectName, RunnerId, TokenId, UserName};
use crate::identity::{Actor, KeyRecord, SpkiHash, UserRecord};
use crate::load::HostLoad;
use crate::project::ProjectRecord;
use crate::restart::BACKOFF_MAX_MS;
use crate::row::Row;
use crate::runner::{RunnerRecord, ShownState};
use crate::schedule::ScheduleRecord;
use crate::secret::SecretRecord;
use crate::session::SessionRecord;
use crate::spending::Spending;
use crate::time::Millis;
use crate::token::TokenRecord;

pub use self::event_log::EventTotals;

/// The replicated state at one log index.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct State {
    cluster: Option<Arc<ClusterRecord>>,
    clock: Option<ClockRecord>,
    nodes: BTreeMap<NodeId, Arc<NodeRecord>>,
    users: BTreeMap<UserName, UserRecord>,
    hosts: BTreeMap<HostId, Arc<HostRecord>>,
    /// The credentials of nodes, hosts and users, by the hash of the public key or secret.
    keys: BTreeMap<SpkiHash, KeyRecord>,
    tokens: BTreeMap<TokenId, Arc<TokenRecord>>,
    projects: BTreeMap<ProjectName, Arc<ProjectRecord>>,
    runners: BTreeMap<RunnerId, Arc<RunnerRecord>>,
    /// Keyed by request id first: nearly all ids differ, so the actors rarely need comparing.
    dedup: BTreeMap<(Uuid, Actor), Arc<DedupRecord>>,
    /// The sizes and bounds of runs of consecutive events. The events themselves are not part of this struct.
    segments: BTreeMap<EventId, SegmentRecord>,
    /// How far the events have been exported to Postgres and RabbitMQ.
    history: Option<Arc<HistoryRecord>>,
    sessions: BTreeMap<Uuid, Arc<SessionRecord>>,
    /// Keyed by the holder (a person or a project) and the name.
    secrets: BTreeMap<(String, String), Arc<SecretRecord>>,
    schedules: BTreeMap<String, Arc<ScheduleRecord>>,
    /// Budgets and the usage of models.
    spending: BTreeMap<String, Arc<Spending>>,
    /// What coding agents have asked people.
    questions: inbox::Questions,
    /// The rules that answer such questions automatically.
    policies: BTreeMap<String, Arc<crate::inbox::PolicyRecord>>,
    /// People's destinations for notifications.
    channels: BTreeMap<String, Arc<ChannelRecord>>,
    /// Lookup tables and totals that are derived from the rows.
    index: Index,
    lazy_digest: LazyDigest,
}

impl State {
    /// The empty state, before the first entry.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Rebuilt from persisted rows, in any order; indexes and digest are derived.
    #[must_use]
    pub fn from_rows(rows: impl IntoIterator<Item = Row>) -> Self {
        let mut state = Self::new();
        for mut row in rows {
            if let Row::Runner(runner) = &mut row {
                // The runners of one launch share one copy of their spec, to save memory.
                state.share_with_launch(runner);
            }
            state.lazy_digest.add_row(&row);
            state.put(row).iter().for_each(|old| state.lazy_digest.subtract_row(old));
        }
        state
    }

    /// Every row, table by table in key order.
    pub fn rows(&self) -> impl Iterator<Item = Row> + '_ {
        (self.cluster.iter().map(|row| Row::Cluster(row.clone())))
            .chain(self.clock.iter().map(|row| Row::Clock(*row)))
            .chain(self.nodes.values().map(|row| Row::Node(row.clone())))
            .chain(self.users.values().map(|row| Row::User(row.clone())))
            .chain(self.hosts.values().map(|row| Row::Host(row.clone())))
            .chain(self.keys.values().map(|row| Row::Key(row.clone())))
            .chain(self.tokens.values().map(|row| Row::Token(row.clone())))
            .chain(self.projects.values().map(|row| Row::Project(row.clone())))
            .chain(self.runners.values().map(|row| Row::Runner(row.clone())))
            .chain(self.dedup.values().map(|row| Row::Dedup(row.clone())))
            .chain(self.segments.values().map(|row| Row::Segment(*row)))
            .chain(self.history.iter().map(|row| Row::History(row.clone())))
            .chain(self.sessions.values().map(|row| Row::Session(row.clone())))
            .chain(self.secrets.values().map(|row| Row::Secret(row.clone())))
            .chain(self.schedules.values().map(|row| Row::Schedule(row.clone())))
            .chain(self.spending.values().map(|row| Row::Spending(row.clone())))
            .chain(self.questions.rows.values().map(|row| Row::Question(row.clone())))
            .chain(self.policies.values().map(|row| Row::Policy(row.clone())))
            .chain(self.channels.values().map(|row| Row::Channel(row.clone())))
    }

    /// The digest of all rows (rule P24 in docs/protocol.md). Equal states have equal digests.
    #[must_use]
    pub fn digest(&self) -> [u8; 32] {
        self.lazy_digest.value(|key| self.get(key))
    }

    /// Brings the digest up to date, which makes [`Self::digest`] cheap: call it after every batch of entries.
    pub fn flush_digest(&mut self) {
        let mut lazy_digest = std::mem::take(&mut self.lazy_digest);
        lazy_digest.flush(|key| self.get(key));
        self.lazy_digest = lazy_digest;
    }

    /// The digest computed afresh from all rows, to check the incrementally updated one.
    #[must_use]
    pub fn recomputed_digest(&self) -> [u8; 32] {
        Self::digest_of(self.rows())
    }

    /// The digest of a state with these rows, without holding that state in memory.
    #[must_use]
    pub fn digest_of(rows: impl IntoIterator<Item = Row>) -> [u8; 32] {
        let mut digest = Digest::default();
        for row in rows {
            digest.add(&row);
        }
        digest.value()
    }

    /// The cluster's own row, or `None` before the cluster is created.
    #[must_use]
    pub fn cluster(&self) -> Option<&ClusterRecord> {
        self.cluster.as_deref()
    }

    /// Whether the cluster version is at least `since`, so that every node supports that version's features (rule P22).
    #[must_use]
    pub fn is_at(&self, since: u32) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.version >= since)
    }

    /// The number of the current incarnation; 0 before init (rule P1).
    #[must_use]
    pub fn incarnation(&self) -> u64 {
        self.cluster.as_ref().map_or(0, |cluster| cluster.incarnation.n)
    }

    /// The replicated clock.
    #[must_use]
    pub fn clock(&self) -> ClockRecord {
        self.clock.unwrap_or_default()
    }

    /// Cluster time (rule P4).
    #[must_use]
    pub fn now(&self) -> Millis {
        self.clock().now
    }

    /// Control-plane nodes, removed ones included.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeRecord> {
        self.nodes.values().map(Arc::as_ref)
    }

    /// A node.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&NodeRecord> {
        self.nodes.get(&id).map(Arc::as_ref)
    }

    /// Users, removed ones included.
    pub fn users(&self) -> impl ExactSizeIterator<Item = &UserRecord> {
        self.users.values()
    }

    /// A user.
    #[must_use]
    pub fn user(&self, name: &UserName) -> Option<&UserRecord> {
        self.users.get(name)
    }

    /// Hosts by id, removed ones included until they are trimmed.
    pub fn hosts(&self) -> impl ExactSizeIterator<Item = &HostRecord> {
        self.hosts.values().map(Arc::as_ref)
    }

    /// A host.
    #[must_use]
    pub fn host(&self, id: HostId) -> Option<&HostRecord> {
        self.hosts.get(&id).map(Arc::as_ref)
    }

    /// The host of this name that is not removed.
    #[must_use]
    pub fn host_named(&self, name: &HostName) -> Option<&HostRecord> {
        self.index.hosts_by_name.get(name).and_then(|id| self.hosts.get(id).map(Arc::as_ref))
    }

    /// A host's load; empty for an unknown host.
    #[must_use]
    pub fn host_load(&self, id: HostId) -> HostLoad {
        self.index.loads.get(&id).cloned().unwrap_or_default()
    }

    /// Hosts that take new runners, the one with the most free slots first. They are ready, and no operator has cordoned them off.
    pub fn placeable(&self) -> impl Iterator<Item = (&HostRecord, HostLoad)> {
        let hosts = self.index.placeable.iter().rev();
        hosts.filter_map(|(_, id)| Some((self.hosts.get(id).map(Arc::as_ref)?, self.host_load(*id))))
    }

    /// Free slots of all hosts that take new runners.
    #[must_use]
    pub const fn free_slots(&self) -> u64 {
        self.index.free_slots
    }

    /// The slots that all runners in [`Self::queue`] need together.
    #[must_use]
    pub const fn queued_slots(&self) -> u64 {
        self.index.queued_slots
    }

    /// The hosts that have not sent the list of their runners since the last recovery (rule P30).
    pub fn unlisted_hosts(&self) -> impl ExactSizeIterator<Item = HostId> + '_ {
        self.index.unlisted.iter().copied()
    }

    /// The number of hosts that are not removed.
    #[must_use]
    pub fn hosts_present(&self) -> usize {
        self.index.hosts_by_name.len()
    }

    /// Registered keys, removed ones included.
    pub fn keys(&self) -> impl Iterator<Item = &KeyRecord> {
        self.keys.values()
    }

    /// A registered key.
    #[must_use]
    pub fn key(&self, spki: &SpkiHash) -> Option<&KeyRecord> {
        self.keys.get(spki)
    }

    /// The keys of an identity, removed ones included.
    pub fn keys_of<'a>(&'a self, identity: &Actor) -> impl Iterator<Item = &'a KeyRecord> + use<'a> {
        let range = (identity.clone(), [0; 32])..=(identity.clone(), [0xff; 32]);
        self.index.keys_by_identity.range(range).filter_map(|(_, spki)| self.keys.get(spki))
    }

    /// The keys of all nodes. This includes removed keys, and those reserved for a node that will restore a backup.
    pub fn node_keys(&self) -> impl Iterator<Item = &KeyRecord> {
        let range = (Actor::Node(NodeId(0)), [0; 32])..=(Actor::Node(NodeId(u64::MAX)), [0xff; 32]);
        self.index.keys_by_identity.range(range).filter_map(|(_, spki)| self.keys.get(spki))
    }

    /// Join tokens, used ones included until they are trimmed.
    pub fn tokens(&self) -> impl ExactSizeIterator<Item = &TokenRecord> {
        self.tokens.values().map(Arc::as_ref)
    }

    /// A join token.
    #[must_use]
    pub fn token(&self, id: TokenId) -> Option<&TokenRecord> {
        self.tokens.get(&id).map(Arc::as_ref)
    }

    /// Projects by name.
    pub fn projects(&self) -> impl ExactSizeIterator<Item = &ProjectRecord> {
        self.projects.values().map(Arc::as_ref)
    }

    /// A project.
    #[must_use]
    pub fn project(&self, name: &ProjectName) -> Option<&ProjectRecord> {
        self.projects.get(name).map(Arc::as_ref)
    }

    /// The number of a project's runners that count against its quota.
    #[must_use]
    pub fn admitted(&self, project: &ProjectName) -> u32 {
        self.index.projects.get(project).map_or(0, |project| project.admitted)
    }

    /// The number of a project's runners that have not ended, including those that wait for quota.
    #[must_use]
    pub fn live(&self, project: &ProjectName) -> usize {
        self.index.projects.get(project).map_or(0, |project| project.live.len())
    }

    /// Runners by id, ended ones until they are trimmed.
    pub fn runners(&self) -> impl ExactSizeIterator<Item = &RunnerRecord> {
        self.runners.values().map(Arc::as_ref)
    }

    /// Runners from this id on, by id.
    pub fn runners_from(&self, first: RunnerId) -> impl Iterator<Item = &RunnerRecord> {
        self.runners.range(first..).map(|(_, runner)| runner.as_ref())
    }

    /// The number of runners that have not ended.
    #[must_use]
    pub fn live_runners(&self) -> usize {
        self.runners.len() - self.index.ended
    }

    /// A runner.
    #[must_use]
    pub fn runner(&self, id: RunnerId) -> Option<&RunnerRecord> {
        self.runners.get(&id).map(Arc::as_ref)
    }

    /// Runners of a project that are not ended, by id.
    pub fn runners_of<'a>(
        &'a self,
        project: &ProjectName,
    ) -> impl Iterator<Item = &'a RunnerRecord> + use<'a> {
        // All zeros give the lowest possible id.
        self.runners_of_from(project, RunnerId::from_random([0; RunnerId::LENGTH]))
    }

    /// Like [`Self::runners_of`], beginning at the id `first`.
    pub fn runners_of_from<'a>(
        &'a self,
        project: &ProjectName,
        first: RunnerId,
    ) -> impl Iterator<Item = &'a RunnerRecord> + use<'a> {
        let ids =
            self.index.projects.get(project).into_iter().flat_map(move |project| project.live.range(first..));
        ids.filter_map(|id| self.runners.get(id).map(Arc::as_ref))
    }

    /// The runners that use a host's capacity: they are placed there, or have ended there without proof that their processes are gone.
    pub fn runners_on(&self, host: HostId) -> impl Iterator<Item = &RunnerRecord> {
        let ids = self.index.runners_by_host.get(&host).into_iter().flatten();
        ids.filter_map(|id| self.runners.get(id).map(Arc::as_ref))
    }

    /// The pending runners that their project's quota has admitted and that wait for a host, oldest first.
    pub fn queue(&self) -> impl ExactSizeIterator<Item = RunnerId> + '_ {
        self.index.queue.iter().map(|(_, id)| *id)
    }

    /// Queued runners that are still in their back-off, the pause before a restart, at cluster time `now`. Each comes with the time at
    /// which its back-off ends, earliest first.
    pub fn backing_off(&self, now: Millis) -> impl Iterator<Item = (Millis, RunnerId)> + '_ {
        let later =
            self.index.backing_off.range((now.plus(1), RunnerId::from_random([0; RunnerId::LENGTH]))..);
        let bound = now.plus(BACKOFF_MAX_MS);
        later.take_while(move |(until, _)| *until <= bound).copied()
    }

    /// Ended runners whose process tree is proven gone, earliest end first.
    pub fn ended(&self) -> impl ExactSizeIterator<Item = (Millis, RunnerId)> + '_ {
        self.index.ended_settled.iter().copied()
    }

    /// How many runners are shown to people as being in this state.
    #[must_use]
    pub const fn count(&self, state: ShownState) -> u32 {
        self.index.counts[state as usize]
    }

    /// Sessions by id, including deleted ones whose data the nodes have yet to delete.
    pub fn sessions(&self) -> impl Iterator<Item = &SessionRecord> {
        self.sessions.values().map(Arc::as_ref)
    }

    /// A session.
    #[must_use]
    pub fn session(&self, id: Uuid) -> Option<&SessionRecord> {
        self.sessions.get(&id).map(Arc::as_ref)
    }

    /// The secrets of one person or project, by name.
    pub fn secrets_of(&self, holder: String) -> impl Iterator<Item = &SecretRecord> {
        let from = self.secrets.range((holder.clone(), String::new())..);
        from.map(|(_, secret)| secret.as_ref()).take_while(move |secret| secret.holder == holder)
    }

    pub(crate) fn spending(&self, key: &str) -> Option<&Spending> {
        self.spending.get(key).map(Arc::as_ref)
    }

    pub(crate) fn spending_with_prefix(&self, prefix: String) -> impl Iterator<Item = &Spending> {
        let from = self.spending.range(prefix.clone()..);
        from.take_while(move |(key, _)| key.starts_with(&prefix)).map(|(_, row)| row.as_ref())
    }

    /// The spending rows from the key `first` on.
    pub(crate) fn spending_from(&self, first: String) -> impl Iterator<Item = &Arc<Spending>> {
        self.spending.range(first..).map(|(_, row)| row)
    }

    /// Each project that has spent model tokens, with its total.
    pub fn billed_tokens(&self) -> impl Iterator<Item = (&str, u64)> {
        let all = self.index.billed.iter();
        all.map(|(project, (_, tokens))| (project.as_str(), u64::try_from(*tokens).unwrap_or(u64::MAX)))
    }

    /// A remembered request.
    #[must_use]
    pub fn dedup(&self, actor: &Actor, request: Uuid) -> Option<&DedupRecord> {
        self.dedup.get(&(request, actor.clone())).map(Arc::as_ref)
    }

    /// The number of dedup rows.
    #[must_use]
    pub fn dedup_rows(&self) -> usize {
        self.dedup.len()
    }

    /// The oldest dedup row, which is trimmed next.
    #[must_use]
    pub fn oldest_dedup(&self) -> Option<&DedupRecord> {
        let (_, actor, request) = self.index.dedup_order.first()?;
        self.dedup.get(&(*request, actor.clone())).map(Arc::as_ref)
    }
}
