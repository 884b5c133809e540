//! Inserts, removes and looks up the rows of the replicated state. Each write also updates `State::index`, the lookup indexes
//! that are derived from the rows. The digest is updated separately: once for each changed row, when a transaction commits.
//!
//! Some kinds of row have names that need explaining. A `Key` is a public key, identified by its hash `spki`. A `Dedup` row
//! remembers a request, so that a retry is recognized. A `Segment` is a section of the event log. `History` tracks how far the
//! event log has been exported.

use std::sync::Arc;

use super::State;
use super::digest::LazyDigest;
use crate::state::canonical::Format;
use crate::state::row::{Row, RowKey};

/// The values for the parameter `adding` of `update_indexes`.
const ADDING: bool = true;
const REMOVING: bool = false;

impl State {
    /// Inserts or replaces a row, and returns the row that it replaced.
    pub(crate) fn put(&mut self, row: Row) -> Option<Row> {
        let new = row.clone();
        let old = match row {
            Row::Cluster(row) => self.cluster.replace(row).map(Row::Cluster),
            Row::Clock(row) => self.clock.replace(row).map(Row::Clock),
            Row::Node(row) => self.nodes.insert(row.id, row).map(Row::Node),
            Row::User(row) => self.users.insert(row.name.clone(), row).map(Row::User),
            Row::Host(row) => {
                self.index.update_host(self.hosts.get(&row.id).map(Arc::as_ref), &row);
                self.hosts.insert(row.id, row).map(Row::Host)
            }
            Row::Channel(row) => self.channels.insert(row.id.clone(), row).map(Row::Channel),
            Row::Key(row) => self.keys.insert(row.spki, row).map(Row::Key),
            Row::Token(row) => self.tokens.insert(row.id, row).map(Row::Token),
            Row::Schedule(row) => self.schedules.insert(row.id.clone(), row).map(Row::Schedule),
            Row::Question(row) => self.questions.insert(row).map(Row::Question),
            Row::Mailbox(row) => self.mailboxes.insert(row.session, row).map(Row::Mailbox),
            Row::Forge(row) => self.forges.insert(row.project.clone(), row).map(Row::Forge),
            Row::Pull(row) => self.pulls.insert(row.id.clone(), row).map(Row::Pull),
            Row::Pool(row) => self.pools.insert(row.name.clone(), row).map(Row::Pool),
            Row::Order(row) => self.orders.insert(row.id, row).map(Row::Order),
            Row::Policy(row) => self.policies.insert(row.id.clone(), row).map(Row::Policy),
            Row::Project(row) => self.projects.insert(row.name.clone(), row).map(Row::Project),
            Row::Runner(row) => {
                let old = self.runners.insert(row.id, Arc::clone(&row));
                self.index.names.update(old.as_deref(), Some(&row));
                old.map(Row::Runner)
            }
            Row::Dedup(row) => self.dedup.insert((row.request_id, row.actor.clone()), row).map(Row::Dedup),
            Row::Segment(row) => self.segments.insert(row.first, row).map(Row::Segment),
            Row::History(row) => self.history.replace(row).map(Row::History),
            Row::Session(row) => self.sessions.insert(row.id, row).map(Row::Session),
            Row::Spending(row) => self.spending.insert(row.key(), row).map(Row::Spending),
            Row::Outcome(row) => self.outcomes.insert(row.id.clone(), row).map(Row::Outcome),
            Row::Profile(row) => {
                self.profiles.insert((row.holder.clone(), row.name.clone()), row).map(Row::Profile)
            }
            Row::Secret(row) => {
                self.secrets.insert((row.holder.clone(), row.name.clone()), row).map(Row::Secret)
            }
        };
        old.iter().for_each(|old| self.update_indexes(old, REMOVING));
        self.update_indexes(&new, ADDING);
        old
    }

