//! A person's memory files for one project, as the store holds them: a set of changes, each an object whose name ends in the hash of its
//! content. Hosts add changes, and the leader joins them into one.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::names;

/// The text of each file, by its path in the memory folder.
pub type Files = BTreeMap<String, String>;

/// The files that a session has changed, with their old and new text. A new file is only in `after`, and a deleted one only in `before`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Change {
    /// Changes are applied in ascending `order`. A session's change has one more than the highest that the session had seen. A joined
    /// change has 0.
    pub order: u64,
    pub before: Files,
    pub after: Files,
    /// The hashes of the changes that this one replaces. They are deleted after it is stored, so a reader can meet both.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub joins: BTreeSet<String>,
    /// The highest `order` among those changes. Later changes count on from there, so that none gets the hash of a replaced one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub joined_order: Option<u64>,
}

/// The result of some changes.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct StoredMemory {
    /// The highest `order` among the changes.
    pub order: u64,
    pub files: Files,
}

impl StoredMemory {
    #[must_use]
    pub fn from_changes(mut changes: Vec<Change>) -> Self {
        changes.sort_by_key(|change| change.order);
        let mut stored = Self::default();
        changes.into_iter().for_each(|change| stored.apply(change));
        stored
    }

    pub fn apply(&mut self, Change { order, before, after, joined_order, .. }: Change) {
        self.order = self.order.max(joined_order.unwrap_or(order));
        // A deletion takes effect only if nobody else has changed the file since.
        self.files.retain(|name, text| after.contains_key(name) || before.get(name) != Some(text));
        for (name, new) in after {
            let old = before.get(&name).map_or("", String::as_str);
            let merged = self
                .files
                .get(&name)
                .filter(|current| *current != old)
                .map(|current| merge(current, old, &new));
            self.files.insert(name, merged.unwrap_or(new));
        }
    }
}

/// Applies to `current` the line removals and additions that turned `old` into `new`.
fn merge(current: &str, old: &str, new: &str) -> String {
    let [in_current, in_old, in_new] = [current, old, new].map(|text| text.lines().collect::<BTreeSet<_>>());
    let kept = current.lines().filter(|line| in_new.contains(line) || !in_old.contains(line));
    let added = new.lines().filter(|line| !in_old.contains(line) && !in_current.contains(line));
    kept.chain(added).flat_map(|line| [line, "\n"]).collect()
}

/// If `file` is the name of a change, the part of it that is the same for all changes of its person.
#[must_use]
pub fn prefix_of(file: &str) -> Option<&str> {
    file.starts_with("memory.").then(|| file.trim_end_matches(|letter| letter != '.'))
}

/// The complete changes among `objects`, each with its hash.
fn parse(objects: &[Vec<u8>]) -> Vec<(String, Change)> {
    let parse_one =
        |object: &Vec<u8>| Some((names::with_content_hash("", object), serde_json::from_slice(object).ok()?));
    objects.iter().filter_map(parse_one).collect()
}

/// The changes to apply: those of `objects` that are complete and that no other one replaces.
#[must_use]
pub fn changes(objects: &[Vec<u8>]) -> Vec<Change> {
    let parsed = parse(objects);
    let replaced: BTreeSet<String> = parsed.iter().flat_map(|(_, change)| change.joins.clone()).collect();
    parsed.into_iter().filter(|(hash, _)| !replaced.contains(hash)).map(|(_, change)| change).collect()
}

/// Joins the complete changes among `objects`. Also returns their hashes, oldest first.
#[must_use]
pub fn join(objects: &[Vec<u8>]) -> (Change, Vec<String>) {
    let mut parsed = parse(objects);
    parsed.sort_by_key(|(_, change)| change.order);
    let hashes: Vec<String> = parsed.into_iter().map(|(hash, _)| hash).collect();
    let StoredMemory { order, files } = StoredMemory::from_changes(changes(objects));
    (
        Change {
            after: files,
            joins: hashes.iter().cloned().collect(),
            joined_order: Some(order),
            ..Change::default()
        },
        hashes,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(text: &str) -> Files {
        Files::from([("MEMORY.md".to_owned(), text.to_owned())])
    }

    fn change(order: u64, before: Files, after: Files) -> Change {
        Change { order, before, after, ..Change::default() }
    }

    #[test]
    fn concurrent_changes_to_one_file_are_merged() {
        let mut stored = StoredMemory { order: 1, files: file("a\nb\n") };
        stored.apply(change(2, file("a\nb\n"), file("a\nb\none\n")));
        stored.apply(change(2, file("a\nb\n"), file("b\ntwo\n")));
        assert_eq!(stored.files, file("b\none\ntwo\n"));
        stored.apply(change(2, file("a\nb\n"), Files::new()));
        assert_eq!(
            stored.files,
            file("b\none\ntwo\n"),
            "the file must stay, because the session that removed it had not seen the new lines"
        );
        stored.apply(change(3, stored.files.clone(), Files::new()));
        assert!(stored.files.is_empty());
    }

    #[test]
    fn a_joined_change_replaces_its_parts_whichever_are_left_and_a_late_change_still_counts() {
        let object = |change: &Change| serde_json::to_vec(change).unwrap();
        let read = |objects: &[Vec<u8>]| StoredMemory::from_changes(changes(objects)).files;
        let parts = [
            object(&change(1, Files::new(), file("a\nwrong\n"))),
            object(&change(2, file("a\nwrong\n"), file("a\n"))),
            object(&change(3, file("a\n"), file("a\nb\n"))),
            b"{\"order\":4,\"bef".to_vec(),
        ];
        let (joined, hashes) = join(&parts);
        assert_eq!(hashes.len(), 3, "a change that is still being written stays");
        assert_eq!(StoredMemory::from_changes(changes(&[object(&joined)])).order, 3);
        for left in &parts {
            assert_eq!(read(&[left.clone(), object(&joined)]), file("a\nb\n"));
        }
        let late = object(&change(2, file("a\nwrong\n"), file("wrong\nlate\n")));
        assert_eq!(read(&[late, object(&joined)]), file("b\nlate\n"));
    }
}
