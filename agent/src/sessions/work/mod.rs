//! What a session's entry point does around its program: it merges before, and checks and commits after. All of it runs inside the
//! session, with its rights and limits. The host agent's part is in [`super::terms`].

mod assessment;
pub(super) mod base_trial;
mod branch;
mod build;
pub mod checks;
mod commit;
mod committed_view;
mod conflicts;
mod conventions;
mod delivered;
mod draft;
mod file_times;
mod git;
mod guard;
mod hooks;
pub(super) mod last_failure;
mod leftovers;
mod lfs;
mod live_checks;
mod live_commit;
mod merged;
mod plan;
pub(super) mod planning;
mod pushed_edits;
mod pushes;
mod rebase;
mod remember;
mod review;
mod rewrite;
mod round;
mod rounds;
mod run_checks;
mod servers;
mod services;
pub(super) mod setup_edits;
mod setup_task;
mod setup_trial;
mod snapshot;
mod stack;
mod staging;
mod statement;
pub(super) mod strays;
mod test_history;
mod trial;
mod turn;
mod update;
mod worktree;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Write};
use std::path::PathBuf;

use stratavore_adapter::{Kind, Mode, Start, Task};
use stratavore_checkpoint::Baseline;
use stratavore_journal::assessment::Gaps;
use stratavore_journal::publishing::{self, STATEMENT_FILE, Statement, TurnReport};
use stratavore_journal::{Strays, Verdict};
use stratavore_proto::CheckStatus;
use stratavore_test_report::TestHistory;

pub(super) use self::assessment::{REQUEST_FILE, RESPONSE_FILE, Request, Response};
use self::branch::Branch;
pub(super) use self::build::Build;
pub(super) use self::draft::note_installed;
pub use self::draft::try_main;
pub(super) use self::git::Git;
use self::git::names;
use self::guard::{Guard, PROPOSED};
pub(super) use self::guard::{is_agent_setting, unmask};
use self::hooks::Hooks;
pub(super) use self::live_checks::LiveResult;
pub use self::live_checks::check_main;
pub(super) use self::live_commit::CommitOrder;
pub use self::live_commit::commit_main;
pub use self::plan::{Action, Assessing, CheckRun, MergeOrder, Publishing, Purpose, Reviewer, Work};
pub(super) use self::services::Compose;
pub use self::setup_task::SetupPlan;
pub(super) use self::setup_task::{NO_BUDGET_FILE, Reply, STEP_FILE, SUBMISSION_FILE, Submission};
pub use self::statement::REPORT_FILE;
pub use self::test_history::TEST_HISTORY_FILE;
use super::core::check_runs;
use super::core::verdict::{self, CHECKS_FAILED, Finding, NOT_COMMITTED};
use super::journal::{SECRET_BYTES_MIN, redact};
use crate::isolation::say;

const UNCHECKED_NAMES_MAX: usize = 10;

/// In the folder of the private home that each run begins without.
pub const VERDICT_FILE: &str = "run/verdict.json";
pub const TESTS_FILE: &str = "run/tests.json";
const HOW_TO_RESOLVE: &str = "Resolve the conflicts, and keep the intent of both sides. Remove the markers; where a file has none, choose \
    with `git add` or `git rm`. Do not abort the merge. It is committed for you.";

/// Those that are hidden in what the session prints.
pub(super) fn secret_values(start: &Start) -> Vec<String> {
    let values = start.secrets.iter().filter_map(|name| std::env::var(name).ok());
    values.filter(|value| value.len() >= SECRET_BYTES_MIN).collect()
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
    /// Why this run has given up a person's push.
    refused_push: Option<String>,
    /// Those of people's pushed edits that the model has undone in this run.
    undone_edits: Vec<pushed_edits::PushedEdit>,
    /// What the model has still to repair before its work can be committed.
    refusal: Option<String>,
    /// The files as this round's guards have read them, until the program or a check can change them. A commit reads them again.
    examined: Option<stratavore_checkpoint::LiveTree>,
    /// By commit, for the first of the project's checks.
    base_runs: BTreeMap<String, Vec<Finding>>,
    /// `None` if what the program leaves running is meant to run.
    program_mark: Option<String>,
    /// As in [`Verdict`], like the next.
    left_running: BTreeSet<String>,
    rewritten: Vec<String>,
    skipped: Vec<String>,
    unchecked: Vec<String>,
    gaps: Gaps,
    /// As in [`Gaps`], for the last run of checks.
    outdated_build: RefCell<Option<String>>,
    /// The coding agent has the tree open while the checks run.
    is_beside_program: bool,
    pub(super) setup_failure: Vec<String>,
    strays: Strays,
    /// They are started again before each round of checks.
    pub(super) services: Vec<Compose<'a>>,
    databases: Option<servers::Databases<'a>>,
    /// Once it is set, the findings of this round are incomplete, and nothing may be concluded from them.
    obsolete: checks::Obsolete,
    /// What the model is told with the next failure.
    notes: Vec<String>,
    hooks: Hooks,
    report: TurnReport,
    /// Why the last statement cannot be used.
    statement_problem: Option<String>,
    rule_notes: Vec<String>,
    /// The commit that was made for an assessment, until the model goes on.
    early_commit: Option<String>,
    /// Set while the index may have what was staged for that commit or for hooks.
    own_index: Option<staging::OwnIndex>,
    /// The changed files in the current round of checks.
    changed: Option<BTreeSet<String>>,
    test_history: TestHistory,
    /// Stands in for [`Work::publishing`] in a session without a pull request.
    unpublished: Publishing,
}

