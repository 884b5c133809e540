//! pytest: failures come from the short summary, and other tests from the lines of `-v`.

use std::collections::{HashMap, VecDeque};

use super::{Collector, Run, Runner, following};
use crate::{Counts, Doubt, Status, Test, text};

const SUMMARY: &str = "short test summary info";

/// The lines at which tracebacks begin, by their heading.
type Tracebacks<'a> = HashMap<&'a str, VecDeque<usize>>;

pub(super) fn parse(lines: &[&str]) -> Option<Run> {
    let mut tests = Collector::default();
    let mut tracebacks = Tracebacks::new();
    let mut section = None;
    let mut progress = Progress::default();
    for (index, &line) in lines.iter().enumerate() {
        if let Some(counts) = totals(line) {
            tests.summary(counts);
            tracebacks = Tracebacks::new();
            section = None;
            progress = Progress::default();
        } else if let Some((marks, percent)) =
            progress_line(line).filter(|_| section.is_none_or(|title| title == SUMMARY))
        {
            if progress.is_complete {
                std::mem::take(&mut progress).summarize(&mut tests);
                section = None;
            }
            progress.add(marks, percent);
        } else if section == Some(SUMMARY) && is_crash(lines, index) {
            progress.has_crashed = true;
        } else if let Some(title) = heading(line, '=') {
            if title == "test session starts" {
                tests.start();
            }
            section = Some(title);
        } else if let Some(title) = heading(line, '!') {
            if text::contains_any(title, &["stopping after", "Interrupt", "Exit", "timeout"])
                || section == Some(SUMMARY)
            {
                tests.doubt(if title.contains("during collection") {
                    Doubt::LoadError
                } else {
                    Doubt::StoppedEarly
                });
            }
        } else if line.starts_with("ImportError while loading conftest") {
            tests.start();
            tests.doubt(Doubt::LoadError);
        } else if line.starts_with("INTERNALERROR>") || line.starts_with("[gw") && line.contains("node down")
        {
            tests.doubt(Doubt::Crashed);
        } else if section == Some(SUMMARY) {
            if let Some(test) = failure(line, lines, &mut tracebacks) {
                if !test.name.contains("::") {
                    tests.doubt(Doubt::LoadError);
                }
                tests.push(test);
            }
        } else if section == Some("test session starts") {
            verbose(line).into_iter().for_each(|test| tests.push(test));
        } else if let Some(title) = heading(line, '_') {
            if title.starts_with("ERROR collecting ") {
                tests.doubt(Doubt::LoadError);
            }
            let title =
                title.trim_start_matches("ERROR at setup of ").trim_start_matches("ERROR at teardown of ");
            if tracebacks.len() < 10_000 {
                tracebacks.entry(title).or_default().push_back(index);
            }
        } else if section.is_none()
            && (!tests.summaries.is_empty() || progress.is_complete)
            && is_crash(lines, index)
        {
            tests.doubt(Doubt::Crashed);
        }
    }
    progress.summarize(&mut tests);
    tests.finish(Runner::Pytest)
}

/// The marks that pytest prints for each test. With `-qq` there are no other totals.
#[derive(Default)]
struct Progress {
    counts: Counts,
    is_complete: bool,
    has_crashed: bool,
}

impl Progress {
    fn add(&mut self, marks: &str, percent: &str) {
        for mark in marks.chars() {
            match mark {
                '.' | 'X' => self.counts.add(Status::Passed, 1),
                'F' | 'E' | 'u' => self.counts.add(Status::Failed, 1),
                's' | 'x' => self.counts.add(Status::Skipped, 1),
                _ => {}
            }
        }
        self.is_complete = percent == "100";
    }

    fn summarize(self, tests: &mut Collector) {
        if self.counts.total() == 0 || tests.is_open {
            return;
        }
        if self.has_crashed {
            tests.doubt(Doubt::Crashed);
        } else if !self.is_complete {
            tests.doubt(Doubt::Unfinished);
        }
        tests.summary(self.counts);
    }
}

/// Splits `..F.   [ 40%]` into its marks and its number.
fn progress_line(line: &str) -> Option<(&str, &str)> {
    let (marks, percent) = line.strip_suffix("%]")?.split_once(" [")?;
    marks.trim_end().chars().all(|mark| ".FEsxXRuy,-".contains(mark)).then_some((marks, percent.trim()))
}

fn is_crash(lines: &[&str], index: usize) -> bool {
    lines[index].ends_with("Traceback (most recent call last):")
        && lines.get(index + 1).is_some_and(|frame| text::contains_any(frame, &["pytest", "runpy"]))
}

