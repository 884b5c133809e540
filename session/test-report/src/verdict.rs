//! Gives each test a verdict, from the reports of one check on a change and on its base.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use serde::{Deserialize, Serialize};

use crate::identity::{Identity, Renames, without_crate};
use crate::{Counts, Listing, Report, Status, Test, reason};

/// What a test says about a change. The order is that in which people and models read them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TestVerdict {
    /// It fails, and is new, passes on the base or fails there for another reason.
    Regression,
    /// It fails, and its result on the base is not known.
    Failing,
    AlreadyFailing,
    /// It fails, and the project lists it as a known failure.
    KnownFailure,
    Flaky,
    NoLongerRun,
    Fixed,
    /// It is new, and fails without the change.
    NewNotices,
    /// It is new, and passes without the change too.
    NewPassesEitherWay,
    /// It is new, and its result without the change is not known.
    New,
}

impl TestVerdict {
    /// The word in the API.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Regression => "regression",
            Self::Failing => "failing",
            Self::AlreadyFailing => "already_failing",
            Self::KnownFailure => "known_failure",
            Self::Flaky => "flaky",
            Self::NoLongerRun => "no_longer_run",
            Self::Fixed => "fixed",
            Self::NewNotices => "new_notices",
            Self::NewPassesEitherWay => "new_passes_either_way",
            Self::New => "new",
        }
    }
}

/// Which failures do not count against a change. The default excuses none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Policy {
    pub known_failures: BTreeSet<String>,
    /// The known failures that the change has removed from the list. They must pass.
    pub withdrawn: BTreeSet<String>,
    /// The entries that the change has added to the list. One counts only in place of a withdrawn entry for the same test.
    pub relisted: BTreeSet<String>,
    /// Every test that fails on the base in the same way is excused.
    pub excuses_base: bool,
    /// A flaky test is excused if it is known to be in none of these.
    pub changed_files: Option<BTreeSet<String>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JudgedTest {
    pub test: Test,
    pub verdict: TestVerdict,
    /// It stands between the change and its success.
    pub counts: bool,
    /// It is flaky, has failed in no run on the base, and is no known failure.
    #[serde(default)]
    pub is_newly_flaky: bool,
}

/// The verdicts for one check.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Judgement {
    /// Of the last run.
    pub counts: Counts,
    /// See [`Report::counts_packages`].
    pub counts_packages: bool,
    /// Those that count come first. A test that passes as before is left out.
    pub tests: Vec<JudgedTest>,
    /// How many fewer tests ran than on the base, if the runner does not name them.
    pub unnamed_missing: u32,
    /// Why there may be failures beyond `tests`.
    pub doubt: Option<String>,
    /// Some tests count, and none would if it passed in another run.
    pub may_be_flaky: bool,
    /// Whether a complete report of the base was at hand, without which the next two are not known.
    #[serde(default)]
    pub is_compared: bool,
    /// The tests that the base lacks, and that were skipped.
    #[serde(default)]
    pub new_skipped: Vec<String>,
    /// How many more of those there are, if the runner does not name them.
    #[serde(default)]
    pub unnamed_skipped: u32,
    /// The base's names for the tests that fail under another name now.
    #[serde(default)]
    pub renamed_failures: BTreeSet<String>,
    /// The regressions that fail on the base for another reason, with that reason.
    #[serde(default)]
    pub old_reasons: BTreeMap<String, String>,
}

/// What one report says about a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Seen {
    As(Status),
    Absent,
    /// The report names only failures, and this is none.
    NotFailed,
    Unknown,
}

/// A report by the names of its tests.
struct Index<'a> {
    report: &'a Report,
    statuses: HashMap<&'a str, Status>,
    duplicates: HashSet<&'a str>,
    failures: HashMap<&'a str, &'a Test>,
}

impl<'a> Index<'a> {
    fn of(report: &'a Report) -> Self {
        let mut statuses = HashMap::with_capacity(report.tests.len());
        let mut duplicates = HashSet::new();
        for test in &report.tests {
            let merge = |known: &mut Status| {
                duplicates.insert(test.name.as_str());
                if test.status == Status::Failed || *known == Status::Skipped {
                    *known = test.status;
                }
            };
            statuses.entry(test.name.as_str()).and_modify(merge).or_insert(test.status);
        }
        let failures = report.failures().map(|test| (test.name.as_str(), test)).collect();
        Self { report, statuses, duplicates, failures }
    }

