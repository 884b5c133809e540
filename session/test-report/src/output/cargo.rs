//! `cargo test` with Rust's own harness, which prints one summary for each test binary.

use std::collections::{HashMap, HashSet};

use super::{Collector, Run, Runner, following};
use crate::{Counts, Doubt, Status, Test, text};

/// A test binary.
#[derive(Default)]
struct Target<'a> {
    name: Option<String>,
    /// Relative to its package, and preceded by `owner`.
    file: Option<String>,
    /// The crate whose unit tests ran last. Cargo runs them before the other tests of the same package.
    owner: Option<&'a str>,
    /// The line at which the output of each failed test begins.
    outputs: HashMap<&'a str, usize>,
}

impl<'a> Target<'a> {
    /// Parses `Running unittests src/lib.rs (target/debug/deps/name-hash)`.
    fn next(&self, line: &'a str) -> Option<Self> {
        let (source, binary) = line.strip_prefix("     Running ")?.strip_suffix(')')?.split_once(" (")?;
        let Some(root) = source.strip_prefix("unittests ") else {
            let file = self.owner.map_or_else(|| source.to_owned(), |owner| format!("{owner} {source}"));
            return Some(Self {
                name: Some(text::name(source)),
                file: Some(file),
                owner: self.owner,
                ..Self::default()
            });
        };
        let owner = text::base_name(binary).rsplit_once('-')?.0;
        let is_same_package = root.starts_with("src/bin/") && self.owner.is_some();
        Some(Self {
            name: Some(text::name(&format!("{owner} ({root})"))),
            owner: if is_same_package { self.owner } else { Some(text::cut(owner, 100)) },
            ..Self::default()
        })
    }

    fn test(&self, title: &str, status: Status) -> Test {
        match title.split_once("(line ") {
            Some((item, _)) => Test::new(item.trim_end_matches([' ', '-']), status)
                .with_file(Some(text::before(item, " - "))),
            None => {
                Test::new(&text::nested(self.name.as_deref(), text::before(title, " - should panic")), status)
                    .with_file(self.file.as_deref())
            }
        }
    }
}

pub(super) fn parse(lines: &[&str]) -> Option<Run> {
    let mut tests = Collector::default();
    let mut target = Target::default();
    let mut failures = None;
    // Cargo ends each failed binary with an error, and `--no-fail-fast` ends with a list of them.
    let mut awaits_error = false;
    let mut awaits_list = false;
    for (index, &line) in lines.iter().enumerate() {
        if let Some(next) = target.next(line) {
            target = next;
            awaits_error = false;
        } else if matches!(line.strip_prefix("running ").and_then(text::count), Some((_, "test" | "tests"))) {
            tests.start();
        } else if let Some(counts) = totals(line) {
            if !tests.is_open {
                tests.doubt(Doubt::ExtraSummary);
            }
            for title in
                following(lines, failures.take().unwrap_or(lines.len()), |line| !line.starts_with("    "))
                    .map(str::trim)
            {
                let start = target.outputs.remove(title).unwrap_or(lines.len());
                let body = following(lines, start, |line| line.starts_with("---- ") || line == "failures:");
                tests.push(target.test(title, Status::Failed).with_message(body));
            }
            tests.summary(counts);
            awaits_error |= counts.failed > 0;
            awaits_list |= counts.failed > 0;
        } else if text::starts_with_any(line, &["error: test failed", "error: doctest failed"]) {
            if !std::mem::take(&mut awaits_error) {
                tests.doubt(Doubt::Crashed);
            }
        } else if line.starts_with("  process didn't exit successfully")
            && !line.ends_with("(exit status: 101)")
        {
            tests.doubt(Doubt::Crashed);
        } else if line.starts_with("error: could not compile ") && !tests.is_open {
            tests.doubt(Doubt::LoadError);
        } else if !tests.is_open {
            awaits_list &= !matches!(
                line.strip_prefix("error: ").and_then(text::count),
                Some((_, "target failed:" | "targets failed:"))
            );
        } else if line == "failures:" {
            failures = Some(index);
        } else if let Some(title) =
            line.strip_prefix("---- ").and_then(|rest| rest.strip_suffix(" stdout ----"))
        {
            target.outputs.insert(title, index);
        } else if failures.is_none()
            && let Some((title, result)) =
                line.strip_prefix("test ").and_then(|rest| rest.split_once(" ... "))
        {
            match text::before(result, ",") {
                "ok" => tests.push(target.test(title, Status::Passed)),
                "ignored" => tests.push(target.test(title, Status::Skipped)),
                _ => {}
            }
        }
    }
    let mut run = tests.finish(Runner::Cargo)?;
    add_crates_to_shared_names(&mut run.report.tests);
    // The audit may withdraw this doubt, so it must not hide another one.
    if awaits_list && run.report.doubt.is_none() {
        run.report.add_doubt(Doubt::StoppedEarly);
    }
    run.summaries = vec![run.report.counts.failed];
    Some(run)
}

/// The integration tests of two packages can have the same file and function. Their names then get the crate, like those of unit tests.
fn add_crates_to_shared_names(tests: &mut [Test]) {
    let mut files = HashMap::<String, HashSet<String>>::new();
    for test in tests.iter() {
        files.entry(test.name.clone()).or_default().extend(test.file.clone());
    }
    for test in tests.iter_mut().filter(|test| files[&test.name].len() > 1) {
        if let Some((owner, source)) = test.file.as_ref().and_then(|file| file.split_once(' '))
            && let Some(rest) = test.name.strip_prefix(source)
        {
            test.name = text::name(&format!("{owner} ({source}){rest}"));
        }
    }
}

fn totals(line: &str) -> Option<Counts> {
    let mut parts = line.strip_prefix("test result: ")?.split_once(". ")?.1.split("; ");
    let mut next = |label| text::count(parts.next()?).filter(|count| count.1 == label).map(|count| count.0);
    Some(Counts { passed: next("passed")?, failed: next("failed")?, skipped: next("ignored")? })
}
