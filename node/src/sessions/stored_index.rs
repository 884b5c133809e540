//! What a node knows of the sessions in the store. After a year most of them have no row, and only their journals have their names.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use stratavore_model::ProjectName;
use stratavore_store::{Change, JOURNAL};
use uuid::Uuid;

use super::share::project_of;

/// What the first record of a journal says.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Heading {
    pub(super) epoch: u64,
    pub(super) name: String,
    pub(super) began_at_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct StoredIndex {
    /// The epoch of each session's newest journal.
    epochs: BTreeMap<Uuid, u64>,
    deleted: HashSet<Uuid>,
    pub(super) headings: BTreeMap<Uuid, Heading>,
    by_name: BTreeSet<(String, Uuid)>,
    /// The sessions whose newest journal's heading is still to be read.
    pub(super) unread: BTreeSet<Uuid>,
    /// Whether the headings have changed since they were saved.
    pub(super) is_unsaved: bool,
    /// The projects that have had a share.
    pub(super) projects: BTreeSet<ProjectName>,
}

impl StoredIndex {
    pub(super) fn apply(&mut self, change: Change<'_>) {
        match change {
            Change::Written(key) if key.file == JOURNAL => {
                let Some(id) = key.scope.parse().ok().filter(|id| !self.deleted.contains(id)) else { return };
                let epoch = self.epochs.entry(id).or_default();
                *epoch = key.epoch.max(*epoch);
                self.update_unread(id);
            }
            Change::Written(key) => self.projects.extend(project_of(&key.scope)),
            Change::ScopeDeleted(scope) => {
                let Ok(id) = scope.parse() else { return };
                self.deleted.insert(id);
                self.epochs.remove(&id);
                self.set_heading(id, None);
            }
        }
    }

    fn update_unread(&mut self, id: Uuid) {
        let is_unread = self.epochs.get(&id) > self.headings.get(&id).map(|heading| &heading.epoch);
        if is_unread {
            self.unread.insert(id)
        } else {
            self.unread.remove(&id)
        };
    }

    /// `None` is for a journal that cannot be used. It is tried again when it changes.
    pub(super) fn set_heading(&mut self, id: Uuid, heading: Option<Heading>) {
        self.unread.remove(&id);
        if let Some(old) = self.headings.remove(&id) {
            self.by_name.remove(&(old.name, id));
            self.is_unsaved = true;
        }
        if let Some(heading) = heading.filter(|_| !self.deleted.contains(&id)) {
            self.by_name.insert((heading.name.clone(), id));
            self.headings.insert(id, heading);
            self.is_unsaved = true;
            self.update_unread(id);
        }
    }

    pub(super) fn ids(&self, range: RangeInclusive<Uuid>) -> impl Iterator<Item = Uuid> {
        self.epochs.range(range).map(|(id, _)| *id)
    }

    /// How many sessions the store has beside these distinct ones.
    pub(super) fn count_beside<'a>(&self, ids: impl Iterator<Item = &'a Uuid>) -> usize {
        self.epochs.len() - ids.filter(|id| self.epochs.contains_key(id)).count()
    }

    /// The sessions with this name, the one that ran last first.
    pub(super) fn named(&self, name: &str) -> Vec<Uuid> {
        let named = self.by_name.range((name.to_owned(), Uuid::nil())..=(name.to_owned(), Uuid::max()));
        let mut ids = Vec::from_iter(named.map(|(_, id)| *id).filter(|id| self.epochs.contains_key(id)));
        ids.sort_by_key(|id| self.headings.get(id).map(|heading| heading.began_at_ms));
        ids.reverse();
        ids
    }
}

#[cfg(test)]
mod tests {
    use stratavore_store::Key;

    use super::*;

    const ID: Uuid = Uuid::from_u128(7);

    /// Plays steps: `w1` writes the journal of epoch 1, `h1` reads its heading with the name `1`, and `d0` deletes.
    fn after(steps: &str) -> StoredIndex {
        let mut index = StoredIndex::default();
        for (verb, name) in steps.split(' ').map(|step| step.split_at(1)) {
            let epoch = name.parse().unwrap();
            match verb {
                "w" => index.apply(Change::Written(&Key::new(ID.to_string(), epoch, JOURNAL))),
                "h" => index.set_heading(ID, Some(Heading { epoch, name: name.into(), began_at_ms: epoch })),
                _ => index.apply(Change::ScopeDeleted(&ID.to_string())),
            }
        }
        index
    }

    #[test]
    fn changes_may_come_twice_and_in_any_order() {
        for (steps, count, is_unread, names) in [
            ("w0", 1, true, ""),
            ("w1 h1 w1", 1, false, "1"),
            ("h1 w1", 1, false, "1"),
            ("h1", 0, false, ""),
            ("w1 h1 w2", 1, true, "1"),
            ("w1 w2 h1", 1, true, "1"),
            ("w1 h1 w2 h2 w1", 1, false, "2"),
            ("w1 h1 d0 w1", 0, false, ""),
            ("w1 d0 h1", 0, false, ""),
        ] {
            let index = after(steps);
            let found = String::from_iter(["1", "2"].into_iter().filter(|name| index.named(name) == [ID]));
            assert_eq!(
                (index.count_beside([].iter()), index.unread.contains(&ID), found.as_str()),
                (count, is_unread, names),
                "{steps}"
            );
            assert_eq!(index.count_beside([ID].iter()), 0);
        }
    }
}
