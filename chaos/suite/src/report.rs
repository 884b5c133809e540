//! Judges a run of tests: which of them run again, whether it is green, and what the person reads at its end.

use std::collections::BTreeMap;
use std::fmt;

use stratavore_needs::NOT_TESTED;

use crate::areas::Areas;
use crate::nextest::Test;
use crate::record::{Outcome, Record};

/// Begins the line of a test that has checked all but a detail. It is only listed.
const TESTED_IN_PART: &str = "tested in part: ";
/// More failures than this are no accident.
const REPEATS_MAX: usize = 3;
const EXCERPT_LINES: usize = 12;
const EXCERPT_COLUMNS: usize = 240;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Strictness {
    /// A test that lacks something is listed, and no test is repeated.
    Local,
    /// A test that lacks something fails the run, and a failed one may run once more.
    Ci,
}

#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) test: Test,
    pub(crate) first: Record,
    pub(crate) again: Option<Record>,
}

impl Entry {
    fn outcome(&self) -> Outcome {
        self.again.as_ref().unwrap_or(&self.first).outcome()
    }
}

#[derive(Debug)]
pub(crate) struct Report<'a> {
    pub(crate) areas: &'a Areas,
    pub(crate) entries: Vec<Entry>,
    /// How many tests were not selected. It is unknown unless all were built.
    pub(crate) left_out: Option<usize>,
    pub(crate) strictness: Strictness,
}

impl Report<'_> {
    fn count(&self, outcome: Outcome) -> usize {
        self.entries.iter().filter(|entry| entry.outcome() == outcome).count()
    }

    pub(crate) fn is_green(&self) -> bool {
        self.count(Outcome::Failed) == 0
            && self.count(Outcome::Passed) > 0
            && (self.strictness == Strictness::Local || self.count(Outcome::NotTested) == 0)
    }

    pub(crate) fn repeatable(&mut self) -> Vec<&mut Entry> {
        if self.strictness == Strictness::Local || self.count(Outcome::Failed) > REPEATS_MAX {
            return Vec::new();
        }
        let failed = self.entries.iter_mut().filter(|entry| entry.outcome() == Outcome::Failed);
        failed.filter(|entry| self.areas.may_repeat(&entry.test) && !entry.first.has_second_panic()).collect()
    }

    /// A line for each test that ended, with tabs between the columns.
    pub(crate) fn times(&self) -> String {
        let rows = self.entries.iter().filter_map(|Entry { test, first, .. }| {
            first.end.map(|end| format!("{:.2}\t{:.2}\t{test}\n", end.processor_seconds, end.wall_seconds))
        });
        std::iter::once("processor\twall\ttest\n".to_owned()).chain(rows).collect()
    }

    /// A line for each reason that kept a test from running in full.
    pub(crate) fn skipped(&self) -> String {
        let mut lines = Vec::new();
        for Entry { test, first, .. } in &self.entries {
            for marker in [NOT_TESTED, TESTED_IN_PART] {
                lines.extend(first.notes(marker).into_iter().map(|why| format!("{test}: {marker}{why}\n")));
            }
        }
        lines.concat()
    }

    fn write_areas(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut areas = BTreeMap::<&str, Vec<f64>>::new();
        for entry in self.entries.iter().filter(|entry| entry.outcome() != Outcome::NotTested) {
            let area = self.areas.area_of(&entry.test).unwrap_or("(none)");
            areas.entry(area).or_default().push(entry.first.end.unwrap_or_default().processor_seconds);
        }
        let all = areas.values().flatten().copied().collect();
        writeln!(f, "\nAREA         TESTS  PROCESSOR")?;
        for (area, seconds) in areas.into_iter().chain([("together", all)]) {
            writeln!(
                f,
                "{area:<12} {:>5}  {:>7.0} s",
                seconds.len(),
                seconds.iter().fold(0.0, |sum, part| sum + part)
            )?;
        }
        if let Some(left_out @ 1..) = self.left_out {
            writeln!(
                f,
                "\n{left_out} more tests were not selected. `make test AREA=NAME` runs a whole area:"
            )?;
            writeln!(f, "  {}", self.areas.names())?;
        }
        Ok(())
    }

    fn write_notes(&self, f: &mut fmt::Formatter<'_>, marker: &str) -> fmt::Result {
        let mut reasons = BTreeMap::<&str, Vec<&Test>>::new();
        for entry in self.entries.iter().filter(|entry| entry.outcome() != Outcome::Failed) {
            for reason in entry.first.notes(marker) {
                reasons.entry(reason).or_default().push(&entry.test);
            }
        }
        for (reason, tests) in reasons {
            writeln!(f, "\n{marker}{reason}")?;
            tests.iter().try_for_each(|test| writeln!(f, "  {test}"))?;
        }
        Ok(())
    }
}

fn write_failure(f: &mut fmt::Formatter<'_>, entry: &Entry) -> fmt::Result {
    let record = &entry.first;
    if entry.outcome() == Outcome::Passed {
        writeln!(f, "\nFLAKY {}\n  It passed alone. Mend the cause of its first failure:", entry.test)?;
    } else {
        writeln!(f, "\nFAILED {}", entry.test)?;
    }
    if record.end.is_none() {
        writeln!(f, "  It was stopped for taking too long, or never began.")?;
    }
    let mut lines: Vec<&str> = record.first_panic().collect();
    if lines.is_empty() {
        lines = record.output.lines().collect();
    }
    // A command's error is at the end of its output.
    if lines.len() > EXCERPT_LINES {
        lines.splice(EXCERPT_LINES / 2..lines.len() - EXCERPT_LINES / 2, ["…"]);
    }
    lines.iter().try_for_each(|line| writeln!(f, "  {line:.EXCERPT_COLUMNS$}"))?;
    writeln!(f, "  whole output: {}", record.log.display())
}

