//! Separates the output of npm, pnpm and Turborepo by package, and reads how each package's script ended.
//!
//! Turborepo begins each line with `name:script: `. pnpm uses `directory script: `, unless it runs one script at a time.
//! It then prints a header before each script, as npm always does.

use std::borrow::Cow;
use std::collections::HashMap;
use std::path::Path;

use super::{Run, parse};
use crate::plan::{Kind, Step, Task, TaskRunner};
use crate::text;

const LABEL_MAX: usize = 512;
const SECTIONS_MAX: usize = 2000;
/// What a shell prints when a signal has ended a program.
const SIGNAL_NOTICES: [&str; 7] = [
    "Aborted",
    "Bus error",
    "Illegal instruction",
    "Killed",
    "Segmentation fault",
    "Terminated",
    "Trace/breakpoint trap",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    NotStarted,
    Unfinished,
    Passed,
    /// Its output comes from a cache.
    Replayed,
    /// With the script's exit code, which is taken to be 1 if none is printed.
    Failed(i32),
}

/// The output of one task.
pub(crate) struct Section<'a> {
    /// `None` for a task that the command does not name, such as one that Turborepo runs as a dependency.
    pub task: Option<&'a Task>,
    pub outcome: Outcome,
    pub text: String,
    pub runs: Vec<Run>,
}

/// The output of one step of [`Kind::Workspace`].
pub(crate) struct Workspace<'a> {
    pub step: &'a Step,
    pub sections: Vec<Section<'a>>,
    /// According to the task runner's own summary.
    pub failed_tasks: u32,
    /// Whether pnpm says that it stopped at the first failure.
    pub has_bailed: bool,
    /// Whether a signal has ended one of the tasks.
    pub has_crashed: bool,
    /// Whether some output may have been given to the wrong task.
    pub is_ambiguous: bool,
}

/// Returns the lines that belong to no task, and a [`Workspace`] for each such step.
pub(crate) fn separate<'a>(output: &'a str, steps: &'a [Step]) -> (Cow<'a, str>, Vec<Workspace<'a>>) {
    let mut readers: Vec<_> = steps.iter().filter_map(Reader::of).collect();
    if readers.is_empty() {
        return (output.into(), Vec::new());
    }
    let mut rest = String::new();
    // The steps run one after another, so only the one that has started last, or a later one, can print.
    let mut active = 0;
    let mut lines = output.lines().peekable();
    while let Some(line) = lines.next() {
        let next = lines.peek().copied().unwrap_or_default();
        match (active..readers.len()).find(|&index| readers[index].take_labelled(line, next)) {
            Some(index) => active = index,
            None if readers[active].take_unlabelled(line) => {}
            None => rest.extend([line, "\n"]),
        }
    }
    (rest.into(), readers.into_iter().map(Reader::finish).collect())
}

impl<'a> Section<'a> {
    fn new(task: Option<&'a Task>) -> Self {
        Self { task, outcome: Outcome::NotStarted, text: String::new(), runs: Vec::new() }
    }

    pub(crate) fn expects_tests(&self) -> bool {
        self.task.is_some_and(|task| task.steps().iter().any(|step| matches!(step.kind, Kind::Test(_))))
    }

    /// pnpm 12 prints no exit code, so this is the only trace of a crash that the script's shell has survived.
    fn ends_with_signal(&self) -> bool {
        let last = self.text.lines().rfind(|line| !line.is_empty() && !line.starts_with("[ELIFECYCLE] "));
        let last = last.unwrap_or_default();
        // Bash says `sh: line 1: 42 Killed  mocha`.
        let notice = match last.split_once(": line ").and_then(|(_, rest)| rest.split_once(": ")) {
            Some((_, rest)) => rest.trim_start_matches(|c: char| c.is_ascii_digit() || c == ' '),
            None => last,
        };
        SIGNAL_NOTICES.contains(&text::before(text::before(notice, "  "), " (core dumped)"))
    }

    pub(crate) fn has_replayed_tests(&self) -> bool {
        self.outcome == Outcome::Replayed && (!self.runs.is_empty() || self.expects_tests())
    }
}

struct Reader<'a> {
    runner: TaskRunner,
    workspace: Workspace<'a>,
    /// The first sections belong to these, in the same order.
    tasks: Vec<&'a Task>,
    /// The section of each label.
    labels: HashMap<String, usize>,
    /// The section that unlabelled lines belong to.
    current: Option<usize>,
    /// The section whose failure is being described.
    failing: Option<usize>,
    /// The exit code that npm prints before it names the package.
    code: i32,
    /// Whether Turborepo has printed its summary, so that later labels come from another step.
    is_finished: bool,
}

impl<'a> Reader<'a> {
    fn of(step: &'a Step) -> Option<Self> {
        let Kind::Workspace(runner) = step.kind else { return None };
        let tasks: Vec<_> = step.tasks().collect();
        let sections = tasks.iter().map(|&task| Section::new(Some(task))).collect();
        let workspace = Workspace {
            step,
            sections,
            failed_tasks: 0,
            has_bailed: false,
            has_crashed: false,
            is_ambiguous: false,
        };
        Some(Self {
            runner,
            workspace,
            tasks,
            labels: HashMap::new(),
            current: None,
            failing: None,
            code: 1,
            is_finished: false,
        })
    }