    fn see(&self, name: &str) -> Seen {
        match (self.statuses.get(name), self.report.listing) {
            (Some(status), _) => Seen::As(*status),
            _ if self.report.doubt.is_some() => Seen::Unknown,
            (None, Listing::All) => Seen::Absent,
            (None, Listing::Failures) => Seen::NotFailed,
        }
    }

    fn passes(&self, name: &str) -> bool {
        matches!(self.see(name), Seen::As(Status::Passed) | Seen::NotFailed)
    }
}

impl Report {
    pub fn failures(&self) -> impl Iterator<Item = &Test> {
        self.tests.iter().filter(|test| test.status == Status::Failed)
    }

    /// How many tests were not skipped.
    #[must_use]
    pub const fn ran(&self) -> u32 {
        self.counts.passed.saturating_add(self.counts.failed)
    }
}

/// A name without its package, its file and its suite.
pub(crate) fn title(name: &str) -> &str {
    let identity = Identity::of(name);
    &name[identity.function.len() - identity.title.len()..]
}

struct Judge<'a> {
    runs: Vec<Index<'a>>,
    base: Vec<Index<'a>>,
    policy: &'a Policy,
    renames: Renames<'a>,
}

/// `runs` are runs of the whole command on the change, the newest last, and `base` those on the base, if there are any.
#[must_use]
pub fn judge(runs: &[&Report], base: &[&Report], policy: &Policy) -> Judgement {
    let Some(last) = runs.last() else { return Judgement::default() };
    let judge = Judge {
        renames: Renames::between(base.last().copied(), last, policy),
        runs: runs.iter().copied().map(Index::of).collect(),
        base: base.iter().copied().map(Index::of).collect(),
        policy,
    };
    let now = &judge.runs[runs.len() - 1];
    let mut seen = HashSet::new();
    let failures = runs.iter().rev().flat_map(|run| run.failures());
    let mut tests =
        Vec::from_iter(failures.filter(|test| seen.insert(&test.name)).map(|test| judge.failure(test)));
    let fewer = base
        .last()
        .filter(|base| {
            now.report.doubt.is_none()
                && !(base.counts_packages || now.report.counts_packages)
                && [base.listing, now.report.listing].contains(&Listing::Failures)
        })
        .map_or(0, |base| base.ran().saturating_sub(now.report.ran()));
    let others = now.report.tests.iter().chain(base.last().into_iter().flat_map(|base| &base.tests));
    tests.extend(
        others.filter(|test| seen.insert(&test.name)).filter_map(|test| judge.other(test, now, fewer)),
    );
    tests.sort_by_key(|judged| (!judged.counts, judged.verdict));
    let ambiguous = now.report.failures().find(|test| now.duplicates.contains(test.name.as_str()));
    let ambiguous =
        || ambiguous.map(|test| format!("several tests are named {}", crate::summary::code(&test.name)));
    let mut counting = tests.iter().filter(|judged| judged.counts).peekable();
    let named = tests.iter().filter(|judged| judged.verdict == TestVerdict::NoLongerRun).count();
    let is_new = |test: &&Test| {
        now.see(&test.name) == Seen::As(Status::Skipped) && judge.on_base(&test.name) == Seen::Absent
    };
    let new_skipped =
        BTreeSet::from_iter(now.report.tests.iter().filter(is_new).map(|test| test.name.clone()));
    let old_name =
        |test: &Test| judge.renames.on_base(&test.name).filter(|old| *old != test.name).map(String::from);
    let regressions = tests.iter().filter(|judged| judged.verdict == TestVerdict::Regression);
    let old_reasons = regressions
        .filter_map(|judged| Some((judged.test.name.clone(), judge.old_reason(&judged.test.name)?)))
        .collect();
    Judgement {
        old_reasons,
        is_compared: now.report.doubt.is_none() && base.iter().any(|base| base.doubt.is_none()),
        new_skipped: new_skipped.into_iter().collect(),
        unnamed_skipped: base.last().map_or(0, |base| unnamed_skipped(base, now.report)),
        renamed_failures: now.report.failures().filter_map(old_name).collect(),
        counts: now.report.counts,
        counts_packages: now.report.counts_packages,
        unnamed_missing: fewer.saturating_sub(named.try_into().unwrap_or(u32::MAX)),
        doubt: now
            .report
            .doubt
            .as_ref()
            .map(ToString::to_string)
            .or_else(ambiguous)
            .or_else(|| judge.sudden_end(now)),
        may_be_flaky: counting.peek().is_some()
            && counting.all(|judged| judged.verdict <= TestVerdict::Failing && judge.may_flake(&judged.test)),
        tests,
    }
}

