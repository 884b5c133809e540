//! Runs the project's checks on somebody's pull request, for its review. A failure is reported, and never repaired.

use std::io;

use stratavore_adapter::Start;
use stratavore_adapter::mail::quoted;
use stratavore_journal::publishing::{ReviewedCheck, ReviewedCommit, TurnKind};
use stratavore_test_report::Summary;

use super::conventions::notify;
use super::git::Git;
use super::plan::ListEdits;
use super::{Steward, base_trial};
use crate::isolation::say;
use crate::sessions::core::check_runs::{RunOrder, judge, same};
use crate::sessions::core::verdict::Finding;

/// Of each failed check, the model gets so much of the end.
const OUTPUT_BYTES_MAX: usize = 3000;

impl Steward<'_> {
    /// If a review is asked for, the model gets the results with the request.
    pub(super) fn check_before_review(&mut self, start: &mut Start) -> io::Result<()> {
        let is_asked = self.work.publishing.as_ref().is_some_and(|publishing| publishing.rules.reviews);
        if is_asked && start.is_woken && start.message.is_some() {
            let findings = self.check_reviewed_commit()?;
            if !findings.is_empty() {
                notify(start, &for_model(&findings));
            }
        }
        Ok(())
    }

    /// The model can also take other words for a request to review.
    pub(super) fn check_after_review(&mut self) -> io::Result<()> {
        let statement = &self.report.statement;
        let is_review = statement.kind == Some(TurnKind::Review) || !statement.comments.is_empty();
        if is_review && self.report.reviewed.is_none() {
            self.check_reviewed_commit()?;
        }
        Ok(())
    }

    /// After an error the tree may have another commit's files.
    fn check_reviewed_commit(&mut self) -> io::Result<Vec<Finding>> {
        let Some(publishing) = &self.work.publishing else { return Ok(Vec::new()) };
        let Some(target) = &publishing.rules.target else { return Ok(Vec::new()) };
        let commit = publishing.fetched_base.clone().or_else(|| self.branch()?.published());
        let mut reviewed = ReviewedCommit { commit: commit.unwrap_or_default(), ..ReviewedCommit::default() };
        let mut findings = Vec::new();
        if let Some(why) = &self.work.terms.problem {
            reviewed.problem = Some(format!("the project's settings are invalid: {why}"));
        } else if self.work.has_check_commands() {
            say("running the checks on the pull request");
            match self.run_checks_on(&reviewed.commit)? {
                Ok(runs) => {
                    (findings, reviewed.results) =
                        self.compare_with_target(&runs, &reviewed.commit, target)?
                }
                Err(why) => reviewed.problem = Some(format!("its files cannot be checked out: {why}")),
            }
        }
        self.report.reviewed = Some(reviewed);
        Ok(findings)
    }

    /// Whatever the model or a check has changed in the tree, this sees only the commit, and leaves the tree as it was.
    fn run_checks_on(&self, commit: &str) -> io::Result<io::Result<Vec<Finding>>> {
        let start = self.start;
        let git = Git(&start.tree);
        let runs = base_trial::run(git, &start.dir, commit, || self.run_checks(git.0, &RunOrder::default()));
        base_trial::recover(git)?;
        self.update_build();
        Ok(runs)
    }

    fn compare_with_target(
        &self,
        runs: &[Finding],
        commit: &str,
        target: &str,
    ) -> io::Result<(Vec<Finding>, Vec<ReviewedCheck>)> {
        let base =
            Git(&self.start.tree).run("merge-base", &[commit, &format!("refs/remotes/origin/{target}")]);
        let mut base_runs = Vec::new();
        if let Some(base) = base.ok().filter(|_| runs.iter().any(|run| run.is_conclusive && run.has_failed()))
        {
            say("running the checks without the pull request");
            base_runs = self.run_checks_on(&base)?.unwrap_or_default();
        }
        let policy = self.work.policy(ListEdits::default(), None);
        let judged = runs.iter().map(|run| {
            let base = same(&base_runs, run).filter(|base| base.is_conclusive || !base.has_failed());
            let found = judge(run, &[], &Vec::from_iter(base), &policy);
            let check = ReviewedCheck {
                name: found.label().into(),
                failure: found.has_failed().then(|| found.result.failure.clone()),
                fails_on_base: base.map(Finding::has_failed),
                tests: found.judgement.as_ref().map(|all| Summary::of(found.label(), all).to_string()),
            };
            (found, check)
        });
        Ok(judged.unzip())
    }
}

fn for_model(findings: &[Finding]) -> String {
    let describe = |found: &Finding| {
        if !found.has_failed() {
            return quoted(&format!("{}: passed", found.label()));
        }
        let output = found.output.as_deref().unwrap_or_default();
        let end = &output[output.ceil_char_boundary(output.len().saturating_sub(OUTPUT_BYTES_MAX))..];
        let base = if found.result.fails_on_base || found.is_red_on_base {
            ", also without the pull request"
        } else {
            ""
        };
        quoted(&format!("{}: {}{base}\n{end}", found.label(), found.result.failure))
    };
    format!(
        "The project's checks have run on this pull request, and their results are added to your review. Explain a failure if you can.\n{}",
        Vec::from_iter(findings.iter().map(describe)).join("\n")
    )
}
