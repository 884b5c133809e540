//! The table behind the web page's overview of coding-agent sessions and runners. Each change gets the next revision number, and
//! rows are stored by the revision of their last change. The updates that a client needs are therefore one range of the table.

use std::collections::BTreeMap;

use stratavore_model::ProjectName;
use stratavore_model::identity::role::{Roles, UserRole};
use stratavore_proto::v1::{GetOverviewResponse, OverviewRow};

use super::rows::Key;

/// The maximum number of rows in one response.
const PAGE_MAX: usize = 2000;
/// The maximum number of removals that are remembered. A client that has missed an older removal must load all rows again.
const REMOVED_MAX: usize = 10_000;

/// A row, with the data that decides who can see it.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Entry {
    pub(super) project: ProjectName,
    pub(super) row: OverviewRow,
    /// The title to show to users who have only the viewer role. It is `Some` if the row's title and detail come from a session's
    /// conversation, which viewers are not allowed to read.
    pub(super) title_for_viewers: Option<String>,
}

#[derive(Debug, Default)]
pub(super) struct Table {
    /// The number of the latest change.
    revision: u64,
    /// The revision at which each session or runner last changed.
    revisions: BTreeMap<Key, u64>,
    /// The rows, by the revision of their last change.
    entries: BTreeMap<u64, Entry>,
    /// The project and id of each removed row, by the revision of its removal.
    removed: BTreeMap<u64, (ProjectName, String)>,
    /// The revision of the newest removal that was dropped from `removed`.
    last_forgotten_removal: u64,
    /// The revision at which each topic last changed. A topic, such as `host`, is a kind of data that the page shows outside this
    /// table. When a topic changes, the client fetches that data again.
    topics: BTreeMap<&'static str, u64>,
    /// Whether the initial load of all rows has finished.
    pub(super) is_filled: bool,
}

impl Table {
    pub(super) const fn revision(&self) -> u64 {
        self.revision
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = Key> + '_ {
        self.revisions.keys().copied()
    }

    /// The rows that wait for something. A budget, a quota or a host can change their status without changing their records.
    pub(super) fn waiting_keys(&self) -> impl Iterator<Item = Key> + '_ {
        let waits = |revision: &u64| {
            self.entries
                .get(revision)
                .is_some_and(|entry| entry.row.live && entry.row.status_reason.is_some())
        };
        self.revisions.iter().filter(move |(_, revision)| waits(revision)).map(|(key, _)| *key)
    }

    /// Inserts or replaces a row, or removes it if `entry` is `None`. If the content is the same, the revision does not advance.
    pub(super) fn set(&mut self, key: Key, entry: Option<Entry>) {
        if self.revisions.get(&key).and_then(|revision| self.entries.get(revision)) == entry.as_ref() {
            return;
        }
        self.revision += 1;
        let old = self.revisions.remove(&key).and_then(|revision| self.entries.remove(&revision));
        if let Some(entry) = entry {
            self.revisions.insert(key, self.revision);
            self.entries.insert(self.revision, entry);
        } else if let Some(old) = old {
            self.removed.insert(self.revision, (old.project, old.row.id));
            if self.removed.len() > REMOVED_MAX {
                self.last_forgotten_removal = self.removed.pop_first().map_or(0, |(revision, _)| revision);
            }
        }
    }

    pub(super) fn mark_topic_changed(&mut self, topic: &'static str) {
        self.revision += 1;
        self.topics.insert(topic, self.revision);
    }

    /// Returns the updates for a client at `position`, and the client's position after them.
    pub(super) fn updates_since(
        &self,
        position: Option<Position>,
        roles: &Roles,
    ) -> (GetOverviewResponse, Position) {
        // A client must load all rows again if it has missed a removal that is no longer in `self.removed`, or if its position is
        // beyond this table's latest revision.
        let resumable = position.filter(|client| {
            client.removals_revision >= self.last_forgotten_removal
                && client.rows_revision.max(client.removals_revision) <= self.revision
        });
        // A client that loads all rows does not need the earlier removals.
        let from = resumable.unwrap_or(Position { rows_revision: 0, removals_revision: self.revision });
        let mut response = GetOverviewResponse { reset: resumable.is_none(), ..Default::default() };
        let mut to = Position { rows_revision: self.revision, removals_revision: self.revision };
        let may_view = |project: &ProjectName| roles.has(UserRole::Viewer, Some(project));
        for (revision, entry) in
            self.entries.range(from.rows_revision + 1..).filter(|(_, entry)| may_view(&entry.project))
        {
            if response.rows.len() == PAGE_MAX {
                (response.more, to.rows_revision) = (true, revision - 1);
                break;
            }
            let mut row = entry.row.clone();
            // Reading a conversation needs at least the developer role, which ranks above the viewer role.
            if let Some(title) = &entry.title_for_viewers
                && !roles.has(UserRole::Developer, Some(&entry.project))
            {
                (row.title, row.detail, row.reason) = (title.clone(), String::new(), String::new());
                row.task_title = None;
                if let Some(reason) = &mut row.status_reason {
                    reason.text.clear();
                }
                row.pull.iter_mut().for_each(|pull| (pull.title, pull.detail) = Default::default());
            }
            response.rows.push(row);
        }
        let removed =
            self.removed.range(from.removals_revision + 1..).filter(|(_, (project, _))| may_view(project));
        response.removed = removed.map(|(_, (_, id))| id.clone()).collect();
        // Neither removals nor changed topics are split into pages, so `removals_revision` tracks both.
        let topics = self.topics.iter().filter(|(_, revision)| **revision > from.removals_revision);
        response.topics = topics.map(|(topic, _)| (*topic).to_owned()).collect();
        (response, to)
    }
}

