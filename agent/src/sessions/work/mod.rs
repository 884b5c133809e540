//! What a session's entry point does around its program: it merges before, and checks and commits after. All of it runs inside the
//! session, with its rights and limits. The host agent's part is in [`super::terms`].

mod branch;
pub mod checks;
mod git;
mod guard;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use stratavore_adapter::mail::NOTICE_MARK;
use stratavore_adapter::{Kind, Mode, Reader, Start, Task};
use stratavore_journal::{Terms, Verdict};
use stratavore_proto::v1;

use self::branch::Branch;
pub(super) use self::git::Git;
use self::git::names;
use self::guard::{Guard, PROPOSED};
use super::core::verdict::{self, CHECKS_FAILED, DEFAULT_ROUNDS, Finding, NOT_COMMITTED, harmless_subject};
use super::journal::{SECRET_BYTES_MIN, redact};
use crate::isolation::say;

/// These two are in the folder of the private home that each run begins without.
pub const VERDICT_FILE: &str = "run/verdict.json";
const BASE_COPY: &str = "run/base";
const DEFAULT_TIMEOUT: Duration = Duration::from_mins(30);
/// The exit code of [`commit_main`] if conflicts are left.
const CONFLICTS_LEFT: u8 = 3;
const HOW_TO_RESOLVE: &str = "Resolve the conflicts, and keep the intent of both sides. Remove the markers; where a file has none, choose \
    with `git add` or `git rm`. Do not abort the merge. It is committed for you.";

/// The part of a run's plan that concerns checks and publishing.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Work {
    /// Those of the launch, like `rounds`.
    pub checks: Vec<String>,
    pub rounds: Option<u32>,
    /// By the runner's earlier runs.
    pub rounds_used: u32,
    pub terms: Terms,
    pub publishing: Option<Publishing>,
}

/// See [`v1::Publishing`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Publishing {
    pub url: String,
    pub branch: String,
    pub base: String,
    pub pushed: String,
    pub subject: String,
    pub requester: String,
    pub merges_base: bool,
    pub settings_branch: String,
    /// The commits to merge, which the host has just fetched.
    pub branch_tip: Option<String>,
    pub base_tip: Option<String>,
}

impl From<v1::Publishing> for Publishing {
    fn from(message: v1::Publishing) -> Self {
        let v1::Publishing {
            url,
            branch,
            base,
            pushed,
            subject,
            requester,
            merges_base,
            settings_branch,
            ..
        } = message;
        Self {
            url,
            branch,
            base,
            pushed,
            subject,
            requester,
            merges_base,
            settings_branch,
            ..Self::default()
        }
    }
}

impl Work {
    pub(super) fn new(spec: &v1::SessionSpec) -> Self {
        let v1::Checks { commands, rounds } = spec.checks.clone().unwrap_or_default();
        Self {
            checks: commands,
            rounds,
            publishing: spec.publishing.clone().map(Into::into),
            ..Self::default()
        }
    }

    fn has_checks(&self) -> bool {
        !self.checks.is_empty()
            || !self.terms.checks.commands.is_empty()
            || self.terms.problem.is_some()
            || !self.terms.conflicts.is_empty()
    }

    /// Whether something follows the program's end. A plain command is a task also on a terminal, unless it is just the shell.
    pub(super) fn follows(&self, start: &Start) -> bool {
        match start.kind {
            Kind::Command => self.publishing.is_some() || (self.has_checks() && !start.command.is_empty()),
            _ => start.mode == Mode::Task && (self.publishing.is_some() || self.has_checks()),
        }
    }
}

/// The steps around the program of one run.
#[derive(Debug)]
pub struct Steward<'a> {
    work: &'a Work,
    start: &'a Start,
    guard: Option<Guard<'a>>,
    secrets: Vec<String>,
    /// Why the last merge has failed.
    merge_problem: Option<io::Error>,
    /// By commit and command.
    fails_on_base: BTreeMap<(String, String), bool>,
}

impl<'a> Steward<'a> {
    pub fn new(work: &'a Work, start: &'a Start) -> io::Result<Self> {
        let trusted = work.terms.settings_commit.as_ref().filter(|_| start.is_guarded);
        let guard = trusted.map(|commit| Guard::new(Git(&start.tree), commit)).transpose()?;
        let secrets = start.secrets.iter().filter_map(|name| std::env::var(name).ok());
        let secrets = secrets.filter(|value| value.len() >= SECRET_BYTES_MIN).collect();
        Ok(Self { work, start, guard, secrets, merge_problem: None, fails_on_base: BTreeMap::new() })
    }

