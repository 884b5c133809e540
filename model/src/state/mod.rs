//! `State` holds all replicated rows and the indexes derived from them. This file has its read methods; [`State::put`] and
//! [`State::remove`] are the only ways to change it.

pub mod canonical; // A deterministic serialisation, for hashes and sizes.
mod channels;
mod digest;
mod event_log;
mod forges;
mod inbox;
mod index;
pub mod invariant;
mod names;
mod pools;
pub mod query;
mod queues;
pub(crate) mod row;
mod sessions;
mod workflows;
mod write;

use std::collections::BTreeMap;
use std::sync::Arc;

use uuid::Uuid;

use self::digest::{Digest, LazyDigest};
use self::index::Index;
use crate::apply::dedup::DedupRecord;
use crate::cluster::{ClockRecord, ClusterRecord, NodeRecord};
use crate::event::SegmentRecord;
use crate::event::history::ExportRecord;
use crate::host::HostRecord;
use crate::host::load::HostLoad;
use crate::id::{EventId, HostId, HostName, NodeId, ProjectName, RunnerId, TokenId, UserName};
use crate::identity::secret::SecretRecord;
use crate::identity::token::TokenRecord;
use crate::identity::{Actor, KeyRecord, SpkiHash, UserRecord};
use crate::inbox::channel::ChannelRecord;
use crate::migration::OldRule;
use crate::project::ProjectRecord;
use crate::runner::restart::BACKOFF_MAX_MS;
use crate::runner::schedule::ScheduleRecord;
use crate::runner::{RunnerRecord, ShownState};
use crate::session::SessionRecord;
use crate::spending::Spending;
use crate::state::row::Row;
use crate::time::Millis;

pub use self::event_log::EventTotals;

