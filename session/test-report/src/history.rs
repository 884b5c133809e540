//! Remembers the tests that have failed or were added during a task, across its rounds and runs.
//!
//! A [`Judgement`] compares one tree with the base. It cannot see a test that came and went in between, or one that failed and later
//! passed on the same files.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use serde::{Deserialize, Serialize};

use crate::test_edits::{Body, ends_with_title};
use crate::verdict::title;
use crate::{JudgedTest, Judgement, Listing, Report, Status, TestEdits, TestVerdict};

/// For each check.
const TESTS_MAX: usize = 1000;

/// Searches the task's files for what no report says.
pub trait Sources {
    /// A changed file that contains `text`.
    fn find(&self, text: &str) -> Option<String>;
    fn contains(&self, file: &str, text: &str) -> bool;
    fn edits(&self) -> &TestEdits;
}

/// What one round has shown about one check.
#[derive(Debug, Clone, Copy)]
pub struct Observation<'a> {
    pub check: &'a str,
    /// Equal for equal files. `None` if that is not known.
    pub files: Option<&'a str>,
    /// `None` if the check was skipped, because none of its paths changed.
    pub has_failed: Option<bool>,
    pub report: Option<&'a Report>,
    pub judgement: Option<&'a Judgement>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TestHistory {
    checks: BTreeMap<String, CheckHistory>,
    /// The commit that the files were last compared with.
    #[serde(skip_serializing_if = "Option::is_none")]
    base: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct CheckHistory {
    tests: BTreeMap<String, Watched>,
    /// The tests that have both failed and passed on the same files. The check's own name stands for failures without a name.
    flaky: BTreeSet<String>,
    /// The files on which the check last failed without naming a test.
    failed_on: Option<String>,
    /// How many tests ran when there were too many to remember, and how many have run last.
    overflow: Option<(u32, u32)>,
    /// The tests that the base lacks, and that were skipped when last seen.
    new_skipped: BTreeSet<String>,
    unnamed_skipped: u32,
    /// The same two for the tasks that this one builds on. Its base can have their tests, so no comparison finds them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    inherited_skipped: BTreeSet<String>,
    #[serde(skip_serializing_if = "is_zero")]
    inherited_unnamed_skipped: u32,
    #[serde(skip_serializing_if = "Dropped::is_empty")]
    dropped: Dropped,
    /// By the tasks that this one builds on. Its base can lack those tests, so no comparison finds them.
    #[serde(skip_serializing_if = "Dropped::is_empty")]
    inherited_dropped: Dropped,
    /// The failed tests that the model has heard of. A task that builds on this one has another conversation, and does not inherit them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    told: BTreeSet<String>,
    /// The failed tests that the request names, for the runs of checks that do not have the conversation.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    requested: BTreeSet<String>,
}

/// Tests of the base that are missing or skipped.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Dropped {
    names: BTreeSet<String>,
    /// How many more there are that the runner does not name.
    unnamed: u32,
    /// See [`TestEdits::deleted`]. These may also be among the others.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    deleted: BTreeSet<String>,
}

impl Dropped {
    /// A renamed test is left out. Evidence shows whether its old version would still pass.
    fn of(judgement: &Judgement, presence: &Presence<'_>) -> Self {
        let mut skipped = Vec::new();
        let mut missing = Vec::new();
        let mut new = Vec::new();
        for JudgedTest { test, verdict, .. } in &judgement.tests {
            match verdict {
                TestVerdict::NoLongerRun if presence.statuses.contains_key(test.name.as_str()) => {
                    skipped.push(test);
                }
                TestVerdict::NoLongerRun => missing.push(test),
                // A regression can be a new test that does not pass yet.
                TestVerdict::New
                | TestVerdict::NewNotices
                | TestVerdict::NewPassesEitherWay
                | TestVerdict::Regression => new.push(test),
                _ => {}
            }
        }
        if !missing.is_empty() && !new.is_empty() {
            missing = presence.sources.edits().without_renamed(missing, &new);
        }
        // A new test makes up for a deleted one in the totals.
        let has_only_totals = presence.seen.report.is_some_and(|report| report.listing == Listing::Failures);
        let deleted = if has_only_totals { presence.sources.edits().deleted() } else { Vec::new() };
        let surplus = (skipped.len() + missing.len()).saturating_sub(TESTS_MAX);
        Self {
            names: skipped.into_iter().chain(missing).take(TESTS_MAX).map(|test| test.name.clone()).collect(),
            unnamed: judgement.unnamed_missing.saturating_add(surplus.try_into().unwrap_or(u32::MAX)),
            deleted: deleted.into_iter().take(TESTS_MAX).collect(),
        }
    }