/// The revisions up to which a client has received updates. Rows are sent in pages, while new removals and changed topics are
/// sent all at once, so `removals_revision` can be ahead of `rows_revision`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) rows_revision: u64,
    /// Applies to topics too.
    pub(super) removals_revision: u64,
}

#[cfg(test)]
mod tests {
    use stratavore_proto::v1::StatusReason;
    use uuid::Uuid;

    use super::*;

    const ADMIN: Roles = Roles::cluster_wide(UserRole::Admin);

    fn key(number: usize) -> Key {
        Key::Session(Uuid::from_u128(number as u128))
    }

    fn entry(number: usize, project: &str) -> Option<Entry> {
        let row = OverviewRow {
            id: number.to_string(),
            title: "conversation text".into(),
            detail: "conversation text".into(),
            reason: "conversation text".into(),
            status_reason: Some(StatusReason { kind: "failed".into(), text: "conversation text".into() }),
            ..Default::default()
        };
        Some(Entry { project: project.parse().unwrap(), row, title_for_viewers: Some("claude".into()) })
    }

    #[test]
    fn a_client_gets_every_row_in_pages_and_then_only_changes() {
        let mut table = Table::default();
        (0..=PAGE_MAX).for_each(|number| table.set(key(number), entry(number, "web")));
        let (first, position) = table.updates_since(None, &ADMIN);
        assert_eq!((first.reset, first.more, first.rows.len()), (true, true, PAGE_MAX));
        table.set(key(0), None);
        table.set(key(1), entry(1, "web"));
        table.mark_topic_changed("host");
        let (second, position) = table.updates_since(Some(position), &ADMIN);
        assert_eq!((second.reset, second.more, second.rows.len()), (false, false, 1));
        assert_eq!((second.removed, second.topics), (vec!["0".to_owned()], vec!["host".to_owned()]));
        assert_eq!(table.updates_since(Some(position), &ADMIN).0, GetOverviewResponse::default());
    }

    #[test]
    fn a_client_that_missed_forgotten_removals_is_reset() {
        let mut table = Table::default();
        (0..=REMOVED_MAX).for_each(|number| table.set(key(number), entry(number, "web")));
        let (_, position) = table.updates_since(None, &ADMIN);
        (0..=REMOVED_MAX).for_each(|number| table.set(key(number), None));
        assert!(table.updates_since(Some(position), &ADMIN).0.reset);
    }

    #[test]
    fn a_viewer_sees_only_their_project_and_no_conversation_text() {
        let mut table = Table::default();
        table.set(key(0), entry(0, "web"));
        table.set(key(1), entry(1, "other"));
        let roles = Roles { global: None, projects: [("web".parse().unwrap(), UserRole::Viewer)].into() };
        let status_reason = Some(StatusReason { kind: "failed".into(), text: String::new() });
        let expected =
            OverviewRow { id: "0".into(), title: "claude".into(), status_reason, ..Default::default() };
        assert_eq!(table.updates_since(None, &roles).0.rows, [expected]);
    }
}