    /// Takes a line that names one of this step's tasks.
    fn take_labelled(&mut self, line: &str, next: &str) -> bool {
        let taken = match self.runner {
            _ if self.is_finished => None,
            TaskRunner::Turbo => self.turbo_line(line),
            TaskRunner::Pnpm => self.pnpm_line(line).or_else(|| self.header(line, next)),
            TaskRunner::Npm => self.header(line, next),
        };
        taken.is_some()
    }

    /// Takes a line of the script that is running, and notes what the task runner says itself.
    fn take_unlabelled(&mut self, line: &str) -> bool {
        match self.runner {
            TaskRunner::Turbo => self.turbo_message(line),
            TaskRunner::Pnpm => self.pnpm_message(line),
            TaskRunner::Npm => self.npm_message(line),
        };
        self.current.inspect(|&index| self.workspace.sections[index].text.extend([line, "\n"])).is_some()
    }

    fn add_section(&mut self) -> Option<usize> {
        let sections = &mut self.workspace.sections;
        self.workspace.is_ambiguous |= sections.len() >= SECTIONS_MAX;
        (sections.len() < SECTIONS_MAX).then(|| {
            sections.push(Section::new(None));
            sections.len() - 1
        })
    }

    fn set_outcome(&mut self, index: usize, outcome: Outcome) {
        self.workspace.sections[index].outcome = outcome;
    }

    fn has_started(&self, index: usize) -> bool {
        self.workspace.sections[index].outcome != Outcome::NotStarted
    }

    fn task_in(&self, dir: &str) -> Option<usize> {
        let real = Path::new(dir).canonicalize().ok()?;
        self.tasks.iter().position(|task| task.dir.canonicalize().is_ok_and(|dir| dir == real))
    }

    fn turbo_line(&mut self, line: &str) -> Option<()> {
        let (label, rest) = split_label(line)?;
        if let Some(&index) = self.labels.get(label) {
            self.workspace.sections[index].text.extend([rest, "\n"]);
            return Some(());
        }
        let state = rest
            .strip_prefix("cache ")
            .filter(|state| text::starts_with_any(state, &["miss", "bypass", "hit"]))?;
        let is_named = |task: &&Task| {
            let package = label.strip_suffix(&task.script).and_then(|start| start.strip_suffix(':'));
            package.is_some_and(|name| {
                Some(name) == task.package.as_deref()
                    || name == "//" && task.dir == self.workspace.step.scope.dir
            })
        };
        let index = self.tasks.iter().position(is_named).or_else(|| self.add_section())?;
        self.labels.insert(label.to_owned(), index);
        self.set_outcome(
            index,
            if state.starts_with("hit") { Outcome::Replayed } else { Outcome::Unfinished },
        );
        Some(())
    }

    fn turbo_message(&mut self, line: &str) -> Option<()> {
        if let Some(totals) = line.trim_start().strip_prefix("Tasks:") {
            let (successful, total) = totals.split_once(',')?;
            self.workspace.failed_tasks = text::count(total)?.0.checked_sub(text::count(successful)?.0)?;
            for section in
                self.workspace.sections.iter_mut().filter(|section| section.outcome == Outcome::Unfinished)
            {
                section.outcome = Outcome::Passed;
            }
            self.is_finished = true;
            return Some(());
        }
        // `app#test:  ERROR  command (/dir) pnpm run test exited (1)`
        let (label, message) = split_label(line)?;
        let code = message.strip_suffix(')')?.rsplit_once(" exited (")?.1.parse().ok()?;
        let index = *self.labels.get(&label.replacen('#', ":", 1))?;
        self.set_outcome(index, Outcome::Failed(code));
        Some(())
    }

    fn pnpm_line(&mut self, line: &str) -> Option<()> {
        if let Some((label, rest)) = split_label(line)
            && let Some(&index) = self.labels.get(label)
        {
            // A test can print these words too, but then it is not the last line.
            match rest {
                "Done" => self.set_outcome(index, Outcome::Passed),
                "Failed" => self.set_outcome(index, Outcome::Failed(1)),
                _ => {
                    self.set_outcome(index, Outcome::Unfinished);
                    self.workspace.sections[index].text.extend([rest, "\n"]);
                }
            }
            return Some(());
        }
        // `packages/app test$ vitest` comes first. A long directory is cut at its start.
        let (label, _) = text::cut(line, LABEL_MAX).split_once("$ ").filter(|_| self.current.is_none())?;
        let (dir, stage) = label.rsplit_once(' ')?;
        let has_stage = |task: &Task| task.stages.iter().any(|(name, _)| name == stage);
        let is_here = |task: &Task| match dir.strip_prefix("...") {
            Some(end) => task.dir.to_string_lossy().ends_with(end),
            None => task.dir == crate::files::join(&self.workspace.step.scope.dir, dir),
        };
        let found: Vec<_> = (0..self.tasks.len())
            .filter(|&index| has_stage(self.tasks[index]) && is_here(self.tasks[index]))
            .collect();
        let index = *found.first()?;
        self.workspace.is_ambiguous |=
            found.len() > 1 || self.labels.insert(label.to_owned(), index).is_some();
        self.set_outcome(index, Outcome::Unfinished);
        Some(())
    }

