//! The counts and the first names of a [`Judgement`], and the sentences that every interface shows for them.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Counts, Judgement, TestVerdict};

const NAMES_MAX: usize = 3;
const NAME_BYTES_MAX: usize = 120;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    /// The name of the check, or else its command.
    pub check: String,
    pub counts: Counts,
    pub counts_packages: bool,
    pub groups: BTreeMap<TestVerdict, Group>,
    pub doubt: Option<String>,
    /// The tests that the base lacks, and that were skipped. It is not among the `groups`, whose keys every reader has to know.
    #[serde(skip_serializing_if = "Group::is_empty")]
    pub new_skipped: Group,
}

/// The tests with one verdict.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    pub count: u32,
    /// The first few.
    pub names: Vec<String>,
}

/// A name's end says the most.
fn shortened(name: &str) -> String {
    match name.ceil_char_boundary(name.len().saturating_sub(NAME_BYTES_MAX)) {
        from if from <= '…'.len_utf8() => name.into(),
        from => format!("…{}", &name[from..]),
    }
}

/// A model chooses the names, which must not pass for our own words.
pub(crate) fn code(name: &str) -> String {
    format!("`{}`", shortened(name).replace(char::is_control, " ").replace('`', "'"))
}

impl Group {
    fn add(&mut self, name: &str) {
        self.count += 1;
        if self.names.len() < NAMES_MAX {
            self.names.push(shortened(name));
        }
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Drops surplus names and returns the rest, for a host that has to clean what a session has written.
    pub fn names_mut(&mut self) -> impl Iterator<Item = &mut String> {
        self.names.truncate(NAMES_MAX);
        self.names.iter_mut()
    }

    /// Such as "2 tests fail: `a`, `b`".
    #[must_use]
    pub fn describe(&self, one: &str, several: &str) -> String {
        let colon = if self.names.is_empty() { "" } else { ": " };
        format!("{} {}{colon}{}", self.count, self.choose(one, several), self.list())
    }

    const fn choose<'a>(&self, one: &'a str, several: &'a str) -> &'a str {
        if self.count == 1 { one } else { several }
    }

    fn list(&self) -> String {
        let names = Vec::from_iter(self.names.iter().take(NAMES_MAX).map(|name| code(name)));
        match (self.count as usize).saturating_sub(names.len()) {
            more @ 1.. if !names.is_empty() => format!("{} and {more} more", names.join(", ")),
            _ => names.join(", "),
        }
    }
}

impl<'a> FromIterator<&'a str> for Group {
    fn from_iter<T: IntoIterator<Item = &'a str>>(names: T) -> Self {
        let mut group = Self::default();
        names.into_iter().for_each(|name| group.add(name));
        group
    }
}

impl Summary {
    #[must_use]
    pub fn of(check: &str, judgement: &Judgement) -> Self {
        let mut groups = BTreeMap::<_, Group>::new();
        judgement
            .tests
            .iter()
            .for_each(|judged| groups.entry(judged.verdict).or_default().add(&judged.test.name));
        if judgement.unnamed_missing > 0 {
            let missing = groups.entry(TestVerdict::NoLongerRun).or_default();
            missing.count = missing.count.saturating_add(judgement.unnamed_missing);
        }
        let mut new_skipped = Group::from_iter(judgement.new_skipped.iter().map(String::as_str));
        new_skipped.count = new_skipped.count.saturating_add(judgement.unnamed_skipped);
        Self {
            new_skipped,
            check: check.into(),
            counts: judgement.counts,
            counts_packages: judgement.counts_packages,
            groups,
            doubt: judgement.doubt.clone(),
        }
    }

    /// Drops surplus names and returns all texts, for a host that has to clean what a session has written.
    pub fn texts_mut(&mut self) -> impl Iterator<Item = &mut String> {
        let names = self.groups.values_mut().chain([&mut self.new_skipped]).flat_map(Group::names_mut);
        names.chain(&mut self.doubt).chain([&mut self.check])
    }

    fn describe_new_tests(&self) -> Option<String> {
        let [notices, either_way, untried] =
            [TestVerdict::NewNotices, TestVerdict::NewPassesEitherWay, TestVerdict::New]
                .map(|verdict| self.groups.get(&verdict));
        if notices.or(either_way).is_none() {
            return Some(untried?.describe("new test", "new tests"));
        }
        let count = [notices, either_way, untried]
            .into_iter()
            .flatten()
            .map(|group| group.count)
            .fold(0, u32::saturating_add);
        let mut text = Group { count, names: Vec::new() }.describe("new test", "new tests");
        if let Some(group) = notices {
            let subject =
                if group.count == count { "which".into() } else { format!("of which {}", group.count) };
            text += &format!(", {subject} {} without the change", group.choose("fails", "fail"));
        }
        text.extend(
            either_way
                .map(|group| format!("; {} {} either way", group.list(), group.choose("passes", "pass"))),
        );
        Some(text)
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unit = |count, noun: &str| match count {
            _ if !self.counts_packages => String::new(),
            1 => format!(" {noun}"),
            _ => format!(" {noun}s"),
        };
        write!(formatter, "{}{} passed", self.counts.passed, unit(self.counts.passed, "package"))?;
        for (count, word) in [(self.counts.failed, "failed"), (self.counts.skipped, "skipped")] {
            if count > 0 {
                write!(formatter, ", {count}{} {word}", unit(count, "test"))?;
            }
        }
        if let Some(doubt) = &self.doubt {
            write!(formatter, ". Other failures cannot be ruled out, because {doubt}")?;
        }
        let describe = |(verdict, group): (&TestVerdict, &Group)| {
            Some(match verdict {
                TestVerdict::Regression => group.describe("regression", "regressions"),
                TestVerdict::Failing => format!("Failing: {}", group.list()),
                TestVerdict::AlreadyFailing => {
                    group.describe("already fails on the base", "already fail on the base")
                }
                TestVerdict::KnownFailure => group.describe("known failure", "known failures"),
                TestVerdict::Flaky => group.describe("flaky", "flaky"),
                TestVerdict::NoLongerRun => group.describe("no longer runs", "no longer run"),
                TestVerdict::Fixed => group.describe("fixed", "fixed"),
                TestVerdict::NewNotices | TestVerdict::NewPassesEitherWay | TestVerdict::New => return None,
            })
        };
        let skipped = Some(&self.new_skipped).filter(|group| !group.is_empty());
        let skipped = skipped.map(|group| group.describe("new test was skipped", "new tests were skipped"));
        for sentence in
            self.groups.iter().filter_map(describe).chain(self.describe_new_tests()).chain(skipped)
        {
            write!(formatter, ". {sentence}")?;
        }
        formatter.write_str(".")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_names_the_first_tests_as_text() {
        for (groups, expected) in [
            (&[][..], ""),
            (
                &[(TestVerdict::NewNotices, "a b"), (TestVerdict::NewPassesEitherWay, "test_empty")],
                " 3 new tests, of which 2 fail without the change; `test_empty` passes either way.",
            ),
            (
                &[(TestVerdict::New, "`a`\nb"), (TestVerdict::Flaky, "a b c d e")],
                " 5 flaky: `a`, `b`, `c` and 2 more. 1 new test: `'a' b`.",
            ),
        ] {
            let groups =
                groups.iter().map(|(verdict, names)| (*verdict, names.split(' ').collect())).collect();
            let summary =
                Summary { counts: Counts { passed: 412, ..Counts::default() }, groups, ..Summary::default() };
            assert_eq!(summary.to_string(), format!("412 passed.{expected}"));
        }
    }
}