/// A line to append to output that has neither totals nor marks. There is none if pytest has crashed.
pub(crate) fn totals_line(output: &str, counts: Counts) -> Option<String> {
    let lines: Vec<_> = output.lines().collect();
    let Counts { passed, failed, skipped } = counts;
    (0..lines.len())
        .all(|index| !is_crash(&lines, index))
        .then(|| format!("{failed} failed, {passed} passed, {skipped} skipped in 0s"))
}

fn heading(line: &str, rule: char) -> Option<&str> {
    let title = line.strip_prefix(rule)?.trim_matches(rule).strip_prefix(' ')?.strip_suffix(' ')?;
    (!title.starts_with("_ ")).then_some(title)
}

fn totals(line: &str) -> Option<Counts> {
    let line = heading(line, '=').unwrap_or(line);
    if !line.starts_with(|c: char| c.is_ascii_digit() || c == 'n') {
        return None;
    }
    let (parts, _) =
        line.rsplit_once(" in ").filter(|(_, time)| text::is_duration(text::before(time, " (")))?;
    let mut counts = Counts::default();
    if parts == "no tests ran" {
        return Some(counts);
    }
    for part in parts.split(", ") {
        match text::count(part)? {
            (number, "passed" | "xpassed") => counts.add(Status::Passed, number),
            (number, "failed" | "error" | "errors" | "subtests failed") => counts.add(Status::Failed, number),
            (number, "skipped" | "xfailed") => counts.add(Status::Skipped, number),
            (_, "deselected" | "warning" | "warnings") => {}
            _ if counts.total() > 0 => {}
            _ => return None,
        }
    }
    Some(counts)
}

/// Splits `ID - message`. Parameters in the ID can contain that separator too.
fn split_message(line: &str) -> (&str, Option<&str>) {
    let start = line.find("::").filter(|&at| !line[..at].contains(".py - ")).unwrap_or(0);
    let mut depth = 0;
    for (at, c) in line[start..].char_indices().map(|(at, c)| (start + at, c)) {
        match c {
            '[' => depth += 1,
            ']' => depth -= 1,
            ' ' if depth <= 0 && line[at..].starts_with(" - ") => {
                return (&line[..at], Some(&line[at + 3..]));
            }
            _ => {}
        }
    }
    line.find("] - ").filter(|_| depth > 0).map_or((line, None), |at| (&line[..=at], Some(&line[at + 4..])))
}

fn failure(line: &str, lines: &[&str], tracebacks: &mut Tracebacks<'_>) -> Option<Test> {
    let (subtest, rest) = match line.strip_prefix("SUBFAILED") {
        Some(rest) => rest.split_at(rest[..rest.find(".py::")?].rfind(' ')?),
        None => ("", line.strip_prefix("FAILED ").or_else(|| line.strip_prefix("ERROR "))?),
    };
    let (id, reason) = split_message(rest.trim_start());
    let test = Test::new(&format!("{id} {subtest}"), Status::Failed).with_file(Some(text::before(id, "::")));
    let title = test
        .name
        .split_once("::")
        .map_or_else(|| format!("ERROR collecting {id}"), |(_, title)| title.replace("::", "."));
    let start = tracebacks.get(title.as_str()).and_then(|starts| starts.front().copied());
    let Some(start) = start else { return Some(test.with_message(reason)) };
    let key = *tracebacks.get_key_value(title.as_str())?.0;
    tracebacks.get_mut(key)?.pop_front();
    let body: Vec<_> =
        following(lines, start, |line| heading(line, '_').or_else(|| heading(line, '=')).is_some()).collect();
    // The error is at the end of a traceback, which can be much longer than a message.
    let error = body.iter().position(|line| line.starts_with("E ")).unwrap_or(0);
    Some(test.with_message(body[error.saturating_sub(15)..].iter().copied()))
}

fn verbose(line: &str) -> Option<Test> {
    let words = [
        (" PASSED", Status::Passed),
        (" XPASS", Status::Passed),
        (" SKIPPED", Status::Skipped),
        (" XFAIL", Status::Skipped),
    ];
    words.into_iter().find_map(|(word, status)| {
        let (left, right) = line.rsplit_once(word)?;
        let id = if line.starts_with("[gw") { right.trim() } else { text::before(left, " <- ") };
        Some(Test::new(id, status).with_file(Some(id.split_once("::")?.0)))
    })
}
