//! One round of checks on the files that will be handed on, with as few runs as tell what the task has broken.

mod own_edit;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use stratavore_adapter::{Kind, Mode};
use stratavore_checkpoint::CheckSettings;
use stratavore_journal::Verdict;
use stratavore_proto::CheckStatus;
use stratavore_settings::project::NAME;
use stratavore_test_report::Policy;

use super::file_times::Files;
use super::git::{Git, names};
use super::plan::ListEdits;
use super::run_checks::say_outcome;
use super::{Steward, base_trial, committed_view, setup_edits, strays};
use crate::isolation::say;
use crate::sessions::core::check_runs::{Origin, RunOrder, Scope, judge, same};
use crate::sessions::core::evidence::FreshRun;
use crate::sessions::core::own_edit::Sections;
use crate::sessions::core::verdict::Finding;
use crate::sessions::core::{gaps, unchecked};
use crate::sessions::stored_setup;

/// What the runs of one round share.
struct Round<'a> {
    top: &'a Path,
    order: RunOrder,
    policy: Policy,
    /// Empty if the host has not tried these files.
    fresh: FreshRun,
    /// No failure has gone to the model yet, and one can.
    is_first_of_several: bool,
}

impl Steward<'_> {
    /// Also returns the reviewer's message, if there is one. After an error the tree may have the base's files, so nothing must be committed.
    pub(super) fn check(&mut self, round: u32) -> io::Result<(Vec<Finding>, Option<String>)> {
        let edited = match self.edited_file().transpose() {
            Ok(edited) => edited,
            // The checks would run without what the edit was to give them.
            Err(why) => return Ok((vec![crate::sessions::core::own_edit::invalid(&why)], None)),
        };
        let is_due = self.work.has_check_commands() && self.has_work_to_check();
        let (mut findings, review) = self.check_and_assess(is_due, edited, round)?;
        // A full disk can have kept the edits of a rebuild from being recorded.
        setup_edits::record(self.setup_watch()).map_err(io::Error::other)?;
        if is_due && !self.obsolete.is_set() {
            self.find_named_failures(&mut findings);
            self.find_gaps(&findings);
            self.observe_tests(&findings);
            self.save_test_history();
        }
        Ok((findings, review))
    }

    pub(super) fn find_gaps(&mut self, findings: &[Finding]) {
        let changed_lines = || {
            let top =
                stratavore_checkpoint::work_directory(&self.start.tree, self.work.terms.baseline.as_ref());
            let base = self.any_branch().fork_point().ok_or("it has no base")?;
            let top = top.map_err(|error| error.to_string())?;
            committed_view::changed_lines(Git(&top), &base).map_err(|error| error.to_string())
        };
        self.gaps =
            gaps::of(findings, gaps::has_coverage(findings).then(changed_lines), &self.work.all_checks());
        self.gaps.outdated_build = self.outdated_build.take();
        self.notes.extend(self.gaps.outdated_build.clone());
    }

    fn check_and_assess(
        &mut self,
        has_checks: bool,
        edited: Option<Sections>,
        round: u32,
    ) -> io::Result<(Vec<Finding>, Option<String>)> {
        let mut findings = Vec::new();
        if has_checks {
            self.save(&Verdict { state: CheckStatus::Running, round, ..Verdict::default() });
            self.rewritten.clear();
            let (fresh, review) = self.try_fresh_first()?;
            if self.obsolete.is_set() {
                return Ok(Default::default());
            }
            if fresh.serves_as_checks {
                self.choose_checks(fresh.changed.clone());
                for found in &fresh.findings {
                    say(&format!("checked in a fresh sandbox: {}", found.result.command));
                    say_outcome(found);
                }
                return Ok((fresh.findings, review));
            }
            findings = self.check_in_session(fresh, round)?;
        }
        let is_assessed = self.work.is_always_assessed() || edited.is_some();
        if let Some(edited) = edited.filter(|_| !self.work.has_fresh_proofs())
            && !findings.iter().any(Finding::counts)
            && self.work.merge_order().is_none()
        {
            findings.extend(self.try_new_checks(edited));
        }
        let review = if is_assessed { self.assess(&mut findings, round)? } else { None };
        Ok((findings, review))
    }

    fn choose_checks(&mut self, changed: Option<BTreeSet<String>>) -> RunOrder {
        let scopes = self.work.scopes(changed.as_ref().unwrap_or(&BTreeSet::new()));
        let skipped = self.work.planned_checks().zip(&scopes).filter(|(_, scope)| **scope == Scope::Skip);
        self.skipped =
            skipped.map(|((check, _), _)| check.name.clone().unwrap_or_else(|| check.command())).collect();
        let checks = Vec::from_iter(self.work.planned_checks().map(|(check, _)| check));
        let exists = |path: &Path| self.start.tree.join(path).exists();
        let listed = &self.work.terms.checks.unchecked;
        self.unchecked =
            changed.iter().flat_map(|changed| unchecked::files(changed, &checks, listed, exists)).collect();
        self.changed.clone_from(&changed);
        RunOrder { scopes, changed, ..RunOrder::default() }
    }

    pub(super) fn check_in_session(&mut self, fresh: FreshRun, round: u32) -> io::Result<Vec<Finding>> {
        // In the project's own directory, the work stays in its worktree.
        let top = stratavore_checkpoint::work_directory(&self.start.tree, self.work.terms.baseline.as_ref())
            .map_err(io::Error::other)?;
        if let Some(worktree) = top.strip_prefix(&self.start.tree).ok().filter(|_| top != self.start.tree) {
            say(&format!("the work is in {}, so the checks run there", worktree.display()));
        }
        let delivered = self.take_delivered_tree(&top);
        let changed = fresh.changed.clone().or_else(|| self.changed_files(&top, delivered.as_ref()?));
        let mut order = self.choose_checks(changed);
        let policy = self.work.policy(self.list_edits(&top), order.changed.clone());
        order
            .files_to_list
            .extend(order.changed.iter().flatten().filter(|_| !policy.withdrawn.is_empty()).cloned());
        let is_first_of_several = round == 0
            && self.work.rounds_max() > 0
            && self.work.may_call_model()
            && self.start.kind != Kind::Command
            && self.start.mode == Mode::Task;
        let round = Round { top: &top, order, policy, fresh, is_first_of_several };
        let untracked = strays::untracked(&self.start.tree);
        let mut findings = if self.confirms_fresh_failures(&round) {
            round.fresh.findings
        } else {
            let has_failed = round.fresh.findings.iter().any(Finding::counts);
            if has_failed {
                say("a check has failed in the fresh sandbox, so the checks run again here for comparison");
            }
            // The attempt to confirm a failure can have changed files.
            let runs = self.run_until_stable(&round, delivered.filter(|_| !has_failed));
            if self.obsolete.is_set() { runs } else { self.judge_runs(&round, &runs)? }
        };
        self.note_by_products(&untracked);
        let unreadable = |why| Finding::new(NAME, format!("is invalid: {why}"), None);
        findings.splice(..0, self.work.terms.problem.as_ref().map(unreadable));
        Ok(findings)
    }

    pub(super) fn list_edits(&self, top: &Path) -> ListEdits {
        let listed = |content: &[u8]| CheckSettings::parse(content).unwrap_or_default().known_failures;
        // The base branch may have got more entries since this one left it.
        let base = self.work.has_published_base().then(|| self.any_branch().fork_point()).flatten();
        let before = match base {
            Some(base) => {
                let stored = || stored_setup::text(&self.work.terms).map(String::into_bytes);
                let own = Git(top).file(&base, NAME).ok().flatten();
                let own = own.filter(|content| stratavore_settings::project::has_setup(content));
                listed(&own.or_else(stored).unwrap_or_default())
            }
            None => self.work.terms.checks.known_failures.clone(),
        };
        let path = top.join(NAME);
        let text = path.is_file().then(|| stratavore_settings::file::read(&path).ok()?).flatten();
        let after =
            listed(stored_setup::text_for(&self.work.terms, top).or(text).unwrap_or_default().as_bytes());
        ListEdits { withdrawn: &before - &after, relisted: &after - &before }
    }

    /// Whether each check that has failed in the fresh sandbox has a test that also fails here, alone. That spares a whole run.
    fn confirms_fresh_failures(&self, round: &Round<'_>) -> bool {
        let FreshRun { findings, is_clean, .. } = &round.fresh;
        let Some(last) = findings.iter().rposition(Finding::counts) else { return false };
        *is_clean
            && !findings.iter().any(Finding::has_new_reasons)
            && !findings[..last].iter().any(Finding::may_build)
            && self.ensure_services().is_ok()
            && self.renew_servers().is_ok()
            && findings.iter().filter(|found| found.counts()).all(|found| self.fails_alone(round, found))
    }

    /// Passing alone says nothing, because another test may pollute shared state.
    fn fails_alone(&self, round: &Round<'_>, found: &Finding) -> bool {
        let files = BTreeSet::from_iter(found.counting_tests().filter_map(|test| test.file.clone()));
        let order = RunOrder { test_files: files.into_iter().collect(), ..RunOrder::default() };
        let alone =
            found.check.and_then(|check| self.run_check(round.top, check.index, Scope::Selected, &order));
        alone.is_some_and(|alone| found.is_confirmed_by(&alone))
    }

    /// `delivered` is the delivered tree as it is now, if that is known.
    fn run_until_stable(&mut self, round: &Round<'_>, delivered: Option<String>) -> Vec<Finding> {
        let mut files = Files::of(round.top);
        let content = || committed_view::delivered_tree(Git(round.top)).ok();
        let before = delivered.or_else(content);
        let findings = self.run_checks(round.top, &round.order);
        let mut changed = files.take_changed();
        // A generator may have written the same content again. A file that only the checks make is still reported.
        if !changed.is_empty() && before.is_some() && before == content() {
            changed.retain(|path| self.strays.by_products.iter().any(|made| path.starts_with(made)));
        }
        // A formatter or a generator has made files that no check has seen.
        if changed.is_empty() || findings.iter().all(|found| found.has_failed() && found.report.is_none()) {
            return findings;
        }
        // The verdict of a check run is for the stored files, which only the first run has seen.
        if self.work.check_run.is_some() || self.obsolete.is_set() {
            return findings;
        }
        say(&format!("{} changed during the checks, so they run again", names(&changed)));
        let findings = self.run_checks(round.top, &round.order);
        self.rewritten = files.take_changed().iter().map(|path| path.display().to_string()).collect();
        findings
    }

    fn judge_runs(&mut self, round: &Round<'_>, runs: &[Finding]) -> io::Result<Vec<Finding>> {
        // Without reports on both sides, only a run in the same place is comparable.
        let of_host = |found: &Finding| {
            Vec::from_iter(
                round
                    .fresh
                    .base
                    .iter()
                    .filter_map(|run| same(run, found))
                    .filter(|base| base.report.is_some() && found.report.is_some()),
            )
        };
        let needs_base = |found: &&Finding| {
            if !of_host(found).is_empty() {
                false
            } else if found.report.as_ref().is_some_and(|report| report.ran() == 0 && !found.has_failed()) {
                true
            } else if found.failed_tests().next().is_some() {
                // Known failures alone cost no run.
                found.is_conclusive && judge(found, &[], &[], &round.policy).counts()
            } else {
                // The base can only explain this failure and not excuse it, so the model first gets a chance to fix it.
                found.is_conclusive && !round.is_first_of_several
            }
        };
        let last = runs
            .iter()
            .filter(needs_base)
            .filter_map(|found| found.check)
            .rfind(|check| check.origin == Origin::Project);
        let in_tree = last.map(|last| self.run_on_base(round, last.index)).transpose()?.unwrap_or_default();
        let mut findings = Vec::new();
        for (at, first) in runs.iter().enumerate() {
            let base = same(&in_tree, first).map_or_else(|| of_host(first), |base| vec![base]);
            let mut found = judge(first, &[], &base, &round.policy);
            if let Some(fresh) =
                same(&round.fresh.findings, first).filter(|fresh| found.is_confirmed_by(fresh))
            {
                found = judge(first, &[fresh], &base, &round.policy);
            } else if found.counts()
                && found.is_conclusive
                && (found.has_new_reasons() || found.judgement.as_ref().is_some_and(|all| all.may_be_flaky))
            {
                // The ignored files may be those that were built from the base.
                runs[..at]
                    .iter()
                    .filter(|earlier| !in_tree.is_empty() && earlier.may_build())
                    .for_each(|earlier| drop(self.repeat(round, earlier)));
                if (found.has_new_reasons() || !self.fails_alone(round, &found))
                    && let Some(second) = self.repeat(round, first)
                    && second.report.is_some()
                {
                    found = judge(&second, &[first], &base, &round.policy);
                }
            }
            if found.result.fails_on_base || found.is_red_on_base {
                say(&format!("this check fails on the base too: {}", found.result.command));
            }
            findings.push(found);
        }
        Ok(findings)
    }

    /// The commit that the tree can be switched to for a comparison. A person's own directory is never switched.
    fn base_to_try(&self, top: &Path) -> Option<String> {
        if !self.work.owns_tree || self.is_beside_program || top != self.start.tree {
            return None;
        }
        // A command that has changed nothing asks how the checks fare on these very files, as for `init`.
        let only_checks = self.start.kind == Kind::Command
            && self.branch().is_none()
            && self.work.merge_order().is_none_or(|order| order.heads.is_empty())
            && self.fingerprint() == self.work.terms.baseline;
        if only_checks { None } else { self.base_files() }
    }

    /// The commit with the files that the change is compared with, as for the evidence. Unlike the fork point, it includes what the
    /// session was given uncommitted, unless a forge will show that as part of the change.
    pub(super) fn base_files(&self) -> Option<String> {
        let commit = self.any_branch().fork_point()?;
        let rule = self.work.base_rule.as_ref();
        let is_start = rule.is_none_or(|rule| rule.current.is_start && rule.current.commit == commit);
        if is_start && self.work.may_try_first_files() { self.work.first_files.clone() } else { Some(commit) }
    }

    fn repeat(&self, round: &Round<'_>, found: &Finding) -> Option<Finding> {
        self.run_check(round.top, found.check?.index, Scope::Whole, &round.order)
    }

    /// Runs the checks up to the `last` without the session's changes (rule G6). An earlier one may build what it tests.
    fn run_on_base(&mut self, round: &Round<'_>, last: usize) -> io::Result<Vec<Finding>> {
        let Some(base) = self.base_to_try(round.top) else { return Ok(Vec::new()) };
        let mut scopes = round.order.scopes.clone();
        scopes[last + 1..].fill(Scope::Skip);
        let is_known = |index| {
            self.base_runs
                .get(&base)
                .into_iter()
                .flatten()
                .any(|found| found.check.is_some_and(|check| check.index == index))
        };
        if !(0..=last).all(|index| scopes[index] == Scope::Skip || is_known(index)) {
            say("running the checks without the session's changes");
            let git = Git(&self.start.tree);
            let trial = || self.run_checks(git.0, &RunOrder { scopes, ..RunOrder::default() });
            match base_trial::run(git, &self.start.dir, &base, trial) {
                Ok(_) if self.obsolete.is_set() => {}
                Ok(findings) => drop(self.base_runs.insert(base.clone(), findings)),
                Err(error) => say(&format!("the checks cannot run on the base: {error}")),
            }
            base_trial::recover(git)?;
            self.update_build();
            if let Err(finding) = self.ensure_services().and_then(|()| self.renew_servers()) {
                self.notes.push(format!("{} {}", finding.result.command, finding.result.failure));
            }
        }
        Ok(self.base_runs.get(&base).cloned().unwrap_or_default())
    }
}