/// How many tests were added and skipped, going by the totals alone.
fn unnamed_skipped(base: &Report, now: &Report) -> u32 {
    let is_countable = [base, now].iter().all(|report| report.doubt.is_none() && !report.counts_packages)
        && [base.listing, now.listing].contains(&Listing::Failures);
    let more_skipped = now.counts.skipped.saturating_sub(base.counts.skipped);
    if is_countable { more_skipped.min(now.counts.total().saturating_sub(base.counts.total())) } else { 0 }
}

impl Judge<'_> {
    /// A test fails on the base only if it has passed in no run there.
    fn on_base(&self, name: &str) -> Seen {
        let Some(name) = self.renames.on_base(name) else { return Seen::Absent };
        let known = self.base.iter().map(|run| run.see(name)).filter(|seen| *seen != Seen::Unknown);
        known.min_by_key(|seen| *seen == Seen::As(Status::Failed)).unwrap_or(Seen::Unknown)
    }

    /// `node --test` says nothing if a file's process dies after a failure. The file's later tests, whose place it does not
    /// report, are then just missing.
    fn sudden_end(&self, now: &Index<'_>) -> Option<String> {
        let changed = self.policy.changed_files.as_ref()?;
        let may_have_removed = changed.iter().any(|file| file.contains("test") || file.contains("spec"));
        let mut may_have_died = false;
        for test in &self.base.last()?.report.tests {
            match (now.see(&test.name), &test.file) {
                (Seen::As(Status::Failed), Some(file)) => may_have_died = !changed.contains(file),
                (Seen::Absent, None) if may_have_died => {
                    return Some(format!(
                        "{} did not run after an earlier failure",
                        crate::summary::code(&test.name)
                    ));
                }
                _ => may_have_died &= !may_have_removed,
            }
        }
        None
    }

    /// Why the test fails on the base, if it fails for another reason on the change.
    fn old_reason(&self, name: &str) -> Option<String> {
        fn messages<'a>(runs: &[Index<'a>], name: &str) -> Vec<Option<&'a str>> {
            runs.iter()
                .filter_map(|run| run.failures.get(name).copied())
                .map(|test| test.message.as_deref())
                .collect()
        }
        if self.on_base(name) != Seen::As(Status::Failed) {
            return None;
        }
        reason::if_replaced(&messages(&self.base, self.renames.on_base(name)?), &messages(&self.runs, name))
    }

    fn may_flake(&self, test: &Test) -> bool {
        let is_untouched =
            |changed: &BTreeSet<String>| test.file.as_ref().is_none_or(|file| !changed.contains(file));
        self.policy.changed_files.as_ref().is_some_and(is_untouched)
            && self.on_base(&test.name) != Seen::Absent
            && !self.policy.withdrawn.contains(&test.name)
    }

    fn failure(&self, test: &Test) -> JudgedTest {
        let name = &test.name;
        let old_name = self.renames.on_base(name).unwrap_or(name);
        let is_relisted = old_name != name && self.policy.relisted.contains(name);
        let may_fail = is_relisted || !self.policy.withdrawn.contains(old_name);
        // An entry that keeps a test's old name would fail every later task.
        let is_listed = self.policy.known_failures.contains(if is_relisted { old_name } else { name });
        let is_known = may_fail && (is_listed || self.is_listed_without_crate(name));
        let (verdict, is_excused) = match self.on_base(name) {
            _ if self.runs.iter().any(|run| run.passes(name)) => {
                (TestVerdict::Flaky, is_known || self.may_flake(test))
            }
            Seen::As(Status::Failed) if self.old_reason(name).is_some() => (TestVerdict::Regression, false),
            Seen::As(Status::Failed) | Seen::Unknown if is_known => (TestVerdict::KnownFailure, true),
            Seen::As(Status::Failed) => (TestVerdict::AlreadyFailing, may_fail && self.policy.excuses_base),
            Seen::Unknown => (TestVerdict::Failing, false),
            _ => (TestVerdict::Regression, false),
        };
        let is_newly_flaky = verdict == TestVerdict::Flaky
            && !self.policy.known_failures.contains(old_name)
            && self.base.iter().all(|run| run.see(old_name) != Seen::As(Status::Failed));
        JudgedTest { test: test.clone(), verdict, counts: !is_excused, is_newly_flaky }
    }

    /// Such an entry fits tests in several packages, so it only counts for one that was seen to fail on the base.
    fn is_listed_without_crate(&self, name: &str) -> bool {
        let Policy { known_failures, withdrawn, .. } = self.policy;
        without_crate(name)
            .is_some_and(|entry| known_failures.contains(&entry) && !withdrawn.contains(&entry))
            && self.on_base(name) == Seen::As(Status::Failed)
    }

    /// For a test that a report of failures does not name. If that names any other tests, they are all those of the changed files.
    fn is_gone(&self, test: &Test, now: &Index<'_>, fewer: u32) -> bool {
        match test.file.as_ref().zip(self.policy.changed_files.as_ref()) {
            Some((file, changed)) => {
                changed.contains(file)
                    && (fewer > 0 || now.report.tests.iter().any(|other| other.status != Status::Failed))
            }
            None => fewer > 0,
        }
    }

    /// Whether a test with the same title passes in a new place.
    fn has_moved(&self, name: &str, now: &Index<'_>) -> bool {
        let is_same = |other: &Test| {
            other.status == Status::Passed
                && title(&other.name) == title(name)
                && matches!(self.on_base(&other.name), Seen::Absent | Seen::NotFailed)
        };
        !now.statuses.contains_key(name) && now.report.tests.iter().any(is_same)
    }

    /// For a test that has not failed on the change. `fewer` tests ran than on the base, and any unnamed one may be among them.
    fn other(&self, test: &Test, now: &Index<'_>, fewer: u32) -> Option<JudgedTest> {
        let name = &test.name;
        // The test that had this name is judged under its new one.
        let old_name = self.renames.on_base(name);
        if old_name.is_none() && !now.statuses.contains_key(name.as_str()) {
            return None;
        }
        let is_withdrawn = old_name.is_some_and(|name| self.policy.withdrawn.contains(name));
        let is_listed = old_name.is_some_and(|name| self.policy.known_failures.contains(name));
        let before = match self.on_base(name) {
            Seen::Unknown if is_listed && is_withdrawn => Seen::As(Status::Failed),
            // Flaky tests are listed too, so one failure on the base shows no fix.
            Seen::As(Status::Failed)
                if is_listed && !is_withdrawn && self.base.len() < 2 && now.passes(name) =>
            {
                return None;
            }
            seen => seen,
        };
        let (verdict, status) = match (before, now.see(name)) {
            (Seen::As(Status::Failed), Seen::As(Status::Passed)) => (TestVerdict::Fixed, Status::Passed),
            (Seen::As(Status::Failed), Seen::NotFailed) if is_withdrawn && self.is_gone(test, now, fewer) => {
                (TestVerdict::NoLongerRun, Status::Skipped)
            }
            (Seen::As(Status::Failed), Seen::NotFailed) if fewer == 0 => (TestVerdict::Fixed, Status::Passed),
            (Seen::Absent, Seen::As(Status::Passed)) => (TestVerdict::New, Status::Passed),
            (Seen::As(Status::Passed | Status::Failed), Seen::As(Status::Skipped) | Seen::Absent) => {
                (TestVerdict::NoLongerRun, Status::Skipped)
            }
            _ => return None,
        };
        Some(JudgedTest {
            test: Test { status, message: None, ..test.clone() },
            verdict,
            counts: verdict == TestVerdict::NoLongerRun && is_withdrawn && !self.has_moved(name, now),
            is_newly_flaky: false,
        })
    }
}