    fn pnpm_message(&mut self, line: &str) -> Option<()> {
        let line = line.trim_matches([' ', '\u{2009}']);
        if line.contains("ERR_PNPM_RECURSIVE_") {
            self.workspace.has_bailed |= line.contains("FIRST_FAIL");
            self.workspace.failed_tasks = 1;
            self.current = None;
        } else if let Some(rest) = line
            .strip_prefix("Summary: ")
            .or_else(|| line.strip_prefix("× \"pnpm recursive run\" failed in "))
        {
            self.workspace.failed_tasks = text::count(rest).filter(|_| self.current.is_none())?.0;
        } else if let Some(dir) =
            line.strip_suffix(':').filter(|dir| dir.starts_with('/') && !dir.contains(':'))
        {
            self.failing = self.task_in(dir);
        } else if let Some(code) = line.strip_prefix("Exit status ").filter(|_| self.current.is_none()) {
            let index = self.failing.take()?;
            self.set_outcome(index, Outcome::Failed(code.parse().ok()?));
        } else if line.starts_with("[ELIFECYCLE] ") {
            // With labels, pnpm 12 does not say which script has died.
            self.workspace.has_crashed |= line.contains(" with signal ");
            self.set_outcome(self.current?, Outcome::Failed(1));
        }
        Some(())
    }

    fn npm_message(&mut self, line: &str) -> Option<()> {
        let message = line.strip_prefix("npm error ").or_else(|| line.strip_prefix("npm ERR! "))?;
        if let Some(code) = message.strip_prefix("code ") {
            self.code = code.parse().unwrap_or(0);
        } else if message.starts_with("signal ") {
            self.set_outcome(self.current?, Outcome::Failed(0));
        } else if let Some(dir) = message.strip_prefix("location ") {
            // A script that calls npm again gives the same message twice.
            let index = self.task_in(dir).filter(|&index| Some(index) == self.current);
            self.workspace.is_ambiguous |= index.is_none();
            self.workspace.failed_tasks +=
                u32::from(self.workspace.sections[index?].outcome == Outcome::Passed);
            self.set_outcome(index?, Outcome::Failed(self.code));
        }
        Some(())
    }

    /// Recognises the start of a task: `> name@1.0 test`, `> test` for a package without a version, or pnpm 12's `$ vitest`.
    fn header(&mut self, line: &str, next: &str) -> Option<()> {
        let (mark, title) =
            line.split_once(' ').filter(|(mark, _)| self.labels.is_empty() && text::is_in(mark, "> $"))?;
        let begins = |task: &Task| {
            let Some((stage, script)) = task.stages.first() else { return false };
            let command = text::before(script, "\n").trim();
            let mut words = title.split(' ');
            match (mark, words.next(), words.next()) {
                ("$", ..) => self.runner == TaskRunner::Pnpm && title.starts_with(command),
                (_, Some(event), None) => {
                    event == stage
                        && next.strip_prefix("> ").is_some_and(|next| next.starts_with(command))
                        && !task.has_version
                }
                (_, Some(id), Some(event)) => {
                    event == stage
                        && id
                            .rsplit_once('@')
                            .is_some_and(|(name, _)| name == task.package.as_deref().unwrap_or_default())
                }
                _ => false,
            }
        };
        let is_waiting = |task: &Task| {
            let is_needed =
                |other: &Task| other.package.as_ref().is_some_and(|name| task.dependencies.contains(name));
            mark == "$"
                && !self.workspace.step.has_option("--no-sort")
                && (0..self.tasks.len()).any(|index| !self.has_started(index) && is_needed(self.tasks[index]))
        };
        let mut candidates = (0..self.tasks.len()).filter(|&index| {
            !self.has_started(index) && begins(self.tasks[index]) && !is_waiting(self.tasks[index])
        });
        let index = candidates.next()?;
        // npm keeps the order of the workspace, and names the directory of each failure.
        let is_guess = mark == "$" && candidates.next().is_some();
        self.workspace.is_ambiguous |= is_guess;
        self.set_outcome(index, Outcome::Passed);
        self.current = Some(index);
        Some(())
    }

    fn finish(mut self) -> Workspace<'a> {
        for section in &mut self.workspace.sections {
            section.runs = parse(&section.text);
            self.workspace.has_crashed |=
                matches!(section.outcome, Outcome::Failed(_)) && section.ends_with_signal();
        }
        self.workspace
    }
}

/// Splits `label: text`. The space is missing if a tool has trimmed an empty line.
fn split_label(line: &str) -> Option<(&str, &str)> {
    line.split_once(": ")
        .or_else(|| Some((line.strip_suffix(':')?, "")))
        .filter(|(label, _)| label.len() <= LABEL_MAX)
}
