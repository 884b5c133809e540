//! TAP, as `node --test` and tape write it.

use super::{Collector, Run, Runner, Suites, following, node};
use crate::{Counts, Doubt, Status, Test, text};

#[derive(Default)]
struct Stream<'a> {
    suites: Suites,
    /// tape prints a test's title as a comment before its assertions.
    comment: Option<&'a str>,
    seen: Counts,
    top_level: u32,
    planned: Option<u32>,
    previous_depth: usize,
}

pub(super) fn parse(lines: &[&str]) -> Option<Run> {
    let mut tests = Collector::default();
    for chunk in lines.split(|line| line.starts_with("TAP version 1")).skip(1) {
        tests.start();
        Stream::default().read(chunk, &mut tests);
    }
    tests.finish(Runner::Node)
}

impl<'a> Stream<'a> {
    fn read(mut self, lines: &[&'a str], tests: &mut Collector) {
        let mut totals = None;
        let mut index = 0;
        while let Some(&line) = lines.get(index) {
            let margin = text::indent(line);
            let content = &line[margin..];
            if let Some(title) = content.strip_prefix("# Subtest: ") {
                self.suites.enter(margin / 4, &unescape(title));
            } else if let Some((status, title)) = point(content) {
                let details = details(lines, index, margin + 2);
                index += details.len();
                self.add(margin, status, title, details, tests);
            } else if let Some(planned) = line.strip_prefix("1..") {
                self.planned = text::before(planned, " ").parse().ok();
            } else if content.starts_with("Bail out!") {
                tests.doubt(Doubt::StoppedEarly);
            } else if let Some(comment) = line.strip_prefix("# ") {
                self.comment = Some(comment);
                if node::is_late_error(comment) {
                    tests.doubt(Doubt::Crashed);
                }
                if self.planned.is_some() {
                    totals = node::totals(&lines[index..], "# ").or(totals);
                }
            }
            index += 1;
        }
        match totals {
            Some((counts, _)) => tests.summary_against(counts, self.seen),
            None if self.planned == Some(self.top_level) && self.suites.0.is_empty() => {
                tests.summary(self.seen)
            }
            None => {}
        }
    }

    fn add(&mut self, margin: usize, status: Status, title: &str, details: &[&str], tests: &mut Collector) {
        let field = |key: &str| {
            let value =
                details.iter().find_map(|line| line.get(margin + 2..)?.strip_prefix(key)?.strip_prefix(": "));
            value.map(|value| value.trim_matches(['\'', '"']))
        };
        let depth = margin / 4;
        let is_parent = std::mem::replace(&mut self.previous_depth, depth) > depth;
        let is_suite = field("type") == Some("suite");
        self.top_level += u32::from(depth == 0);
        self.seen.add(status, u32::from(!is_suite));
        let fails_itself = status == Status::Failed && field("failureType") != Some("subtestsFailed");
        let file = field("location").and_then(node::file);
        if fails_itself {
            if field("exitCode").is_some() || file == Some(title) {
                tests.doubt(Doubt::LoadError);
            } else if is_suite || field("failureType") == Some("cancelledByParent") {
                tests.doubt(Doubt::HookFailed);
            }
        } else if is_suite || is_parent {
            return;
        }
        let name = if self.suites.0.is_empty() {
            text::nested(self.comment.map(|comment| text::cut(comment, text::NAME_MAX)), title)
        } else {
            self.suites.name(depth, &unescape(title))
        };
        let noise = ["---", "duration_ms:", "type:", "location:", "failureType:"];
        let message = details.iter().copied().filter(|line| {
            !text::starts_with_any(line.trim_start(), &noise) && !node::is_internal_frame(line)
        });
        tests.push(Test::new(&name, status).with_file(file).with_message(message));
    }
}

/// The YAML block after a result.
fn details<'a, 'b>(lines: &'a [&'b str], index: usize, margin: usize) -> &'a [&'b str] {
    if lines.get(index + 1).and_then(|line| line.get(margin..)) != Some("---") {
        return &[];
    }
    let is_end =
        |line: &str| line.get(margin..) == Some("...") || !line.is_empty() && text::indent(line) < margin;
    &lines[index + 1..][..following(lines, index, is_end).count()]
}

fn point(line: &str) -> Option<(Status, &str)> {
    let (status, rest) = match line.strip_prefix("not ok ") {
        Some(rest) => (Status::Failed, rest),
        None => (Status::Passed, line.strip_prefix("ok ")?),
    };
    let (number, title) = rest.split_once(' ').unwrap_or((rest, "unnamed"));
    number.parse::<u32>().ok()?;
    let title = title.strip_prefix("- ").unwrap_or(title);
    match title.split_once(" # ") {
        Some((title, directive)) if text::starts_with_any(directive, &["SKIP", "TODO"]) => {
            Some((Status::Skipped, title))
        }
        _ => Some((status, title)),
    }
}

fn unescape(title: &str) -> String {
    title.replace("\\#", "#").replace("\\\\", "\\")
}