impl Judgement {
    pub fn counting(&self) -> impl Iterator<Item = &JudgedTest> {
        self.tests.iter().filter(|judged| judged.counts)
    }

    /// The tests that still fail, and do not count because the base has that failure too or the project lists it.
    pub fn excused(&self) -> impl Iterator<Item = &JudgedTest> {
        let is_old = |verdict| matches!(verdict, TestVerdict::AlreadyFailing | TestVerdict::KnownFailure);
        self.tests.iter().filter(move |judged| !judged.counts && is_old(judged.verdict))
    }

    /// Names the new and the missing tests from full lists of the changed test files, if the whole runs have not.
    pub fn add_listings(&mut self, before: &Report, after: &Report) {
        let known = HashSet::<String>::from_iter(self.tests.iter().map(|judged| judged.test.name.clone()));
        let listed = judge(&[after], &[before], &Policy::default());
        if self.new_skipped.is_empty() {
            let named = listed.new_skipped.len().try_into().unwrap_or(u32::MAX);
            self.unnamed_skipped = self.unnamed_skipped.saturating_sub(named);
            self.new_skipped = listed.new_skipped;
        }
        for judged in listed.tests {
            if matches!(judged.verdict, TestVerdict::New | TestVerdict::NoLongerRun)
                && !known.contains(&judged.test.name)
            {
                self.unnamed_missing =
                    self.unnamed_missing.saturating_sub((judged.verdict == TestVerdict::NoLongerRun).into());
                self.tests.push(judged);
            }
        }
    }