    fn is_empty(&self) -> bool {
        self.names.is_empty() && self.unnamed == 0 && self.deleted.is_empty()
    }
}

/// Whether a runner's `name` is that of a test in [`Dropped::deleted`].
fn is_deleted_as(name: &str, deleted: &str) -> bool {
    deleted.split_once(" > ").is_some_and(|(_, title)| ends_with_title(name, title))
}

const fn is_zero(count: &u32) -> bool {
    *count == 0
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Watched {
    /// It failed the last time that it ran.
    is_failing: bool,
    /// The files of that failure, unless the base has it too.
    failed_on: Option<String>,
    /// It was compared with the base, so it can be forgotten once it passes as a test of the base.
    is_compared: bool,
    is_gone: bool,
    /// A file, and the part of the test's name that stands in it.
    place: Option<(String, String)>,
    /// A sample of its code. `None` if that was not found, as for a generated test.
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<Body>,
}

/// What an [`Observation`] says about the presence of tests.
struct Presence<'a> {
    seen: Observation<'a>,
    statuses: HashMap<&'a str, Status>,
    sources: &'a dyn Sources,
}

impl<'a> Presence<'a> {
    fn new(seen: Observation<'a>, sources: &'a dyn Sources) -> Self {
        let mut statuses = HashMap::new();
        for test in seen.report.iter().flat_map(|report| &report.tests) {
            let known = statuses.entry(test.name.as_str()).or_insert(test.status);
            if test.status == Status::Failed || *known == Status::Skipped {
                *known = test.status;
            }
        }
        Self { seen, statuses, sources }
    }

    /// A test that is missing counts as skipped. `None` if the run does not tell.
    fn status(&self, name: &str, watched: &Watched) -> Option<Status> {
        if let Some(status) = self.statuses.get(name) {
            return Some(*status);
        }
        let is_removed = || {
            watched.place.as_ref().is_some_and(|(file, text)| {
                !self.sources.contains(file, text) && self.sources.find(text).is_none()
            })
        };
        match (self.seen.has_failed, self.seen.report) {
            (None, _) => is_removed().then_some(Status::Skipped),
            (Some(true), report) if report.is_none_or(|report| report.doubt.is_some()) => None,
            (_, Some(report)) if report.listing == Listing::Failures && !is_removed() => Some(Status::Passed),
            _ => Some(Status::Skipped),
        }
    }

    fn locate(&self, name: &str) -> Option<(String, String)> {
        let plain = name.split('[').next().unwrap_or(name);
        let mut parts =
            plain.rsplit(['>', ':', '.', '/']).map(str::trim).filter(|part| !part.is_empty()).take(2);
        parts.find_map(|part| Some((self.sources.find(part)?, part.to_owned())))
    }
}

impl CheckHistory {
    fn observe_exit(&mut self, seen: Observation<'_>) {
        let Some(has_failed) = seen.has_failed else { return };
        let earlier = self.failed_on.take();
        if !has_failed && earlier.is_some() && earlier.as_deref() == seen.files {
            self.flaky.insert(seen.check.into());
        }
        let has_names = seen.report.is_some_and(|report| report.failures().next().is_some());
        self.failed_on = seen.files.filter(|_| has_failed && !has_names).map(String::from);
    }