    /// Removes a row, and returns it.
    pub(crate) fn remove(&mut self, key: &RowKey) -> Option<Row> {
        let old = match key {
            RowKey::Cluster => self.cluster.take().map(Row::Cluster),
            RowKey::Clock => self.clock.take().map(Row::Clock),
            RowKey::Node(id) => self.nodes.remove(id).map(Row::Node),
            RowKey::User(name) => self.users.remove(name).map(Row::User),
            RowKey::Host(id) => {
                self.index.remove_host(self.hosts.get(id).map(Arc::as_ref));
                self.hosts.remove(id).map(Row::Host)
            }
            RowKey::Channel(id) => self.channels.remove(id).map(Row::Channel),
            RowKey::Key(spki) => self.keys.remove(spki).map(Row::Key),
            RowKey::Token(id) => self.tokens.remove(id).map(Row::Token),
            RowKey::Schedule(id) => self.schedules.remove(id).map(Row::Schedule),
            RowKey::Question(id) => self.questions.remove(id).map(Row::Question),
            RowKey::Mailbox(id) => self.mailboxes.remove(id).map(Row::Mailbox),
            RowKey::Forge(project) => self.forges.remove(project).map(Row::Forge),
            RowKey::Pull(id) => self.pulls.remove(id).map(Row::Pull),
            RowKey::Pool(name) => self.pools.remove(name).map(Row::Pool),
            RowKey::Order(id) => self.orders.remove(id).map(Row::Order),
            RowKey::Policy(id) => self.policies.remove(id).map(Row::Policy),
            RowKey::Project(name) => self.projects.remove(name).map(Row::Project),
            RowKey::Runner(id) => {
                let old = self.runners.remove(id);
                self.index.names.update(old.as_deref(), None);
                old.map(Row::Runner)
            }
            RowKey::Dedup(id, actor) => self.dedup.remove(&(*id, actor.clone())).map(Row::Dedup),
            RowKey::Segment(first) => self.segments.remove(first).map(Row::Segment),
            RowKey::History => self.history.take().map(Row::History),
            RowKey::Session(id) => self.sessions.remove(id).map(Row::Session),
            RowKey::Outcome(id) => self.outcomes.remove(id).map(Row::Outcome),
            RowKey::Profile(holder, name) => {
                self.profiles.remove(&(holder.clone(), name.clone())).map(Row::Profile)
            }
            RowKey::Spending(key) => self.spending.remove(key).map(Row::Spending),
            RowKey::Secret(holder, name) => {
                self.secrets.remove(&(holder.clone(), name.clone())).map(Row::Secret)
            }
        };
        if let Some(row) = &old {
            self.update_indexes(row, REMOVING);
        }
        old
    }

    pub(crate) fn get(&self, key: &RowKey) -> Option<Row> {
        match key {
            RowKey::Cluster => self.cluster.clone().map(Row::Cluster),
            RowKey::Clock => self.clock.map(Row::Clock),
            RowKey::Node(id) => self.nodes.get(id).cloned().map(Row::Node),
            RowKey::User(name) => self.users.get(name).cloned().map(Row::User),
            RowKey::Host(id) => self.hosts.get(id).cloned().map(Row::Host),
            RowKey::Channel(id) => self.channels.get(id).cloned().map(Row::Channel),
            RowKey::Key(spki) => self.keys.get(spki).cloned().map(Row::Key),
            RowKey::Token(id) => self.tokens.get(id).cloned().map(Row::Token),
            RowKey::Schedule(id) => self.schedules.get(id).cloned().map(Row::Schedule),
            RowKey::Question(id) => self.questions.rows.get(id).cloned().map(Row::Question),
            RowKey::Mailbox(id) => self.mailboxes.get(id).cloned().map(Row::Mailbox),
            RowKey::Forge(project) => self.forges.get(project).cloned().map(Row::Forge),
            RowKey::Pull(id) => self.pulls.get(id).cloned().map(Row::Pull),
            RowKey::Pool(name) => self.pools.get(name).cloned().map(Row::Pool),
            RowKey::Order(id) => self.orders.get(id).cloned().map(Row::Order),
            RowKey::Policy(id) => self.policies.get(id).cloned().map(Row::Policy),
            RowKey::Project(name) => self.projects.get(name).cloned().map(Row::Project),
            RowKey::Runner(id) => self.runners.get(id).cloned().map(Row::Runner),
            RowKey::Dedup(id, actor) => self.dedup.get(&(*id, actor.clone())).cloned().map(Row::Dedup),
            RowKey::Segment(first) => self.segments.get(first).copied().map(Row::Segment),
            RowKey::History => self.history.clone().map(Row::History),
            RowKey::Session(id) => self.sessions.get(id).cloned().map(Row::Session),
            RowKey::Outcome(id) => self.outcomes.get(id).cloned().map(Row::Outcome),
            RowKey::Profile(holder, name) => {
                self.profiles.get(&(holder.clone(), name.clone())).cloned().map(Row::Profile)
            }
            RowKey::Spending(key) => self.spending.get(key).cloned().map(Row::Spending),
            RowKey::Secret(holder, name) => {
                self.secrets.get(&(holder.clone(), name.clone())).cloned().map(Row::Secret)
            }
        }
    }