    fn branch(&self) -> Option<Branch<'_>> {
        Some(Branch {
            git: Git(&self.start.tree),
            publishing: self.work.publishing.as_ref()?,
            session: &self.start.name,
            first_commit: self.work.terms.first_commit.as_deref(),
            guard: self.guard.as_ref(),
            is_beside_program: false,
        })
    }

    fn conflicts(&self) -> Vec<PathBuf> {
        self.branch().and_then(|branch| branch.conflicts().ok()).unwrap_or_default()
    }

    /// Makes the tree ready for the program, and returns what the model should know. After an error the program must not start.
    pub fn begin(&mut self, carry: &[String]) -> io::Result<Vec<String>> {
        if self.guard.is_some() || self.work.publishing.is_some() {
            branch::recover(Git(&self.start.tree))?;
        }
        self.branch().map_or(Ok(()), |branch| branch.keep_private(carry))?;
        self.merge_and_mask()
    }

    fn merge_and_mask(&mut self) -> io::Result<Vec<String>> {
        let mut notes = Vec::new();
        self.merge_problem =
            self.branch().and_then(|branch| branch.merge(&|| self.subject(), &mut notes).err());
        notes.extend(self.merge_problem.iter().map(|error| format!("new commits cannot be merged: {error}")));
        let masked = self.guard.as_ref().map(Guard::mask).transpose()?.unwrap_or_default();
        let conflicts = self.conflicts();
        if !conflicts.is_empty() {
            notes.push(format!(
                "these files have merge conflicts, which you must resolve: {}",
                names(&conflicts)
            ));
        }
        if !masked.is_empty() {
            notes.push(format!(
                "this branch's own versions of these agent settings are hidden, and edits to them are discarded: {} (to replace the \
                 branch's version of FILE, write FILE{PROPOSED})",
                names(&masked)
            ));
        }
        Ok(notes)
    }

    /// Runs the task with its checks and its commit. `start` has the notices. Returns the exit code.
    pub fn run(mut self, start: Start) -> io::Result<u8> {
        let mut task = Task::new(start);
        let mut verdict = Verdict { round: self.work.rounds_used, ..Verdict::default() };
        let rounds = self.work.rounds.or(self.work.terms.checks.rounds).unwrap_or(DEFAULT_ROUNDS);
        let (mut has_work, mut has_conflicts) = (task.has_work(), !self.conflicts().is_empty());
        // The run is there to resolve them, so that costs no round.
        let mut message = (has_conflicts && !has_work && verdict.round == 0 && task.takes_messages())
            .then(|| format!("{NOTICE_MARK}{HOW_TO_RESOLVE}"));
        loop {
            if std::mem::take(&mut has_work) || message.is_some() {
                let code = task.run(message).map_err(io::Error::other)?;
                if code != 0 {
                    return Ok(code);
                }
                // The base waits while the branch has conflicts.
                if has_conflicts || self.merge_problem.is_some() {
                    self.merge_and_mask()?.iter().for_each(|note| say(note));
                }
            }
            let conflicts = self.conflicts();
            has_conflicts = !conflicts.is_empty();
            let findings = if has_conflicts {
                let failure = format!("has left conflicts in {}", names(&conflicts));
                vec![Finding::new("git merge", failure, Some(HOW_TO_RESOLVE.into()))]
            } else {
                self.unmerged_predecessors()
                    .map_or_else(|| self.check(verdict.round), |finding| vec![finding])
            };
            (verdict, message) =
                verdict::judge(&findings, verdict.round, if task.takes_messages() { rounds } else { 0 });
            if message.is_some() {
                self.save(&verdict);
            }
            message = message.or_else(|| task.last_call());
            if message.is_none() {
                let outputs = findings
                    .iter()
                    .filter(|found| !found.result.failure.is_empty())
                    .flat_map(|found| &found.output);
                outputs
                    .filter(|text| !text.is_empty())
                    .for_each(|text| drop(writeln!(io::stderr(), "{text}")));
                return Ok(self.end(verdict));
            }
        }
    }

    /// The conflicts between the task's predecessors that are still there.
    fn unmerged_predecessors(&self) -> Option<Finding> {
        let is_left = |path: &&String| {
            let content = fs::read(self.start.tree.join(path)).unwrap_or_default();
            stratavore_checkpoint::has_conflict_markers(&content)
        };
        let left = Vec::from_iter(self.work.terms.conflicts.iter().filter(is_left).map(PathBuf::from));
        let advice = "Resolve the conflicts, keep the intent of both sides, and remove the markers.";
        (!left.is_empty()).then(|| {
            Finding::new(
                "merge of the predecessors",
                format!("has left conflicts in {}", names(&left)),
                Some(advice.into()),
            )
        })
    }

    fn end(mut self, mut verdict: Verdict) -> u8 {
        let mut code = if verdict.state == verdict::FAILED { CHECKS_FAILED } else { 0 };
        let unmerged =
            self.merge_problem.take().map(|error| format!("new commits cannot be merged: {error}"));
        let commit = |branch: Branch<'_>| {
            guard::unmask(branch.git).and_then(|()| branch.commit(&self.subject())).err()
        };
        let uncommitted =
            self.branch().and_then(commit).map(|error| format!("the work cannot be committed: {error}"));
        if let Some(problem) = uncommitted.or(unmerged) {
            (code, verdict.problem) = (NOT_COMMITTED, redact(&self.secrets, problem));
        }
        if code != 0 {
            say(&verdict.problem);
        }
        self.save(&verdict);
        code
    }

    fn check(&mut self, round: u32) -> Vec<Finding> {
        let (Work { terms, checks: given, .. }, start) = (self.work, self.start);
        if !self.work.has_checks() || self.branch().is_some_and(|branch| !branch.has_changes()) {
            return Vec::new();
        }
        self.save(&Verdict { state: verdict::RUNNING.into(), round, ..Verdict::default() });
        let unreadable =
            |why| Finding::new(stratavore_settings::project::NAME, format!("is invalid: {why}"), None);
        let mut findings = Vec::from_iter(terms.problem.as_ref().map(unreadable));
        for command in terms.checks.commands.iter().filter(|command| !given.contains(command)).chain(given) {
            say(&redact(&self.secrets, format!("checking: {command}")));
            // A check of the launch says what the task is to achieve, so it is expected to fail on the base.
            let is_given = given.contains(command);
            let dir = if is_given { start.working_dir() } else { start.tree.clone() };
            let mut found = checks::run(command, &dir, self.timeout(), &self.secrets);
            let result = &mut found.result;
            result.fails_on_base = !result.failure.is_empty() && !is_given && self.check_base(command);
            let outcome = if result.failure.is_empty() { "has passed" } else { &result.failure };
            say(&format!(
                "the check {outcome}{}",
                if result.fails_on_base { ", and fails on the base too" } else { "" }
            ));
            findings.push(found);
        }
        findings
    }

    fn timeout(&self) -> Duration {
        self.work.terms.checks.timeout.unwrap_or(DEFAULT_TIMEOUT)
    }

    /// Whether the command is known to fail without the session's changes (rule G6).
    fn check_base(&mut self, command: &str) -> bool {
        let Some(commit) = self.branch().and_then(|branch| branch.fork_point()) else { return false };
        let (copy, timeout) = (self.start.dir.join(BASE_COPY), self.timeout());
        *self.fails_on_base.entry((commit.clone(), command.into())).or_insert_with(|| {
            let copied = checks::copy_at(&self.start.tree, &commit, &copy);
            let copied =
                copied.inspect_err(|error| say(&format!("the check cannot be tried on the base: {error}")));
            let fails =
                copied.is_ok() && !checks::run(command, &copy, timeout, &[]).result.failure.is_empty();
            super::force_remove_dir(&copy).ok();
            fails
        })
    }

    /// On a full disk only the exit code says the result.
    fn save(&self, verdict: &Verdict) {
        let file = self.start.dir.join(VERDICT_FILE);
        let (new, json) = (file.with_extension("new"), serde_json::to_vec(verdict).unwrap_or_default());
        fs::create_dir_all(file.with_file_name(""))
            .and_then(|()| fs::write(&new, json))
            .and_then(|()| fs::rename(new, file))
            .ok();
    }

    fn subject(&self) -> String {
        if let Some(publishing) = self.work.publishing.as_ref().filter(|it| !it.subject.trim().is_empty()) {
            return publishing.subject.clone();
        }
        let (Start { kind, dir, name, .. }, mut reader) = (self.start, Reader::new(self.start.kind));
        for path in kind.transcripts(dir) {
            let lines =
                File::open(dir.join(&path)).into_iter().flat_map(|file| BufReader::new(file).split(b'\n'));
            lines.map_while(Result::ok).for_each(|line| drop(reader.read(&path, &line)));
        }
        let title = harmless_subject(&redact(&self.secrets, reader.summary().title));
        if title.is_empty() { format!("Work of session {name}") } else { title }
    }
}

/// The argument of [`commit_main`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct CommitOrder {
    pub(super) work: Work,
    pub(super) start: Start,
    pub(super) carry: Vec<String>,
}

/// The entry point that merges and commits beside an idle program. It prints the conflicting files, or why it has failed.
#[must_use]
pub fn commit_main() -> ExitCode {
    let commit = || {
        let CommitOrder { work, start, carry } =
            serde_json::from_str(&std::env::args().nth(2).unwrap_or_default())?;
        let steward = Steward::new(&work, &start)?;
        let branch =
            Branch { is_beside_program: true, ..steward.branch().ok_or(io::ErrorKind::InvalidInput)? };
        branch.keep_private(&carry)?;
        branch.merge(&|| steward.subject(), &mut Vec::new())?;
        let conflicts = branch.conflicts()?;
        conflicts.is_empty().then(|| branch.commit(&steward.subject())).transpose().map(|_| conflicts)
    };
    let (code, text) = match commit() {
        Ok(conflicts) if conflicts.is_empty() => return ExitCode::SUCCESS,
        Ok(conflicts) => (CONFLICTS_LEFT, names(&conflicts)),
        Err(error) => (1, error.to_string()),
    };
    writeln!(io::stdout(), "{text}").ok();
    code.into()
}