    fn observe_skipped(&mut self, presence: &Presence<'_>) {
        let Some((report, judgement)) = presence.seen.report.zip(presence.seen.judgement) else { return };
        let may_be_unnamed = report.listing == Listing::Failures && report.counts.skipped > 0;
        let is_still_skipped = |name: &String| {
            presence.statuses.get(name.as_str()).map_or(may_be_unnamed, |status| *status == Status::Skipped)
        };
        if judgement.is_compared {
            self.new_skipped = judgement.new_skipped.iter().take(TESTS_MAX).cloned().collect();
            let surplus =
                (judgement.new_skipped.len() - self.new_skipped.len()).try_into().unwrap_or(u32::MAX);
            self.unnamed_skipped = judgement.unnamed_skipped.saturating_add(surplus);
        } else if report.doubt.is_none() {
            self.new_skipped.retain(is_still_skipped);
            self.unnamed_skipped = self.unnamed_skipped.min(report.counts.skipped);
        }
        if report.doubt.is_none() {
            self.inherited_skipped.retain(is_still_skipped);
            let unexplained = report.counts.skipped.saturating_sub(self.unnamed_skipped);
            self.inherited_unnamed_skipped = self.inherited_unnamed_skipped.min(unexplained);
        }
    }

    fn observe_dropped(&mut self, presence: &Presence<'_>) {
        let judgement = presence.seen.judgement;
        if presence.seen.has_failed.is_none() {
            self.dropped = Dropped::default();
        } else if let Some(judgement) = judgement.filter(|judgement| judgement.is_compared) {
            self.dropped = Dropped::of(judgement, presence);
        }
        // A runner that names only its failures shows in the judgement that a test is back.
        let judged = judgement.iter().flat_map(|judgement| &judgement.tests).map(|judged| &judged.test);
        let running = HashSet::<&str>::from_iter(
            judged.filter(|test| test.status != Status::Skipped).map(|test| test.name.as_str()),
        );
        for dropped in [&mut self.dropped, &mut self.inherited_dropped] {
            dropped.names.retain(|name| {
                !running.contains(name.as_str())
                    && presence.statuses.get(name.as_str()).is_none_or(|status| *status == Status::Skipped)
            });
            dropped.deleted.retain(|deleted| !running.iter().any(|name| is_deleted_as(name, deleted)));
        }
    }

    /// Updates the tests that are already watched. `new` are the passing tests that the base lacks.
    fn observe_watched(&mut self, presence: &Presence<'_>, new: &BTreeSet<&str>) {
        let mut arrivals = Vec::from_iter(new.iter().copied().filter(|name| !self.tests.contains_key(*name)));
        let lists_all = presence.seen.report.is_some_and(|report| report.listing == Listing::All);
        self.tests.retain(|name, watched| match presence.status(name, watched) {
            None => true,
            Some(Status::Failed) => {
                watched.is_gone = false;
                true
            }
            Some(Status::Passed) => {
                if watched.failed_on.take().is_some_and(|files| Some(files.as_str()) == presence.seen.files) {
                    self.flaky.insert(name.clone());
                }
                watched.is_failing = false;
                watched.is_gone = false;
                !(watched.is_compared && lists_all) || new.contains(name.as_str())
            }
            Some(Status::Skipped) => {
                let is_absent = !presence.statuses.contains_key(name.as_str());
                let moved = arrivals.iter().position(|other| title(other) == title(name));
                // Renaming a test that passes hides nothing.
                let may_be_renamed = !watched.is_failing && !watched.is_gone;
                watched.is_gone = true;
                let has_same_code = |other: &&str| match &watched.body {
                    Some(old) => presence.sources.edits().body(other).is_some_and(|new| old.resembles(&new)),
                    None => true,
                };
                let renamed = || arrivals.iter().position(has_same_code);
                let successor = if may_be_renamed { moved.or_else(renamed) } else { moved };
                successor.filter(|_| is_absent).map(|at| arrivals.swap_remove(at)).is_none()
            }
        });
    }

