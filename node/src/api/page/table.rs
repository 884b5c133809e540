//! The table behind the web page's overview of coding-agent sessions and runners. Each change gets the next revision number, and
//! rows are stored by the revision of their last change. The updates that a client needs are therefore one range of the table.
//!
//! Most rows of a busy cluster are finished work. A new client gets those last and newest first, so that it can show the rest at once.

use std::collections::BTreeMap;

use stratavore_model::ProjectName;
use stratavore_model::identity::role::{Roles, UserRole};
use stratavore_model::session::status::Stage;
use stratavore_proto::v1::{GetOverviewResponse, OverviewRow};

use super::rows::Key;

/// The maximum number of rows in one response.
const PAGE_MAX: usize = 2000;
/// How many finished rows come with the last of the others.
const FIRST_DONE_MAX: usize = 100;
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

impl Entry {
    fn is_done(&self) -> bool {
        self.row.stage == Stage::Done.as_str()
    }

    fn row_for(&self, roles: &Roles) -> OverviewRow {
        let mut row = self.row.clone();
        // Reading a conversation needs at least the developer role, which ranks above the viewer role.
        if let Some(title) = &self.title_for_viewers
            && !roles.has(UserRole::Developer, Some(&self.project))
        {
            (row.title, row.detail, row.reason) = (title.clone(), String::new(), String::new());
            row.task_title = None;
            if let Some(reason) = &mut row.status_reason {
                reason.text.clear();
            }
            if let Some(pull) = &mut row.pull {
                (pull.title, pull.detail) = Default::default();
            }
        }
        row
    }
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
        let from = resumable.unwrap_or(Position {
            rows_revision: 0,
            removals_revision: self.revision,
            unsent_done_revision: self.revision,
        });
        let mut response = GetOverviewResponse { reset: resumable.is_none(), ..Default::default() };
        let mut to = Position { rows_revision: self.revision, removals_revision: self.revision, ..from };
        let may_view = |project: &ProjectName| roles.has(UserRole::Viewer, Some(project));
        for (revision, entry) in self.entries.range(from.rows_revision + 1..) {
            if (*revision <= from.unsent_done_revision && entry.is_done()) || !may_view(&entry.project) {
                continue;
            }
            if response.rows.len() == PAGE_MAX {
                (response.more, to.rows_revision) = (true, revision - 1);
                break;
            }
            response.rows.push(entry.row_for(roles));
        }
        if !response.more {
            let is_first = from.rows_revision < from.unsent_done_revision;
            let rows_max =
                if is_first { PAGE_MAX.min(response.rows.len() + FIRST_DONE_MAX) } else { PAGE_MAX };
            to.unsent_done_revision = 0;
            for (revision, entry) in self.entries.range(..=from.unsent_done_revision).rev() {
                if !entry.is_done() || !may_view(&entry.project) {
                    continue;
                }
                if response.rows.len() == rows_max {
                    (response.more, response.only_done_remain) = (true, true);
                    to.unsent_done_revision = *revision;
                    break;
                }
                response.rows.push(entry.row_for(roles));
            }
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
    /// The finished rows up to this revision are still to be sent, whatever `rows_revision` says.
    pub(super) unsent_done_revision: u64,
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
    fn finished_rows_come_last_and_newest_first_and_no_change_meanwhile_is_missed() {
        let staged = |number: usize, stage: Stage| {
            let mut entry = entry(number, "web").unwrap();
            entry.row.stage = stage.as_str().into();
            Some(entry)
        };
        for (open, done) in
            [(0, 0), (3, FIRST_DONE_MAX), (3, 3 * PAGE_MAX), (PAGE_MAX, 5), (PAGE_MAX + 7, 500)]
        {
            let mut table = Table::default();
            for number in 0..open + done {
                table.set(
                    key(number),
                    staged(number, if number < open { Stage::Review } else { Stage::Done }),
                );
            }
            let (mut client, mut position, mut is_shown) = (BTreeMap::new(), None, false);
            for page in 0.. {
                let (response, next) = table.updates_since(position, &ADMIN);
                assert!(response.rows.len() <= PAGE_MAX);
                position = Some(next);
                client.extend(response.rows.into_iter().map(|row| (row.id, row.stage)));
                client.retain(|id, _| !response.removed.contains(id));
                if !is_shown && (response.only_done_remain || !response.more) {
                    is_shown = true;
                    assert!((0..open).all(|number| client.contains_key(&number.to_string())));
                    assert!(client.len() <= open + FIRST_DONE_MAX + 2);
                    assert!(
                        done == 0 || open == PAGE_MAX || client.contains_key(&(open + done - 1).to_string())
                    );
                }
                if !response.more {
                    break;
                }
                // An old task is taken up again, one is deleted, and an open one is finished.
                table.set(key(open + 2 * page), staged(open + 2 * page, Stage::Working));
                table.set(key(open + 2 * page + 1), None);
                table.set(key(page), staged(page, Stage::Done));
            }
            let rows = table.entries.values().map(|entry| (entry.row.id.clone(), entry.row.stage.clone()));
            assert_eq!(client, BTreeMap::from_iter(rows), "{open} open and {done} done");
            assert_eq!(table.updates_since(position, &ADMIN).0, GetOverviewResponse::default());
        }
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