impl<'a> Steward<'a> {
    pub fn new(work: &'a Work, start: &'a Start) -> io::Result<Self> {
        let trusted = work.terms.settings_commit.as_ref().filter(|_| start.is_guarded);
        let guard = trusted.map(|commit| Guard::new(Git(&start.tree), commit, &start.dir)).transpose()?;
        Ok(Self {
            work,
            start,
            guard,
            secrets: secret_values(start),
            merge_problem: None,
            refused_push: None,
            undone_edits: Vec::new(),
            refusal: None,
            examined: None,
            base_runs: BTreeMap::new(),
            skipped: Vec::new(),
            unchecked: Vec::new(),
            gaps: Gaps::default(),
            outdated_build: RefCell::default(),
            is_beside_program: false,
            program_mark: (work.is_task && start.kind != Kind::Command)
                .then(|| uuid::Uuid::new_v4().to_string()),
            left_running: BTreeSet::new(),
            rewritten: Vec::new(),
            setup_failure: Vec::new(),
            obsolete: checks::Obsolete::default(),
            notes: Vec::new(),
            services: Vec::new(),
            databases: None,
            strays: work.strays.clone(),
            hooks: Hooks {
                are_on: work.publishing.as_ref().is_some_and(|publishing| publishing.rules.runs_hooks),
                timeout: work.terms.checks.timeout.unwrap_or(run_checks::DEFAULT_TIMEOUT),
                secrets: secret_values(start),
                passed: None.into(),
            },
            report: TurnReport {
                contribution: work
                    .publishing
                    .iter()
                    .map(|publishing| publishing.contribution.as_str())
                    .collect(),
                statement: Statement { commit_message: work.commit_message.clone(), ..Statement::default() },
                ..TurnReport::default()
            },
            statement_problem: None,
            rule_notes: Vec::new(),
            early_commit: None,
            own_index: None,
            changed: None,
            test_history: work.test_history.clone(),
            unpublished: Publishing::default(),
        })
    }