    fn inherit(&mut self, other: &Self) {
        for (name, theirs) in &other.tests {
            let own = self.tests.entry(name.clone()).or_insert_with(|| theirs.clone());
            if (theirs.is_gone, theirs.is_failing) > (own.is_gone, own.is_failing) {
                own.clone_from(theirs);
            }
        }
        self.flaky.extend(other.flaky.iter().cloned());
        self.overflow = self.overflow.max(other.overflow);
        self.inherited_skipped.extend(other.inherited_skipped.union(&other.new_skipped).cloned());
        self.inherited_unnamed_skipped = self.inherited_unnamed_skipped.max(other.all_unnamed_skipped());
        let inherited = &mut self.inherited_dropped;
        inherited.names.extend(other.inherited_dropped.names.union(&other.dropped.names).cloned());
        inherited.deleted.extend(other.inherited_dropped.deleted.union(&other.dropped.deleted).cloned());
        inherited.unnamed = inherited.unnamed.max(other.all_unnamed_dropped());
    }

    const fn all_unnamed_dropped(&self) -> u32 {
        self.dropped.unnamed.saturating_add(self.inherited_dropped.unnamed)
    }

    const fn all_unnamed_skipped(&self) -> u32 {
        self.unnamed_skipped.saturating_add(self.inherited_unnamed_skipped)
    }

    fn observe(&mut self, presence: &Presence<'_>) {
        use TestVerdict::{AlreadyFailing, Failing, New, NewNotices, NewPassesEitherWay, Regression};

        let seen = presence.seen;
        let judged = seen.judgement.map_or(&[][..], |all| &all.tests);
        let is_new = |verdict| matches!(verdict, New | NewNotices | NewPassesEitherWay);
        let new = judged.iter().filter(|one| is_new(one.verdict)).map(|one| one.test.name.as_str()).collect();
        self.observe_exit(seen);
        self.observe_skipped(presence);
        self.observe_dropped(presence);
        self.observe_watched(presence, &new);

        let ran = seen.report.map(Report::ran);
        if let Some(((_, last), ran)) = self.overflow.as_mut().zip(ran) {
            *last = ran;
        }
        for one in judged {
            let name = &one.test.name;
            if one.is_newly_flaky && self.flaky.len() < TESTS_MAX {
                self.flaky.insert(name.clone());
            }
            let is_failing = one.counts && matches!(one.verdict, Regression | Failing | AlreadyFailing);
            if !is_failing && !is_new(one.verdict) {
                continue;
            }
            if self.tests.len() >= TESTS_MAX && !self.tests.contains_key(name) {
                let ran = ran.unwrap_or_default();
                self.overflow = Some((self.overflow.map_or(ran, |(most, _)| most.max(ran)), ran));
                continue;
            }
            let failed_on =
                seen.files.filter(|_| is_failing && one.verdict != AlreadyFailing).map(String::from);
            let is_compared = one.verdict != Failing;
            let place = presence.locate(name);
            let body = presence.sources.edits().body(name).map(|body| body.sample());
            let watched = Watched { is_failing, failed_on, is_compared, is_gone: false, place, body };
            self.tests.insert(name.clone(), watched);
        }
    }
}

impl TestHistory {
    /// Adds the history of a task whose work this one continues. A test that either has lost stays lost until it runs again.
    pub fn inherit(&mut self, other: &Self) {
        for (name, theirs) in &other.checks {
            self.checks.entry(name.clone()).or_default().inherit(theirs);
        }
        self.checks.retain(|_, check| *check != CheckHistory::default());
    }