impl fmt::Display for Report<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write_areas(f)?;
        self.write_notes(f, TESTED_IN_PART)?;
        self.write_notes(f, NOT_TESTED)?;
        let skipped = self.count(Outcome::NotTested);
        if skipped > 0 {
            writeln!(
                f,
                "\nThe summary of cargo-nextest above counts these as passed. The total below does not."
            )?;
            if self.strictness == Strictness::Ci {
                writeln!(f, "error: CI skips nothing, and {skipped} of the tests lacked what they need")?;
            } else if skipped == self.entries.len() {
                writeln!(f, "error: none of the selected tests could run")?;
            }
            writeln!(
                f,
                "next: `make test-tools` installs missing programs, or prints the commands that do."
            )?;
            writeln!(f, "      Tests that mount, boot systems or cut networks need `make test` as root.")?;
        }
        // Last of all, because the end of a log is often all that is kept.
        for entry in self.entries.iter().filter(|entry| entry.first.outcome() == Outcome::Failed) {
            write_failure(f, entry)?;
        }
        writeln!(
            f,
            "\n{} passed, {} failed, {skipped} skipped",
            self.count(Outcome::Passed),
            self.count(Outcome::Failed)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::End;

    const FAILURE: &str = "thread 't' panicked at a.rs:1:1:\nwaited in vain\n";

    fn areas() -> Areas {
        Areas::parse("a: {gate: [x/], may_repeat: [x/looks]}").unwrap()
    }

    fn record(succeeded: Option<bool>, output: &str) -> Record {
        let end = succeeded.map(|succeeded| End { succeeded, wall_seconds: 9.0, processor_seconds: 2.0 });
        Record { log: "first.log".into(), output: output.into(), end }
    }

    fn entry(name: &str, first: Record) -> Entry {
        Entry { test: Test { binary: "stratavore-x".into(), name: name.into() }, first, again: None }
    }

    #[test]
    fn a_missing_need_passes_only_outside_ci_and_hides_no_failure() {
        let areas = areas();
        for (succeeded, output, green, said) in [
            (Some(true), "", [true, true], "a                2        4 s"),
            (Some(true), "not tested: why", [true, false], "a                1        2 s"),
            (Some(true), "tested in part: why", [true, true], "tested in part: why\n  x/t"),
            (Some(true), "test t ... not tested: why", [true, false], "not tested: why\n  x/t"),
            (Some(false), "panicked at a.rs:\nnot tested: why", [true, false], "make test-tools"),
            (Some(false), "not tested: why\npanicked at a.rs:\nlost", [false, false], "FAILED x/t"),
            (Some(false), "panicked at a:\nlost\npanicked at b:\nnot tested: why", [false, false], "lost"),
            (Some(false), "the test was killed by signal 9", [false, false], "signal 9"),
            (None, "not tested: why", [false, false], "taking too long"),
        ] {
            for (strictness, green) in [Strictness::Local, Strictness::Ci].into_iter().zip(green) {
                let entries = vec![entry("t", record(succeeded, output)), entry("u", record(Some(true), ""))];
                let report = Report { areas: &areas, entries, left_out: None, strictness };
                assert_eq!(report.is_green(), green, "{report}");
                assert!(report.to_string().contains(said), "{report}");
            }
        }
    }

    #[test]
    fn a_run_that_tested_nothing_fails() {
        let entries = vec![entry("t", record(Some(true), "not tested: why"))];
        let report = Report { areas: &areas(), entries, left_out: None, strictness: Strictness::Local };
        assert_eq!(report.skipped(), "x/t: not tested: why\n");
        assert!(!report.is_green());
        let text = report.to_string();
        assert!(text.contains("none of the selected") && text.contains("0        0 s"), "{text}");
    }

    #[test]
    fn only_a_few_listed_tests_are_repeated_and_only_in_ci() {
        let areas = areas();
        for (strictness, name, panics, failures, repeated) in [
            (Strictness::Ci, "looks", 1, REPEATS_MAX, REPEATS_MAX),
            (Strictness::Ci, "looks", 1, REPEATS_MAX + 1, 0),
            (Strictness::Ci, "looks", 2, 1, 0),
            (Strictness::Ci, "loses_nothing", 1, 1, 0),
            (Strictness::Local, "looks", 1, 1, 0),
        ] {
            let entries = (0..failures).map(|_| entry(name, record(Some(false), &FAILURE.repeat(panics))));
            let mut report = Report { areas: &areas, entries: entries.collect(), left_out: None, strictness };
            assert_eq!(report.repeatable().len(), repeated, "{report}");
        }
    }

    #[test]
    fn a_test_that_passes_alone_is_listed_with_its_first_failure() {
        let areas = areas();
        for (passes, heading) in [(true, "FLAKY x/looks"), (false, "FAILED x/looks")] {
            let entries = vec![entry("looks", record(Some(false), FAILURE))];
            let mut report = Report { areas: &areas, entries, left_out: None, strictness: Strictness::Ci };
            report.repeatable()[0].again = Some(record(Some(passes), ""));
            assert_eq!(report.is_green(), passes);
            let text = report.to_string();
            assert!(
                [heading, "waited in vain", "first.log"].iter().all(|part| text.contains(part)),
                "{text}"
            );
        }
    }
}
