//! Compares the tests that the changed files declare before and after a change, to tell a renamed test from a deleted one.

mod body;
mod declarations;

use std::collections::BTreeMap;

pub(crate) use self::body::Body;
pub(crate) use self::declarations::ends_with_title;
use self::declarations::{Declaration, has_word, own_title};
use crate::identity::Identity;
use crate::{Test, TestFile};

/// The tests in the files that a change has edited, added or deleted.
#[derive(Debug, Default)]
pub struct TestEdits {
    old: Side,
    new: Side,
    has_unreadable_file: bool,
}

/// Those files before or after the change.
#[derive(Debug, Default)]
struct Side {
    sources: BTreeMap<String, String>,
    /// The tests that the other side has too, with the same title and body in the same file.
    untouched: Vec<Declaration>,
    touched: Vec<Declaration>,
}

impl Side {
    /// `None` if the name is generated, or the test is in none of these files.
    fn find(&self, name: &str, file: Option<&str>, other: &Self) -> Option<Declaration> {
        let title = own_title(name);
        // Of equal candidates the last wins, which is one that was touched.
        let candidates = self.untouched.iter().chain(&self.touched).filter(|test| test.has_name(name, title));
        if let Some(test) = candidates.max_by_key(|test| (file == Some(test.file.as_str()), test.title.len()))
        {
            return Some(test.clone());
        }
        if other.sources.values().any(|source| has_word(source, title)) {
            return None;
        }
        self.sources.iter().find_map(|(path, source)| Declaration::at_title(path, source, title))
    }
}

/// Whether `new` is what has become of `old`.
fn succeeds(old: &Declaration, new: &Declaration) -> bool {
    old.title == new.title || old.body.resembles(&new.body)
}

/// Removes the pairs for which `is_pair` holds, and returns their old halves.
fn take_pairs<'a>(
    old: &mut Vec<&'a Declaration>,
    new: &mut Vec<&'a Declaration>,
    is_pair: fn(&Declaration, &Declaration) -> bool,
) -> Vec<&'a Declaration> {
    let has_partner = |test: &mut &Declaration| {
        let partner = new.iter().position(|other| is_pair(test, other));
        partner.map(|at| new.remove(at)).is_some()
    };
    old.extract_if(.., has_partner).collect()
}

impl TestEdits {
    /// Adds a changed file. The text of a side that lacks the file is empty.
    pub fn add(&mut self, path: &str, old: &str, new: &str) {
        let [before, after] = [old, new].map(|source| declarations::read(path, source));
        let mut gone = Vec::from_iter(&before);
        let mut arrived = Vec::from_iter(&after);
        let untouched =
            take_pairs(&mut gone, &mut arrived, |old, new| old.title == new.title && old.body == new.body);
        for (side, source, touched) in [(&mut self.old, old, gone), (&mut self.new, new, arrived)] {
            side.sources.insert(path.into(), source.into());
            side.untouched.extend(untouched.iter().copied().cloned());
            side.touched.extend(touched.into_iter().cloned());
        }
    }

    /// Notes a changed file whose tests are not known.
    pub const fn add_unreadable(&mut self) {
        self.has_unreadable_file = true;
    }

    /// Whether there are new tests, and all old ones are as they were.
    #[must_use]
    pub const fn only_adds_tests(&self) -> bool {
        self.old.touched.is_empty() && !self.new.touched.is_empty()
    }

    /// The code of a test after the change.
    pub(crate) fn body(&self, name: &str) -> Option<Body> {
        self.new.find(name, None, &self.old).map(|test| test.body)
    }

    /// Those of the `missing` tests that are not among the `new` ones under another name.
    pub(crate) fn without_renamed<'a>(&self, mut missing: Vec<&'a Test>, new: &[&Test]) -> Vec<&'a Test> {
        // The cases of one function share its declaration.
        let mut arrivals = BTreeMap::<&str, (Option<Declaration>, usize)>::new();
        for test in new {
            let declared = || (self.new.find(&test.name, test.file.as_deref(), &self.old), 0);
            arrivals.entry(Identity::of(&test.name).function).or_insert_with(declared).1 += 1;
        }
        missing.retain(|test| {
            let old = self.old.find(&test.name, test.file.as_deref(), &self.new);
            for (new, left) in arrivals.values_mut().filter(|(_, left)| *left > 0) {
                let is_same = match (&old, &*new) {
                    (Some(old), Some(new)) => succeeds(old, new),
                    // Both names are generated, like those of parametrised cases.
                    (None, None) => !self.has_unreadable_file,
                    _ => false,
                };
                if is_same {
                    *left -= 1;
                    return false;
                }
            }
            true
        });
        missing
    }

    /// The tests that the change has deleted, as `FILE > TITLE`. This serves runners that do not name the tests that pass.
    pub(crate) fn deleted(&self) -> Vec<String> {
        let mut gone = Vec::from_iter(&self.old.touched);
        let mut arrived = Vec::from_iter(&self.new.touched);
        take_pairs(&mut gone, &mut arrived, |old, new| old.title == new.title && old.file == new.file);
        take_pairs(&mut gone, &mut arrived, |old, new| old.title == new.title);
        take_pairs(&mut gone, &mut arrived, succeeds);
        let is_collected =
            |path: &String| path.ends_with(".rs") || TestFile::read(path, &self.old.sources[path]).is_some();
        let collected = Vec::from_iter(self.old.sources.keys().filter(|path| is_collected(path)));
        gone.retain(|test| !test.is_skipped && collected.contains(&&test.file));
        gone.into_iter().map(|test| crate::text::nested(Some(&test.file), &test.title)).collect()
    }
}

#[cfg(test)]
mod tests;