    /// `None` unless the session is published.
    fn branch(&self) -> Option<Branch<'_>> {
        self.work.publishing.as_ref().map(|_| self.any_branch())
    }

    fn any_branch(&self) -> Branch<'_> {
        Branch {
            git: Git(&self.start.tree),
            publishing: self.work.publishing.as_ref().unwrap_or(&self.unpublished),
            route: self.route(),
            session: &self.start.name,
            first_commit: self.work.terms.first_commit.as_deref(),
            base_rule: self.work.base_rule.as_ref(),
            guard: self.guard.as_ref(),
            hooks: &self.hooks,
            is_beside_program: false,
        }
    }

    fn conflicts(&self) -> Vec<PathBuf> {
        self.branch().map_or_else(|| self.update_conflicts(), |branch| branch.conflicts().unwrap_or_default())
    }

    /// Makes the tree ready for the program, and returns what the model should know. After an error the program must not start.
    pub fn begin(&mut self, carry: &[String]) -> io::Result<Vec<String>> {
        let uses_git = self.work.owns_tree && (self.work.target.is_some() || self.work.publishing.is_some());
        let withdrawn = if uses_git { lfs::withdraw_unusable_filter(Git(&self.start.tree))? } else { None };
        let merges = self.work.publishing.is_some()
            || self.work.is_update()
            || self.work.merged.is_some()
            || self.is_updating()
            || self.has_waiting_push();
        if self.work.owns_tree {
            base_trial::recover(Git(&self.start.tree))?;
            if let Err(error) = self.mark_handed() {
                say(&format!(
                    "the files that it was handed cannot be recorded, so a stack may show them as its own: {error}"
                ));
            }
        }
        if self.guard.is_some() || merges {
            branch::recover(Git(&self.start.tree))?;
        }
        if merges {
            self.any_branch().keep_private(carry)?;
        }
        if let Some(Err(error)) =
            self.branch().filter(|_| self.start.is_guarded).map(|branch| branch.configure_author())
        {
            say(&format!("git has no author for the model's own commits: {error}"));
        }
        self.ignore_statement();
        self.ignore_caches();
        // A chat or an interrupted run may have left one.
        self.take_statement();
        self.report.statement.kind = None;
        let mut notes = self.merge_and_mask()?;
        if let Some(warning) = withdrawn.or_else(|| self.branch().and_then(|branch| lfs::warning(branch.git)))
        {
            notes.push(warning.into());
        }
        Ok(notes)
    }

    fn merge(&mut self, notes: &mut Vec<String>) -> io::Result<()> {
        notes.extend(self.follow_merged_pull(false)?);
        match self.branch() {
            Some(branch) => branch.merge(&|| self.commit_message(), notes),
            None => self.advance_update().map(|note| notes.extend(note)),
        }?;
        notes.extend(self.follow_stack(false)?);
        self.merge_pushes(notes)
    }

    fn merge_and_mask(&mut self) -> io::Result<Vec<String>> {
        let mut notes = Vec::new();
        self.merge_problem = self.merge(&mut notes).err();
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

    /// Runs the program, and then whatever follows it. `start` has the notices. Returns the exit code.
    pub fn run(mut self, mut start: Start) -> io::Result<u8> {
        start.program_mark.clone_from(&self.program_mark);
        if self.work.is_planning {
            return self.run_planning(&start);
        } else if self.work.setup.is_some() {
            return self.run_setup(start);
        }
        self.check_before_review(&mut start)?;
        // Even without checks, the model may have to repair what keeps its work from being delivered.
        let delivers = start.mode == Mode::Task && start.kind != Kind::Command && self.has_guards();
        if self.work.follows(self.start) || delivers {
            return self.run_rounds(Task::new(start));
        }
        let earlier = self.suspend_message();
        let instructions = remember::InstructionFiles::read(&start.tree);
        let code = self.watch(|| stratavore_adapter::run(&start))?;
        self.restore_message(earlier);
        if code != 0 || !self.work.is_task {
            return Ok(code);
        }
        // The task has no checks, or a person has gone on with it in a chat and has ended that.
        self.take_statement();
        self.record_rules(start.message.as_slice(), &instructions);
        let (findings, _) = self.examine(0)?;
        Ok(self.end(verdict::judge(&findings, 0, 0).0, &findings))
    }

    /// Equal for equal commits and files. `None` without a repository.
    fn fingerprint(&self) -> Option<Baseline> {
        Baseline::read(&self.start.tree, None).ok().filter(|found| *found != Baseline::default())
    }

    /// Runs the program, and notes what a task leaves behind.
    fn watch(&mut self, program: impl FnOnce() -> stratavore_adapter::Result<u8>) -> io::Result<u8> {
        self.examined = None;
        let before = (self.program_mark.is_some() && self.work.owns_tree)
            .then(|| strays::Listing::of(&self.start.tree));
        let pushed = self.edits_to_watch();
        let code = leftovers::run_marked(self.program_mark.as_deref(), program).map_err(io::Error::other)?;
        self.note_undone(pushed);
        if self.program_mark.is_some() {
            self.stop_leftovers();
            before.iter().for_each(|before| before.update(&self.start.tree, &mut self.strays));
            self.strays.ignored.retain(|path| !path.ends_with(STATEMENT_FILE));
            self.save(&Verdict::default());
        }
        Ok(code)
    }

    /// `before` is from [`strays::untracked`], and only the checks have run since.
    fn note_by_products(&mut self, before: &BTreeSet<String>) {
        let mut all = &strays::untracked(&self.start.tree) - before;
        all.extend(self.strays.by_products.drain(..));
        self.strays.by_products = all.into_iter().collect();
    }

    fn tell(&mut self, note: String) {
        say(&note);
        self.notes.push(note);
    }

    fn stop_leftovers(&mut self) {
        let stopped = self.program_mark.as_deref().map(leftovers::stop).unwrap_or_default();
        if stopped.is_empty() {
            return;
        }
        let note = format!(
            "this was still running, and was stopped: {:.1000}",
            redact(&self.secrets, stopped.join(", "))
        );
        self.tell(note);
        self.left_running
            .extend(stopped.into_iter().map(|name| format!("{:.300}", redact(&self.secrets, name))));
    }

    /// All that stands between the work and its success. Conflicts come first, since no check could pass with them.
    /// Also returns the reviewer's message, if there is one.
    fn examine(&mut self, round: u32) -> io::Result<(Vec<Finding>, Option<String>)> {
        self.refusal = None;
        self.examined = None;
        self.skipped.clear();
        self.unchecked.clear();
        self.gaps = Gaps::default();
        if self.is_updating() {
            self.merge_problem = self.advance_update().and_then(|_| self.merge_pushes(&mut Vec::new())).err();
        }
        let conflicts = self.conflicts();
        if !conflicts.is_empty() {
            let failure = format!("has left conflicts in {}", names(&conflicts));
            return Ok((vec![Finding::new("git merge", failure, Some(HOW_TO_RESOLVE.into()))], None));
        }
        if self.holds_back() {
            return Ok(Default::default());
        }
        self.gather_work()?
            .or_else(|| self.unmerged_predecessors())
            .or_else(|| self.find_refusal())
            .or_else(|| self.try_hooks())
            .map_or_else(|| self.check(round), |finding| Ok((vec![finding], None)))
    }

    /// The conflicts between the task's predecessors that are still there.
    fn unmerged_predecessors(&self) -> Option<Finding> {
        conflicts::find_unresolved(&self.start.tree, &self.work.terms.conflicts)
    }

    fn end(mut self, mut verdict: Verdict, findings: &[Finding]) -> u8 {
        let outputs =
            findings.iter().filter(|found| !found.result.failure.is_empty()).flat_map(|found| &found.output);
        outputs.filter(|text| !text.is_empty()).for_each(|text| drop(writeln!(io::stderr(), "{text}")));
        let mut code = if verdict.state == CheckStatus::Failed { CHECKS_FAILED } else { 0 };
        let unmerged =
            self.merge_problem.take().map(|error| format!("new commits cannot be merged: {error}"));
        let commit = |branch: Branch<'_>| {
            unmask(branch.git).and_then(|()| branch.conclude(&self.commit_message())).err()
        };
        let uncommitted = self
            .branch()
            .filter(|_| !self.holds_back())
            .and_then(commit)
            .map(|error| error.to_string())
            .or_else(|| self.refusal.clone())
            .map(|error| format!("{}: {error}", publishing::NOT_COMMITTED));
        self.report.statement.commit_message.take_if(|_| uncommitted.is_none());
        if !verdict.tests.is_empty()
            && let Err(error) = self.hand_over(
                TESTS_FILE,
                &serde_json::to_vec(&check_runs::test_list(findings)).unwrap_or_default(),
            )
        {
            say(&format!("the list of tests is not stored: {error}"));
        }
        self.note_left_out();
        self.finish_report();
        if self.refusal.is_some() {
            // No check has run. A result would also outlast a repair that changes no file.
            verdict = Verdict::default();
        }
        if let Some(problem) = uncommitted.or(unmerged) {
            (code, verdict.problem) = (NOT_COMMITTED, redact(&self.secrets, problem));
        }
        if let Some(why) = self.work.model_refusal.as_ref().filter(|_| code != 0 && self.work.only_merges()) {
            verdict.problem += &format!("; the agent was not asked to fix that, because {why}");
        }
        if code != 0 {
            say(&verdict.problem);
        }
        self.save(&verdict);
        code
    }

    /// On a full disk only the exit code says the result.
    fn save(&self, verdict: &Verdict) {
        self.hand_over(VERDICT_FILE, &serde_json::to_vec(&self.complete(verdict)).unwrap_or_default()).ok();
    }

    /// Adds what holds for the whole run.
    fn complete(&self, verdict: &Verdict) -> Verdict {
        Verdict {
            left_running: self.left_running.iter().cloned().collect(),
            rewritten: self.rewritten.clone(),
            undone_pushes: self.undone_files(),
            rule_notes: self.rule_notes.clone(),
            skipped: self.skipped.clone(),
            unchecked: self.unchecked.iter().take(UNCHECKED_NAMES_MAX).cloned().collect(),
            more_unchecked: (self.unchecked.len() > UNCHECKED_NAMES_MAX)
                .then(|| (self.unchecked.len() - UNCHECKED_NAMES_MAX) as u32),
            gaps: self.gaps.clone(),
            setup_failure: self.setup_failure.clone(),
            strays: self.work.is_task.then(|| self.strays.clone()),
            ..verdict.clone()
        }
    }

    /// Writes a file for the host agent, which sees all of it or none.
    fn hand_over(&self, name: &str, content: &[u8]) -> io::Result<()> {
        let file = self.start.dir.join(name);
        let new = file.with_extension("new");
        fs::create_dir_all(file.with_file_name(""))?;
        fs::write(&new, content).and_then(|()| fs::rename(new, file))
    }
}