    /// Records a changed row for the digest. `before` and `after` are the row's old and new content; `None` means that
    /// the row does not exist.
    pub(crate) fn record_digest_change(&mut self, key: &RowKey, before: Option<Row>, after: Option<&Row>) {
        self.lazy_digest.record_change(key, before, after);
    }

    /// The format in which rows and requests are hashed.
    pub(crate) fn hash_format(&self) -> Format {
        self.cluster().map(|cluster| Format::of_cluster_version(cluster.version)).unwrap_or_default()
    }

    /// Hashes every row again if the cluster version has changed the format. That happens once in a cluster's life.
    pub(crate) fn update_digest_format(&mut self) {
        if self.lazy_digest.format() != self.hash_format() {
            self.lazy_digest = LazyDigest::of(self.rows());
        }
    }

    /// Whether the derived indexes equal those rebuilt from the rows.
    pub(crate) fn indexes_match_rows(&self) -> bool {
        Self::from_rows(self.rows()).index == self.index
    }

    /// Adds a row to the derived indexes, or takes it out of them if `adding` is false. The indexes of hosts and of runner
    /// names are not handled here: `put` and `remove` update them directly.
    fn update_indexes(&mut self, row: &Row, adding: bool) {
        match row {
            Row::Runner(runner) => {
                // Hosts are indexed by their free capacity, which this runner affects. So take its host out of the indexes, and
                // add the host again afterwards.
                let host = runner.occupied_host().and_then(|id| self.hosts.get(&id).map(Arc::as_ref));
                self.index.remove_host(host);
                if adding {
                    self.index.add_runner(runner)
                } else {
                    self.index.remove_runner(runner)
                }
                self.index.add_host(host);
                self.index_sessions_of(runner.id);
            }
            Row::Session(session) => self.index_session(session, adding),
            Row::Key(key) => self.index.update_key(key, adding),
            Row::Dedup(dedup) => self.index.update_dedup(dedup, adding),
            Row::Segment(segment) => self.index.update_segment(segment, adding),
            Row::Spending(row) => self.index.update_spending(row, adding),
            Row::Cluster(_)
            | Row::Clock(_)
            | Row::Node(_)
            | Row::User(_)
            | Row::Host(_)
            | Row::Channel(_)
            | Row::Token(_)
            | Row::Schedule(_)
            | Row::Question(_)
            | Row::Policy(_)
            | Row::Mailbox(_)
            | Row::Forge(_)
            | Row::Pull(_)
            | Row::Pool(_)
            | Row::Order(_)
            | Row::Project(_)
            | Row::Profile(_)
            | Row::Outcome(_)
            | Row::Secret(_)
            | Row::History(_) => {}
        }
    }
}