    /// Says of each new test how it fares in `runs`, which have the change's tests on the base.
    pub fn add_runs_without_change(&mut self, runs: &[&Report]) {
        let Some(first) = runs.first() else { return };
        let runs = Vec::from_iter(runs.iter().copied().map(Index::of));
        let is_always = |name: &str, status| runs.iter().all(|run| run.see(name) == Seen::As(status));
        // A case that is inserted into a list takes the number of an old one, which seems to be new instead.
        let judged = HashSet::<&str>::from_iter(self.tests.iter().map(|judged| judged.test.name.as_str()));
        let mut displaced = HashMap::<&str, u32>::new();
        for name in first.failures().map(|test| test.name.as_str()) {
            let identity = Identity::of(name);
            if identity.is_numbered() && !judged.contains(name) && is_always(name, Status::Failed) {
                *displaced.entry(identity.function).or_default() += 1;
            }
        }
        for judged in self.tests.iter_mut().filter(|judged| judged.verdict == TestVerdict::New) {
            let name = &judged.test.name;
            if is_always(name, Status::Failed) {
                judged.verdict = TestVerdict::NewNotices;
            } else if let Some(left @ 1..) = displaced.get_mut(Identity::of(name).function) {
                *left -= 1;
                judged.verdict = TestVerdict::NewNotices;
            } else if is_always(name, Status::Passed) {
                judged.verdict = TestVerdict::NewPassesEitherWay;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Doubt;

    /// A letter for each run of the test `t`: it passes, fails, is skipped, is absent, or the run has stopped before it.
    fn reports(letters: &str) -> Vec<Report> {
        let report = |letter| {
            let status = [('p', Status::Passed), ('f', Status::Failed), ('s', Status::Skipped)]
                .into_iter()
                .find(|(known, _)| *known == letter);
            let test = status.map(|(_, status)| Test {
                name: "t".into(),
                file: Some("t.js".into()),
                status,
                message: None,
            });
            Report {
                tests: Vec::from_iter(test),
                doubt: (letter == '?').then_some(Doubt::StoppedEarly),
                ..Report::default()
            }
        };
        letters.chars().map(report).collect()
    }

    #[test]
    fn each_history_of_a_test_has_its_verdict() {
        // `!` marks a verdict that counts.
        for (base, change, words, expected) in [
            ("p", "p", "", ""),
            ("p", "f", "excusing", "regression!"),
            ("-", "f", "excusing", "regression!"),
            ("s", "f", "excusing", "regression!"),
            ("fp", "ff", "excusing", "regression!"),
            ("p", "ff", "known", "regression!"),
            ("p", "f?", "", "regression!"),
            ("p", "fs", "", "regression!"),
            ("p", "fp", "", "flaky"),
            ("p", "fp", "edited", "flaky!"),
            ("-", "fp", "", "flaky!"),
            ("f", "fp", "known withdrawn", "flaky!"),
            ("f", "f", "", "already_failing!"),
            ("f", "f", "excusing", "already_failing"),
            ("f", "f", "known", "known_failure"),
            ("", "f", "known", "known_failure"),
            ("f", "f", "excusing known withdrawn", "already_failing!"),
            ("?", "f", "excusing", "failing!"),
            ("f", "p", "", "fixed"),
            ("f", "p", "known", ""),
            ("", "p", "known", ""),
            ("ff", "p", "known", "fixed"),
            ("", "p", "known withdrawn", "fixed"),
            ("-", "p", "", "new"),
            ("?", "p", "", ""),
            ("p", "s", "", "no_longer_run"),
            ("p", "-", "", "no_longer_run"),
            ("p", "?", "", ""),
            ("f", "s", "known withdrawn", "no_longer_run!"),
        ] {
            let set = |word, item: &str| BTreeSet::from_iter(words.contains(word).then(|| item.to_owned()));
            let policy = Policy {
                known_failures: set("known", "t"),
                withdrawn: set("withdrawn", "t"),
                relisted: BTreeSet::new(),
                excuses_base: words.contains("excusing"),
                changed_files: Some(set("edited", "t.js")),
            };
            let judgement =
                judge(&Vec::from_iter(&reports(change)), &Vec::from_iter(&reports(base)), &policy);
            let found = String::from_iter(
                judgement
                    .tests
                    .iter()
                    .flat_map(|one| [one.verdict.as_str(), if one.counts { "!" } else { "" }]),
            );
            assert_eq!(found, expected, "{base} {change} {words}");
        }
    }

    #[test]
    fn tests_that_vanish_after_a_failure_are_doubted_unless_its_file_has_changed() {
        let now = reports("f").remove(0);
        let mut base = now.clone();
        base.tests.push(Test::new("later", Status::Passed));
        for (changed, is_doubted) in [("app.js", true), ("t.js", false)] {
            let policy = Policy { changed_files: Some([changed.into()].into()), ..Policy::default() };
            assert_eq!(judge(&[&now], &[&base], &policy).doubt.is_some(), is_doubted);
        }
    }

    #[test]
    fn a_withdrawn_failure_has_to_pass_also_where_only_failures_are_named() {
        let base = Report {
            listing: Listing::Failures,
            counts: Counts { failed: 1, ..Counts::default() },
            ..reports("f").remove(0)
        };
        for (changed, passed, listed, counts) in [
            ("app.js", 1, None, false),
            ("t.js", 0, None, true),
            ("t.js", 1, Some("other"), true),
            ("t.js", 1, Some("t"), false),
            ("t.js", 1, Some("moved.js > t"), false),
        ] {
            let now = Report {
                counts: Counts { passed, ..Counts::default() },
                tests: Vec::from_iter(listed.map(|name| Test::new(name, Status::Passed))),
                ..base.clone()
            };
            let policy = Policy {
                withdrawn: ["t".into()].into(),
                changed_files: Some([changed.into()].into()),
                ..Policy::default()
            };
            assert_eq!(judge(&[&now], &[&base], &policy).tests[0].counts, counts, "{changed} {listed:?}");
        }
    }

    #[test]
    fn a_failure_with_a_shared_name_is_doubted() {
        let report = Report {
            tests: reports("pf").into_iter().flat_map(|report| report.tests).collect(),
            ..Report::default()
        };
        assert_eq!(
            judge(&[&report], &[&report], &Policy::default()).doubt.unwrap(),
            "several tests are named `t`"
        );
    }
}