/// The replicated state at one log index.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct State {
    cluster: Option<Arc<ClusterRecord>>,
    clock: Option<ClockRecord>,
    nodes: BTreeMap<NodeId, Arc<NodeRecord>>,
    users: BTreeMap<UserName, UserRecord>,
    hosts: BTreeMap<HostId, Arc<HostRecord>>,
    /// The credentials of nodes, hosts and users, by the hash of the public key (or of the secret, for a bearer token).
    keys: BTreeMap<SpkiHash, KeyRecord>,
    tokens: BTreeMap<TokenId, Arc<TokenRecord>>,
    projects: BTreeMap<ProjectName, Arc<ProjectRecord>>,
    runners: BTreeMap<RunnerId, Arc<RunnerRecord>>,
    /// Keyed by request id first: nearly all ids differ, so the actors rarely need comparing.
    dedup: BTreeMap<(Uuid, Actor), Arc<DedupRecord>>,
    /// A summary of each *segment*, a run of consecutive events in the event log. The key is the id of the segment's first event.
    /// The events themselves are not stored here.
    segments: BTreeMap<EventId, SegmentRecord>,
    /// How far the events have been exported to Postgres and RabbitMQ.
    history: Option<Arc<ExportRecord>>,
    sessions: BTreeMap<Uuid, Arc<SessionRecord>>,
    /// Keyed by the holder (a person or a project) and the name.
    secrets: BTreeMap<(String, String), Arc<SecretRecord>>,
    /// Launches of runners that are to happen later, once or repeatedly.
    schedules: BTreeMap<String, Arc<ScheduleRecord>>,
    /// Budgets, and what has been spent on language models. Each key begins with the kind of row, such as `budget`.
    spending: BTreeMap<String, Arc<Spending>>,
    /// What coding agents have asked people.
    questions: inbox::Questions,
    /// The rules that answer such questions automatically.
    policies: BTreeMap<String, Arc<crate::inbox::PolicyRecord>>,
    mailboxes: BTreeMap<Uuid, Arc<crate::session::mailbox::Mailbox>>,
    forges: BTreeMap<ProjectName, Arc<crate::forge::ForgeRecord>>,
    pulls: BTreeMap<String, Arc<crate::forge::ContributionRecord>>,
    pools: BTreeMap<HostName, Arc<crate::pool::PoolRecord>>,
    orders: BTreeMap<TokenId, Arc<crate::pool::OrderRecord>>,
    /// Keyed by holder and name.
    profiles: BTreeMap<(String, String), Arc<crate::profile::ProfileRecord>>,
    outcomes: BTreeMap<String, Arc<crate::forge::outcome::OutcomeRecord>>,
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

    /// Builds the state, with its indexes and digest, from persisted rows in any order.
    #[must_use]
    pub fn from_rows(rows: impl IntoIterator<Item = Row>) -> Self {
        let mut state = Self::new();
        for mut row in rows {
            crate::migration::tasks::fill_in_kind(&mut row);
            if let Row::Runner(runner) = &mut row {
                // Runners that were launched by the same request share one copy of their settings, to save memory.
                state.share_spec_within_launch(runner);
            }
            state.put(row);
        }
        state.lazy_digest = LazyDigest::of(state.rows());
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
            .chain(self.mailboxes.values().map(|row| Row::Mailbox(row.clone())))
            .chain(self.forges.values().map(|row| Row::Forge(row.clone())))
            .chain(self.pulls.values().map(|row| Row::Pull(row.clone())))
            .chain(self.pools.values().map(|row| Row::Pool(row.clone())))
            .chain(self.orders.values().map(|row| Row::Order(row.clone())))
            .chain(self.profiles.values().map(|row| Row::Profile(row.clone())))
            .chain(self.outcomes.values().map(|row| Row::Outcome(row.clone())))
    }

    /// The digest of all rows (rule P24 in docs/internals/protocol.md). Equal states have equal digests.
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
        Digest::of(rows).to_bytes()
    }

    /// The cluster's own row, or `None` before the cluster is created.
    #[must_use]
    pub fn cluster(&self) -> Option<&ClusterRecord> {
        self.cluster.as_deref()
    }

    /// Whether the cluster version is at least `version`. A cluster version comes into force only when every node supports it
    /// (rule P22).
    #[must_use]
    pub fn is_version_at_least(&self, version: u32) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.version >= version)
    }

    /// The number of the current incarnation; 0 before the cluster is created (rule P1).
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

    /// All nodes, removed ones included.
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

    /// All hosts in id order, removed ones included until they are trimmed.
    pub fn hosts(&self) -> impl ExactSizeIterator<Item = &HostRecord> {
        self.hosts.values().map(Arc::as_ref)
    }

    /// A host.
    #[must_use]
    pub fn host(&self, id: HostId) -> Option<&HostRecord> {
        self.hosts.get(&id).map(Arc::as_ref)
    }

    /// The host with this name. Removed hosts are ignored.
    #[must_use]
    pub fn host_named(&self, name: &HostName) -> Option<&HostRecord> {
        self.index.hosts_by_name.get(name).and_then(|id| self.hosts.get(id).map(Arc::as_ref))
    }

    /// How much of a host's capacity its runners use; empty for an unknown host.
    #[must_use]
    pub fn host_load(&self, id: HostId) -> HostLoad {
        let mut load = self.index.loads.get(&id).cloned().unwrap_or_default();
        if load.busy_tasks > 0
            && let Some(host) = self.host(id)
        {
            let quiet = host
                .quiet_tasks
                .iter()
                .filter_map(|task| self.runner(*task))
                .filter(|task| task.occupied_host() == Some(id));
            load.busy_tasks = load.busy_tasks.saturating_sub(quiet.count() as u32);
            // The tasks of an earlier boot only wait for their hold to pass (rule P8).
            if host.rebooted.is_some() && !self.has_old_rule(OldRule::EveryTaskIsBusy) {
                let held = self.runners_on(id).filter(|task| {
                    task.run_details.boot.is_some() && crate::host::fit::Need::on(host, task).is_busy_task
                });
                load.busy_tasks = load.busy_tasks.saturating_sub(held.count() as u32);
            }
        }
        load
    }

    /// The hosts that accept new runners, sorted by free slots, most first. A host accepts new runners if it is ready and not
    /// cordoned.
    pub fn placeable_hosts(&self) -> impl Iterator<Item = (&HostRecord, HostLoad)> {
        let hosts = self.index.placeable.iter().rev();
        hosts.filter_map(|(_, id)| Some((self.hosts.get(id).map(Arc::as_ref)?, self.host_load(*id))))
    }

    /// The total free slots of all hosts that accept new runners.
    #[must_use]
    pub const fn free_slots(&self) -> u64 {
        self.index.free_slots
    }

    /// The slots that all runners in [`Self::queue`] need together.
    #[must_use]
    pub const fn queued_slots(&self) -> u64 {
        self.index.queued_slots
    }

    /// After a recovery, each host must send the full list of its runners (rule P30). Returns the hosts that have yet to do so.
    pub fn hosts_without_runner_list(&self) -> impl ExactSizeIterator<Item = HostId> + '_ {
        self.index.hosts_without_runner_list.iter().copied()
    }

    /// The number of hosts that are not removed.
    #[must_use]
    pub fn registered_host_count(&self) -> usize {
        self.index.hosts_by_name.len()
    }

    /// The registered credentials (public keys and bearer tokens), removed ones included.
    pub fn keys(&self) -> impl Iterator<Item = &KeyRecord> {
        self.keys.values()
    }

    /// The registered credential with this hash.
    #[must_use]
    pub fn key(&self, hash: &SpkiHash) -> Option<&KeyRecord> {
        self.keys.get(hash)
    }

    /// The credentials of one node, host or user, removed ones included.
    pub fn keys_of<'a>(&'a self, identity: &Actor) -> impl Iterator<Item = &'a KeyRecord> + use<'a> {
        let range = (identity.clone(), [0; 32])..=(identity.clone(), [0xff; 32]);
        self.index.keys_by_identity.range(range).filter_map(|(_, hash)| self.keys.get(hash))
    }

    #[must_use]
    pub const fn removed_key_count(&self) -> usize {
        self.index.removed_key_count
    }

    /// The public keys of all nodes. This includes removed keys, and keys registered in advance for a node that will restore a
    /// backup.
    pub fn node_keys(&self) -> impl Iterator<Item = &KeyRecord> {
        let range = (Actor::Node(NodeId(0)), [0; 32])..=(Actor::Node(NodeId(u64::MAX)), [0xff; 32]);
        self.index.keys_by_identity.range(range).filter_map(|(_, hash)| self.keys.get(hash))
    }

    /// The tokens for joining the cluster, used ones included until they are trimmed.
    pub fn tokens(&self) -> impl ExactSizeIterator<Item = &TokenRecord> {
        self.tokens.values().map(Arc::as_ref)
    }

    /// A join token.
    #[must_use]
    pub fn token(&self, id: TokenId) -> Option<&TokenRecord> {
        self.tokens.get(&id).map(Arc::as_ref)
    }

    /// All projects, in name order.
    pub fn projects(&self) -> impl ExactSizeIterator<Item = &ProjectRecord> {
        self.projects.values().map(Arc::as_ref)
    }

    /// A project.
    #[must_use]
    pub fn project(&self, name: &ProjectName) -> Option<&ProjectRecord> {
        self.projects.get(name).map(Arc::as_ref)
    }

    /// The number of a project's admitted runners.
    #[must_use]
    pub fn admitted_runner_count(&self, project: &ProjectName) -> u32 {
        self.index.projects.get(project).map_or(0, |project| project.admitted)
    }

    /// The number of a project's live runners, including those that are not admitted yet.
    #[must_use]
    pub fn live_runner_count_of(&self, project: &ProjectName) -> usize {
        self.index.projects.get(project).map_or(0, |project| project.live.len())
    }

    /// All runners in id order, ended ones included until they are trimmed.
    pub fn runners(&self) -> impl ExactSizeIterator<Item = &RunnerRecord> {
        self.runners.values().map(Arc::as_ref)
    }

    /// The runners in id order, beginning at the id `first`.
    pub fn runners_from(&self, first: RunnerId) -> impl Iterator<Item = &RunnerRecord> {
        self.runners.range(first..).map(|(_, runner)| runner.as_ref())
    }

    /// The number of live runners.
    #[must_use]
    pub fn live_runner_count(&self) -> usize {
        self.runners.len() - self.index.ended_count
    }

    /// A runner.
    #[must_use]
    pub fn runner(&self, id: RunnerId) -> Option<&RunnerRecord> {
        self.runners.get(&id).map(Arc::as_ref)
    }

    /// The live runners of a project, in id order.
    pub fn live_runners_of<'a>(
        &'a self,
        project: &ProjectName,
    ) -> impl Iterator<Item = &'a RunnerRecord> + use<'a> {
        // All zeros give the lowest possible id.
        self.live_project_runners_from(project, RunnerId::from_random([0; RunnerId::LENGTH]))
    }

    /// Like [`Self::live_runners_of`], beginning at the id `first`.
    pub fn live_project_runners_from<'a>(
        &'a self,
        project: &ProjectName,
        first: RunnerId,
    ) -> impl Iterator<Item = &'a RunnerRecord> + use<'a> {
        let ids =
            self.index.projects.get(project).into_iter().flat_map(move |project| project.live.range(first..));
        ids.filter_map(|id| self.runners.get(id).map(Arc::as_ref))
    }

    /// The runners that use a host's capacity: they are placed there, or have ended there without proof that their processes are
    /// gone.
    pub fn runners_on(&self, host: HostId) -> impl Iterator<Item = &RunnerRecord> {
        let ids = self.index.runners_by_host.get(&host).into_iter().flatten();
        ids.filter_map(|id| self.runners.get(id).map(Arc::as_ref))
    }

    /// The runners that fit within their project's quota and are waiting for a host, oldest first.
    pub fn queue(&self) -> impl ExactSizeIterator<Item = RunnerId> + '_ {
        self.index.queue.iter().map(|(_, id)| *id)
    }

    /// The queued runners that are still in their back-off (the pause before a restart) at cluster time `now`. Each runner comes
    /// with the time at which its back-off ends, earliest first.
    pub fn runners_in_back_off(&self, now: Millis) -> impl Iterator<Item = (Millis, RunnerId)> + '_ {
        let later =
            self.index.backing_off.range((now.plus(1), RunnerId::from_random([0; RunnerId::LENGTH]))..);
        // No back-off is longer than `BACKOFF_MAX_MS`. If one ends later than that from now, the clock must have been set back,
        // and the back-off is ignored (rule P4).
        let latest_end = now.plus(BACKOFF_MAX_MS);
        later.take_while(move |(until, _)| *until <= latest_end).copied()
    }

    /// The settled runners. Each runner comes with the time at which it ended, earliest first.
    pub fn settled_runners(&self) -> impl ExactSizeIterator<Item = (Millis, RunnerId)> + '_ {
        self.index.ended_settled.iter().copied()
    }

    /// The number of runners whose displayed state is `state`.
    #[must_use]
    pub const fn runner_count_in(&self, state: ShownState) -> u32 {
        self.index.runner_counts[state as usize]
    }

    /// All sessions in id order, including deleted ones whose data the nodes have yet to delete.
    pub fn sessions(&self) -> impl Iterator<Item = &SessionRecord> {
        self.sessions.values().map(Arc::as_ref)
    }

    /// A session.
    #[must_use]
    pub fn session(&self, id: Uuid) -> Option<&SessionRecord> {
        self.sessions.get(&id).map(Arc::as_ref)
    }

    /// The secrets of one person or project, in name order.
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

    /// The spending rows in key order, beginning at the key `first`.
    pub(crate) fn spending_from(&self, first: String) -> impl Iterator<Item = &Arc<Spending>> {
        self.spending.range(first..).map(|(_, row)| row)
    }

    /// The number of lines of the bill.
    pub(crate) fn charge_count(&self) -> usize {
        self.index.billed.values().map(|(count, _tokens)| count).sum()
    }

    /// Each project that has used language-model tokens, with the number of tokens.
    pub fn billed_tokens(&self) -> impl Iterator<Item = (&str, u64)> {
        let all = self.index.billed.iter();
        all.map(|(project, (_charge_count, tokens))| {
            (project.as_str(), u64::try_from(*tokens).unwrap_or(u64::MAX))
        })
    }

    /// The dedup row for `actor`'s request with this id.
    #[must_use]
    pub fn dedup_row(&self, actor: &Actor, request: Uuid) -> Option<&DedupRecord> {
        self.dedup.get(&(request, actor.clone())).map(Arc::as_ref)
    }

    /// The number of dedup rows.
    #[must_use]
    pub fn dedup_row_count(&self) -> usize {
        self.dedup.len()
    }

    /// The oldest dedup row, which is trimmed next.
    #[must_use]
    pub fn oldest_dedup_row(&self) -> Option<&DedupRecord> {
        let (_, actor, request) = self.index.dedup_order.first()?;
        self.dedup.get(&(*request, actor.clone())).map(Arc::as_ref)
    }
}