    /// Forgets the tests that the base has lost since the last round, for example in the review of a pull request below. Call it
    /// before a round is observed. The task began with `first`, and `read` gives the text of a file in a commit.
    pub fn follow_base(&mut self, first: Option<&str>, base: &str, read: impl Fn(&str, &str) -> String) {
        let former = self.base.take().or_else(|| first.map(String::from));
        if let Some(former) = former.filter(|former| former != base) {
            let mut versions = HashMap::new();
            for check in self.checks.values_mut() {
                check.tests.retain(|_, watched| {
                    let Some((file, name)) = &watched.place else { return true };
                    let (old, new) = versions
                        .entry(file.clone())
                        .or_insert_with(|| (read(&former, file), read(base, file)));
                    !old.contains(name.as_str()) || new.contains(name.as_str())
                });
            }
        }
    }

    /// Call it after a round. An empty history stays empty.
    pub fn note_base(&mut self, base: &str) {
        self.base = (!self.checks.is_empty()).then(|| base.into());
    }

    pub fn observe(&mut self, seen: Observation<'_>, sources: &dyn Sources) {
        self.checks.entry(seen.check.into()).or_default().observe(&Presence::new(seen, sources));
        self.checks.retain(|_, check| *check != CheckHistory::default());
    }

    /// Call it after a round with all `current` checks. The project may have replaced a check, which is then never observed again.
    pub fn retire_other_checks(&mut self, current: &[Observation<'_>]) {
        let tests = current.iter().filter_map(|seen| seen.report).flat_map(|report| &report.tests);
        let running = LazyCell::new(|| {
            HashSet::<&str>::from_iter(
                tests.filter(|test| test.status != Status::Skipped).map(|test| test.name.as_str()),
            )
        });
        self.checks.retain(|name, check| {
            if current.iter().all(|seen| seen.check != name) {
                check.new_skipped.clear();
                check.unnamed_skipped = 0;
                check.inherited_skipped.retain(|name| !running.contains(name.as_str()));
                check.dropped.names.retain(|name| !running.contains(name.as_str()));
                check.inherited_dropped.names.retain(|name| !running.contains(name.as_str()));
                check.tests.retain(|name, _| !running.contains(name.as_str()));
            }
            *check != CheckHistory::default()
        });
    }

    /// Whether the model has heard that the test fails. Of more failures than can be remembered, it has heard enough.
    #[must_use]
    pub fn has_told(&self, check: &str, test: &str) -> bool {
        self.checks.get(check).is_some_and(|check| check.told.contains(test) || check.told.len() >= TESTS_MAX)
    }

    pub fn mark_told(&mut self, check: &str, test: &str) {
        if !self.has_told(check, test) {
            self.checks.entry(check.into()).or_default().told.insert(test.into());
        }
    }

    #[must_use]
    pub fn is_requested(&self, check: &str, test: &str) -> bool {
        self.checks.get(check).is_some_and(|check| check.requested.contains(test))
    }

    pub fn mark_requested(&mut self, check: &str, test: &str) {
        let requested = &mut self.checks.entry(check.into()).or_default().requested;
        if requested.len() < TESTS_MAX {
            requested.insert(test.into());
        }
    }

    fn gone(&self, is_failing: bool) -> Vec<&str> {
        let all = self.checks.values().flat_map(|check| &check.tests);
        all.filter(|(_, test)| test.is_gone && test.is_failing == is_failing)
            .map(|(name, _)| name.as_str())
            .collect()
    }

    /// The tests that failed the last time that they ran, and no longer run.
    #[must_use]
    pub fn vanished(&self) -> Vec<&str> {
        self.gone(true)
    }

    /// The tests that passed earlier in the task, that the base lacks, and that no longer run.
    #[must_use]
    pub fn removed(&self) -> Vec<&str> {
        self.gone(false)
    }

    /// The tests of the base that no longer run, apart from those in the two lists above and those that have moved to another check.
    /// Also returns how many more there are whose names are not known.
    #[must_use]
    pub fn dropped(&self) -> (Vec<&str>, u32) {
        let gone = HashSet::<&str>::from_iter(self.vanished().into_iter().chain(self.removed()));
        let mut names = BTreeSet::new();
        let mut unnamed = 0_u32;
        for (label, check) in &self.checks {
            let mut elsewhere = HashSet::new();
            for (_, other) in self.checks.iter().filter(|(other, _)| *other != label) {
                elsewhere.extend(
                    other.tests.iter().filter(|(_, test)| !test.is_gone).map(|(name, _)| title(name)),
                );
            }
            for name in check.dropped.names.union(&check.inherited_dropped.names) {
                if !gone.contains(name.as_str()) && !elsewhere.contains(title(name)) {
                    names.insert(name.as_str());
                }
            }
            // A runner that names only its failures counts a vanished test among the missing ones.
            let is_counted = |(name, test): &(&String, &Watched)| {
                test.is_gone && test.is_failing && !check.dropped.names.contains(*name)
            };
            let vanished = check.tests.iter().filter(is_counted).count().try_into().unwrap_or(u32::MAX);
            unnamed = unnamed.saturating_add(check.all_unnamed_dropped().saturating_sub(vanished));
        }
        let all = || self.checks.values().flat_map(|check| [&check.dropped, &check.inherited_dropped]);
        let named = all().flat_map(|dropped| &dropped.names).map(String::as_str);
        let named = Vec::from_iter(named.chain(gone.iter().copied()));
        for deleted in all().flat_map(|dropped| &dropped.deleted) {
            if !named.iter().any(|name| is_deleted_as(name, deleted)) && names.insert(deleted.as_str()) {
                unnamed = unnamed.saturating_sub(1);
            }
        }
        (names.into_iter().collect(), unnamed)
    }

    #[must_use]
    pub fn flaky(&self) -> Vec<&str> {
        self.checks.values().flat_map(|check| &check.flaky).map(String::as_str).collect()
    }

    /// The tests that the task has added, and that are skipped. Also returns how many more there are whose names are not known.
    #[must_use]
    pub fn new_skipped(&self) -> (Vec<&str>, u32) {
        let names = self.checks.values().flat_map(|check| check.new_skipped.union(&check.inherited_skipped));
        (
            BTreeSet::from_iter(names.map(String::as_str)).into_iter().collect(),
            self.checks.values().map(CheckHistory::all_unnamed_skipped).fold(0, u32::saturating_add),
        )
    }

    /// How many fewer tests run than in a round that had too many to remember by name.
    #[must_use]
    pub fn unnamed_missing(&self) -> u32 {
        let overflows = self.checks.values().filter_map(|check| check.overflow);
        overflows.map(|(most, last)| most.saturating_sub(last)).fold(0, u32::saturating_add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Counts, Policy, Test, judge};

    /// One changed file, with the names of its tests.
    struct File(Vec<String>, TestEdits);

    impl File {
        /// Each test has its own code, except that `renamed` has that of `two`, and `retitled` that of `new`.
        fn source(&self) -> String {
            let declare = |name: &String| {
                let code = title(name).replace("renamed", "two").replace("retitled", "new");
                format!("#[test]\nfn {}() {{\n    check_{code}();\n}}\n", title(name))
            };
            self.0.iter().map(declare).collect()
        }
    }

    impl Sources for File {
        fn find(&self, text: &str) -> Option<String> {
            self.contains("", text).then(|| "tests".into())
        }

        fn contains(&self, _: &str, text: &str) -> bool {
            self.0.iter().any(|name| title(name) == text)
        }

        fn edits(&self) -> &TestEdits {
            &self.1
        }
    }

    /// `name!` fails, and `name?` is skipped.
    fn report(tests: &str, listing: Listing) -> (Report, File) {
        let parse = |word: &str| match word.split_at(word.trim_end_matches(['!', '?']).len()) {
            (name, "!") => Test::new(name, Status::Failed),
            (name, "?") => Test::new(name, Status::Skipped),
            (name, _) => Test::new(name, Status::Passed),
        };
        let mut tests = Vec::from_iter(tests.split_whitespace().map(parse));
        let file = File(tests.iter().map(|test| test.name.clone()).collect(), TestEdits::default());
        let counts = Counts::of(&tests);
        tests.retain(|test| listing == Listing::All || test.status == Status::Failed);
        (Report { counts, tests, listing, ..Report::default() }, file)
    }

    /// Each round is `FILES: TESTS`.
    fn play(base: Option<&str>, rounds: &[&str], listing: Listing) -> TestHistory {
        let old = report(base.unwrap_or_default(), listing).1.source();
        let base = base.map(|tests| report(tests, listing).0);
        let mut history = TestHistory::default();
        for (files, tests) in rounds.iter().filter_map(|round| round.split_once(':')) {
            let (report, mut file) = report(tests, listing);
            let new = file.source();
            file.1.add("a.rs", &old, &new);
            let judgement = judge(&[&report], &Vec::from_iter(&base), &Policy::default());
            let seen = Observation {
                check: "unit",
                files: Some(files),
                has_failed: Some(report.counts.failed > 0),
                report: Some(&report),
                judgement: Some(&judgement),
            };
            history.observe(seen, &file);
        }
        history
    }

    fn summary(history: &TestHistory) -> [String; 3] {
        [history.vanished(), history.removed(), history.flaky()].map(|names| names.join(" "))
    }

    #[test]
    fn a_test_that_the_base_has_lost_is_not_the_tasks_loss() {
        // The tests in the former base and in the new one, and the removed tests afterwards.
        for (former, base, expected) in
            [("old new", "old", ""), ("old new", "old new more", "new"), ("old", "old more", "new")]
        {
            for is_noted in [false, true] {
                let mut history = play(Some("old"), &["1: old new", "2: old"], Listing::All);
                if is_noted {
                    history.note_base(former);
                }
                history
                    .follow_base(Some(if is_noted { "" } else { former }), base, |commit, _| commit.into());
                assert_eq!(history.removed().join(" "), expected, "{former} to {base}");
            }
        }
    }

    #[test]
    fn only_a_test_that_runs_again_is_forgotten() {
        // The rounds, and the vanished, removed and flaky tests afterwards.
        for (rounds, expected) in [
            (&["1: old new!", "2: old new"][..], ["", "", ""]),
            (&["1: old!", "2: old", "3:"], ["", "", ""]),
            (&["1: old new!", "2: old"], ["new", "", ""]),
            (&["1: old new!", "2: old new?"], ["new", "", ""]),
            (&["1: old new!", "2: old other", "3: old other more"], ["new", "", ""]),
            (&["1: old new!", "2: old", "3: old new"], ["", "", ""]),
            (&["1: old a::new!", "2: old b::new"], ["", "", ""]),
            (&["1: old new", "2: old"], ["", "new", ""]),
            (&["1: old new", "2: old new? other"], ["", "new", ""]),
            (&["1: old new", "2: old retitled"], ["", "", ""]),
            (&["1: old new", "2: old other"], ["", "new", ""]),
            (&["1: old new", "2: old", "3: old other"], ["", "new", ""]),
            (&["1: old!", "1: old"], ["", "", "old"]),
            (&["1: old!", "1: old", "2: old", "3: old"], ["", "", "old"]),
        ] {
            assert_eq!(summary(&play(Some("old"), rounds, Listing::All)), expected, "{rounds:?}");
        }
    }

    #[test]
    fn a_test_of_the_base_is_dropped_unless_it_is_renamed_or_has_another_warning() {
        for (listing, rounds, expected) in [
            (Listing::All, &["1: a::one two"][..], (vec![], 0)),
            (Listing::All, &["1: a::one two new"], (vec![], 0)),
            (Listing::All, &["1: a::one renamed"], (vec![], 0)),
            (Listing::All, &["1: a::one new"], (vec!["two"], 0)),
            (Listing::All, &["1: new renamed"], (vec!["a::one"], 0)),
            (Listing::All, &["1: b::one two"], (vec![], 0)),
            (Listing::All, &["1: a::one"], (vec!["two"], 0)),
            (Listing::All, &["1: a::one two? new"], (vec!["two"], 0)),
            (Listing::All, &["1: a::one", "2: a::one two"], (vec![], 0)),
            (Listing::All, &["1: a::one two!", "2: a::one"], (vec![], 0)),
            (Listing::Failures, &["1: a::one"], (vec!["a.rs > two"], 0)),
            (Listing::Failures, &["1: a::one new"], (vec!["a.rs > two"], 0)),
            (Listing::Failures, &["1: a::one new", "2: a::one two new"], (vec![], 0)),
            (Listing::Failures, &["1: a::one two?"], (vec![], 1)),
            (Listing::Failures, &["1: a::one renamed"], (vec![], 0)),
            (Listing::Failures, &["1: a::one two!", "2: a::one"], (vec![], 0)),
        ] {
            assert_eq!(
                play(Some("a::one two"), rounds, listing).dropped(),
                expected,
                "{listing:?} {rounds:?}"
            );
        }
    }

    #[test]
    fn failures_are_followed_without_a_base_or_a_full_listing() {
        for (base, listing) in
            [(None, Listing::All), (Some("old"), Listing::Failures), (None, Listing::Failures)]
        {
            for (rounds, expected) in [
                (["1: old new!", "2: old new"], ["", "", ""]),
                (["1: old new!", "2: old"], ["new", "", ""]),
                (["1: old new!", "1: old new"], ["", "", "new"]),
            ] {
                assert_eq!(
                    summary(&play(base, &rounds, listing)),
                    expected,
                    "{base:?} {listing:?} {rounds:?}"
                );
            }
        }
    }

    #[test]
    fn a_skipped_new_test_is_remembered_by_runs_without_a_base() {
        for (listing, later, expected) in [
            (Listing::All, "old new?", (vec!["new"], 0)),
            (Listing::All, "old new", (vec![], 0)),
            (Listing::All, "old", (vec![], 0)),
            (Listing::Failures, "old new?", (vec![], 1)),
            (Listing::Failures, "old new", (vec![], 0)),
        ] {
            let mut history = play(Some("old"), &["1: old new?"], listing);
            let (report, file) = report(later, listing);
            let judgement = judge(&[&report], &[], &Policy::default());
            let seen = Observation {
                check: "unit",
                files: Some("2"),
                has_failed: Some(false),
                report: Some(&report),
                judgement: Some(&judgement),
            };
            history.observe(seen, &file);
            assert_eq!(history.new_skipped(), expected, "{later}");
        }
    }

    #[test]
    fn a_replaced_check_keeps_only_the_warnings_that_still_hold() {
        for (check, later, vanished, skipped) in [
            ("unit", "old lost", 1, 1),
            ("other", "old lost", 0, 0),
            ("other", "old lost?", 1, 0),
            ("other", "old", 1, 0),
        ] {
            let mut history = play(Some("old"), &["1: old lost!", "2: old new?"], Listing::All);
            let (report, _) = report(later, Listing::All);
            let seen = Observation {
                check,
                files: None,
                has_failed: Some(false),
                report: Some(&report),
                judgement: None,
            };
            history.retire_other_checks(&[seen]);
            assert_eq!(
                (history.vanished().len(), history.new_skipped().0.len()),
                (vanished, skipped),
                "{check}: {later}"
            );
        }
    }

    #[test]
    fn a_failure_of_the_base_is_no_new_flakiness() {
        assert_eq!(summary(&play(Some("old!"), &["1: old!", "1: old"], Listing::All)), ["", "", ""]);
    }

    #[test]
    fn tests_beyond_the_limit_are_counted() {
        let round = |files, count, mark| {
            format!("{files}: {}", String::from_iter((0..count).map(|number| format!("t{number:04}{mark} "))))
        };
        for (remaining, missing) in [(TESTS_MAX + 5, 0), (TESTS_MAX + 2, 3)] {
            let rounds = [round(1, TESTS_MAX + 5, "!"), round(2, remaining, "")];
            assert_eq!(play(Some(""), &[&rounds[0], &rounds[1]], Listing::All).unnamed_missing(), missing);
        }
    }
}
