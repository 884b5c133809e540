//! Decides the steps of a *setup task*, which finds a project's `.stratavore.yaml`.
//!
//! The rules write a draft, and give up what fails until it passes its *proof*: a run in a fresh sandbox, on the files that the task
//! began with. If something is left, the coding agent repairs the draft, and each of its files gets a stricter proof. The best file
//! that has passed is never given up.

mod prompt;
pub mod proof;
mod repair;
mod report;
mod suites;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use stratavore_journal::setup::{Files, SetupProgress};
use stratavore_proposal::{Draft, NOTHING_FOUND, Proposal, Suite};
use stratavore_proto::v1;
use stratavore_settings::project::{NAME, Settings, has_setup};

use self::proof::{Extent, Proof};
use super::evidence::{Attempt, Trial};
use super::own_edit::Means;
use super::verdict::Finding;

/// Half of what the project file may have.
const KNOWN_FAILURES_BYTES_MAX: usize = 32 << 10;
const NO_TESTS: &str = "# No tests were found. Add their command under `checks`.\n";

/// See [`v1::SetupOrder`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Order {
    pub repair: Repair,
    pub failing_tests: FailingTests,
    pub waive: Vec<String>,
    pub workspace_lines: Vec<String>,
    pub is_automatic: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Repair {
    #[default]
    WhenNeeded,
    Never,
    Always,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailingTests {
    #[default]
    Tolerate,
    Refuse,
    Record,
}

impl From<v1::SetupOrder> for Order {
    fn from(order: v1::SetupOrder) -> Self {
        Self {
            repair: match order.repair() {
                v1::SetupRepair::Unspecified => Repair::WhenNeeded,
                v1::SetupRepair::Never => Repair::Never,
                v1::SetupRepair::Always => Repair::Always,
            },
            failing_tests: match order.failing_tests() {
                v1::FailingTests::Unspecified => FailingTests::Tolerate,
                v1::FailingTests::Refuse => FailingTests::Refuse,
                v1::FailingTests::Record => FailingTests::Record,
            },
            waive: order.waive,
            workspace_lines: order.workspace_lines,
            is_automatic: order.is_automatic,
        }
    }
}

/// What is known before the first proof.
#[derive(Debug, Clone, Default)]
pub struct Situation {
    pub order: Order,
    pub proposal: Proposal,
    /// The committed or else the stored file, or nothing. The next are the files that were stored with it.
    pub existing: String,
    pub existing_files: Files,
    pub is_committed: bool,
    /// A file of the repository is never replaced.
    pub has_compose_file: bool,
    pub has_test_files: bool,
    pub means: Means,
    /// A person, or an interruption, has left a message for the coding agent.
    pub has_message: bool,
    /// Why the coding agent cannot be asked.
    pub model_refusal: Option<String>,
    /// Of an earlier run of the task.
    pub earlier: Option<SetupProgress>,
}

/// A destination that a sandbox has not reached.
#[derive(Debug, Clone)]
pub struct Refusal {
    pub target: String,
    pub reason: String,
    pub is_allowed_now: bool,
}

/// The world of a setup task.
pub trait Lab {
    /// Runs the task's first files with the draft in a fresh sandbox.
    fn try_out(&mut self, draft: &Draft, extent: &Extent) -> Attempt;
    /// Lets the first task take this trial for that of its base.
    fn keep_for_first_task(&self, draft: &Draft, trial: &Trial);
    fn refusals(&self) -> Vec<Refusal>;
    /// A file of the task's first files.
    fn read(&self, name: &str) -> Option<String>;
    /// Writes to the task's log.
    fn say(&mut self, text: &str);
    /// Keeps this even if the task is stopped.
    fn publish(&mut self, progress: &SetupProgress);
}

/// A draft with its proof, which may have failed.
#[derive(Debug, Clone, Default)]
struct Tried {
    draft: Draft,
    proof: Proof,
    is_by_agent: bool,
}

/// What the session has to do next.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Step {
    /// For the coding agent. Without one, the task ends.
    pub message: Option<String>,
    /// What the tree should have now.
    pub files: Files,
    /// Of the best proof, like the next.
    pub findings: Vec<Finding>,
    pub failure: Option<String>,
    /// Of the last step's files, for a pull request.
    pub description: String,
}

/// For a committed file that needs nothing.
#[must_use]
pub fn unchanged(text: String) -> SetupProgress {
    let checks = Draft::parse(text.clone(), Files::new()).unwrap_or_default().checks;
    SetupProgress {
        text,
        has_tests: !checks.commands.is_empty(),
        open_gates: checks.open_suites().map(|entry| entry.suite.clone()).collect(),
        had_committed_file: true,
        ..SetupProgress::default()
    }
}

#[derive(Debug)]
pub struct Setup<L> {
    lab: L,
    situation: Situation,
    notes: Vec<String>,
    known_failures: BTreeSet<String>,
    /// Tests remain that may need a service which was left out.
    lacks_services: bool,
    /// The destinations that were allowed after a proof had been refused them.
    retried: BTreeSet<String>,
    /// What the checks have printed that the rules have given up.
    given_up: Vec<String>,
    /// The rules' last draft, and what a repair has to account for.
    original: Tried,
    suites: Vec<Suite>,
    last: Tried,
    best: Option<Tried>,
    /// How many files the agent has handed in.
    rounds: u32,
}

impl<L: Lab> Setup<L> {
    pub fn new(lab: L, situation: Situation) -> Self {
        Self {
            lab,
            situation,
            notes: Vec::new(),
            known_failures: BTreeSet::new(),
            lacks_services: false,
            retried: BTreeSet::new(),
            given_up: Vec::new(),
            original: Tried::default(),
            suites: Vec::new(),
            last: Tried::default(),
            best: None,
            rounds: 0,
        }
    }

    /// Does all that takes no model.
    pub fn begin(&mut self) -> Step {
        if self.situation.earlier.as_ref().is_none_or(|earlier| earlier.failure.is_some()) {
            self.last.proof = Proof::failed("it was stopped before a draft had passed");
            self.publish();
        }
        self.arrange();
        let (start, files) = match self.situation.earlier.clone().filter(|earlier| earlier.failure.is_none())
        {
            Some(earlier) => (earlier.text, earlier.files),
            None => (self.situation.existing.clone(), self.situation.existing_files.clone()),
        };
        let own = Draft::parse(start.clone(), files.clone());
        self.situation.proposal.extends_checks = own.is_ok_and(|own| !own.checks.commands.is_empty());
        self.last = self.prove_and_adapt(&start, &files);
        self.last.is_by_agent = self.situation.earlier.as_ref().is_some_and(|earlier| earlier.is_by_agent);
        self.original = self.last.clone();
        self.suites = suites::of(&self.situation.proposal, &self.original);
        self.best = Some(self.last.clone()).filter(|tried| tried.proof.failure.is_none());
        if !self.needs_repair() {
            return self.finish();
        }
        if let Some(failure) = self.last.proof.failure.clone() {
            self.say(&failure);
        }
        let open = Vec::from_iter(self.last.draft.checks.open_suites().map(ToString::to_string));
        self.say_list("these gates of CI do not run:", &open);
        if let Some(why) = self.situation.model_refusal.clone() {
            self.say(&format!("warning: the coding agent was not asked to repair the file, because {why}"));
            return self.finish();
        }
        self.say("a coding agent is repairing the file");
        self.ask(self.first_message())
    }

    pub const fn lab(&self) -> &L {
        &self.lab
    }

    /// Whether the last proof has built an environment, with which the coding agent can begin.
    pub const fn is_installed(&self) -> bool {
        self.last.proof.is_installed
    }

    /// Takes from the proposal what the task's sandboxes cannot provide.
    fn arrange(&mut self) {
        let Situation { proposal, order, means, .. } = &mut self.situation;
        proposal.port = Some(false);
        proposal.extra_workspace_lines.clone_from(&order.workspace_lines);
        if !means.is_container {
            proposal.devcontainer = None;
        }
        if !means.has_docker {
            self.lacks_services = proposal.leave_out_containers("the project's sandboxes have no Docker");
        }
    }

    /// Tries again as long as there is something to give up.
    fn prove_and_adapt(&mut self, start: &str, files: &Files) -> Tried {
        let mut before: Option<Tried> = None;
        loop {
            let draft = match self.draft_of_rules(start, files) {
                Ok(draft) => draft,
                Err(why) => {
                    let draft = Draft::parse(start.into(), files.clone());
                    let draft = draft.unwrap_or_else(|_| Draft { text: start.into(), ..Draft::default() });
                    return Tried { draft, proof: Proof::failed(why), is_by_agent: false };
                }
            };
            if before.is_none() {
                self.situation.proposal.unapplied_notes(&draft).iter().for_each(|note| self.say(note));
            }
            let mut tried = self.prove(draft, &Extent::default(), before.as_ref());
            let Tried { draft, proof, .. } = &mut tried;
            let failed = self.situation.proposal.own_commands(&proof.failed_checks, &draft.workspace.env);
            let lost = self.situation.proposal.lost_steps(&failed).join("; ");
            let Some(failure) = &mut proof.failure else { return tried };
            if !lost.is_empty() {
                self.say(&format!(
                    "note: the checks may fail because this is left out of their CI job: {lost}"
                ));
                *failure += &format!("; its CI job also has {lost:.300}");
            }
            // A repair may make the tests pass, so one that was asked for comes first.
            let is_recorded = self.situation.order.repair != Repair::Always && self.record_failures(proof);
            if !is_recorded && !self.give_up(start, proof, &failed) {
                return tried;
            }
            before = Some(tried);
        }
    }

    fn draft_of_rules(&self, start: &str, files: &Files) -> Result<Draft, String> {
        let Situation { proposal, has_test_files, .. } = &self.situation;
        let draft = Draft::of(proposal, start, files.clone());
        let draft = draft.map_err(|error| format!("{NAME} cannot be brought up to date: {error}"))?;
        if !has_setup(draft.text.as_bytes()) && !has_test_files && proposal.ci_files.is_empty() {
            // Its record tells when the project has got tests.
            let text = format!("{NO_TESTS}{}", draft.text);
            let text = proposal.with_record(&text).unwrap_or(text);
            return Ok(Draft::parse(text, Files::new())?.with_cost_limit_of(&draft));
        }
        self.with_excuses(draft)
    }

    /// Adds the waivers and the known failures that the person has asked for.
    fn with_excuses(&self, mut draft: Draft) -> Result<Draft, String> {
        let is_waived = |suite: &String| {
            self.situation.order.waive.iter().any(|name| name.trim().eq_ignore_ascii_case(suite))
        };
        let waivers = BTreeSet::from_iter(
            draft.checks.open_suites().map(|entry| entry.suite.clone()).filter(is_waived),
        );
        let failures = &self.known_failures - &draft.checks.known_failures;
        let unusual = |key| format!("its `checks` section has a layout to which `{key}` cannot be added");
        if !waivers.is_empty() {
            let text = stratavore_proposal::with_waivers(&draft.text, &waivers);
            draft = Draft::parse(text.ok_or_else(|| unusual("waived"))?, draft.new_files)?;
        }
        if !failures.is_empty() {
            let text = stratavore_proposal::with_known_failures(&draft.text, &failures);
            draft = Draft::parse(text.ok_or_else(|| unusual("known_failures"))?, draft.new_files)?;
        }
        Ok(draft)
    }

    /// Returns whether any test was added to the known failures.
    fn record_failures(&mut self, proof: &Proof) -> bool {
        let new = &proof.failed_tests - &self.known_failures;
        if new.is_empty() || self.situation.order.failing_tests != FailingTests::Record {
            return false;
        }
        let bytes = self.known_failures.iter().chain(&new).map(|name| name.len() + "    - ''\n".len());
        if bytes.sum::<usize>() > KNOWN_FAILURES_BYTES_MAX {
            let count = new.len();
            self.say(&format!(
                "{count} failing tests are too many to record; the setup probably lacks something"
            ));
            return false;
        }
        self.say_failing(&new);
        self.known_failures.extend(new);
        self.say("trying again with the known failures");
        true
    }

    /// Returns whether the proposal has become smaller. `failed` are its own commands.
    fn give_up(&mut self, start: &str, proof: &Proof, failed: &[String]) -> bool {
        // Tests that are known to fail would also fail without measuring coverage.
        if !proof.failed_tests.is_empty() && self.situation.proposal.requires(failed) {
            return false;
        }
        let proposal = self.situation.proposal.clone();
        let text_of = |proposal: &Proposal| proposal.update(start).ok().map(|new| new.text);
        let differs = |other: &Proposal| text_of(other) != text_of(&proposal);
        let has_own_setup = !Settings::parse(start.as_bytes()).is_ok_and(|own| own.setup.is_none());
        let step = proof.failed_step.filter(|_| !has_own_setup);
        let measuring =
            |one: &Proposal| one.checks.iter().filter(|check| check.without_coverage.is_some()).count();
        let (smaller, fate) = if let Some(smaller) = proposal.without(failed).filter(differs) {
            if measuring(&smaller) < measuring(&proposal) {
                self.say("trying again without measuring coverage");
            }
            let unusable =
                "a check that already fails on the unchanged code cannot judge a task, so it is left out";
            let fate = match (smaller.failing == proposal.failing, smaller.not_run == proposal.not_run) {
                (true, true) => None,
                (true, false) => Some(
                    "those tests may need a service that was left out, so they are listed as not run".into(),
                ),
                (false, true) => Some(unusable.into()),
                (false, false) => Some(format!("{unusable} and listed as not run")),
            };
            (smaller, fate)
        } else if let Some(smaller) = step.and_then(|step| proposal.without_setup_step(step)).filter(differs)
        {
            let failure = proof.failure.as_deref().unwrap_or_default();
            (smaller, Some(format!("{failure}; the main tests do not need it, so it is left out")))
        } else {
            return false;
        };
        if let Some(fate) = fate {
            self.say_output(&proof.output);
            self.say(&fate);
            self.given_up.push(proof.details.clone());
        }
        self.situation.proposal = smaller;
        true
    }

    /// Proves the draft, which the repository's formatter may change. What has passed `before` need not run again.
    fn prove(&mut self, mut draft: Draft, extent: &Extent, before: Option<&Tried>) -> Tried {
        let Situation { means, existing, order, has_test_files, .. } = self.situation.clone();
        let misses_tests = has_test_files && !has_setup(existing.as_bytes());
        let untried = if draft.workspace.services.is_some() && !means.has_docker {
            Some(Proof::failed(
                "its services cannot be started, because the project's sandboxes have no Docker",
            ))
        } else if draft.is_empty() && (!has_setup(draft.text.as_bytes()) || misses_tests) {
            Some(Proof::failed(NOTHING_FOUND))
        } else {
            draft.is_empty().then(Proof::default)
        };
        if let Some(proof) = untried {
            return Tried { draft, proof, is_by_agent: false };
        }
        let place = if means.is_container { "container" } else { "sandbox" };
        let indented = draft.text.trim_end().replace('\n', "\n  ");
        self.lab.say(&format!("testing this configuration in a fresh {place}:\n  {indented}"));
        let before = before.map(|tried| (&tried.draft, &tried.proof));
        let extent = Extent { formats: draft.text != existing, ..extent.clone() }.after(before, &draft);
        let mut proof = loop {
            let attempt =
                self.lab.try_out(&draft, &extent).map(|trial| extent.complete(trial, before, &draft));
            // A task has to see a failure for itself, since its sandboxes may differ in what they can reach.
            if let Ok(trial) = &attempt
                && trial.setup_failure.is_none()
                && trial.failures().next().is_none()
            {
                self.lab.keep_for_first_task(&draft, trial);
            }
            let proof = Proof::of(&draft, attempt);
            let allowed = self.lab.refusals().into_iter().filter(|refusal| refusal.is_allowed_now);
            let known = self.retried.len();
            self.retried.extend(allowed.map(|refusal| refusal.target));
            if self.retried.len() == known || (proof.failure.is_none() && proof.preview_failure.is_none()) {
                break proof;
            }
            self.say("trying again with the allowed destinations");
        };
        proof.explain_by_services(&draft, self.lacks_services);
        if order.failing_tests == FailingTests::Tolerate {
            proof.tolerate_failing_tests();
        }
        if let Some(formatted) = proof.facts.formatted(&draft) {
            self.say("the repository's formatter has changed the layout, so the formatted file is tested");
            draft = formatted;
        } else if proof.facts.is_format_refused {
            self.say(
                "note: the repository's formatter would change the meaning of the file, so it is not applied",
            );
        }
        proof.describe().iter().for_each(|line| self.say(line));
        if let Some(failure) = proof.preview_failure.clone() {
            self.say(&format!("the preview has failed: {}; its log ends with:", failure.what));
            self.say_output(&failure.output);
        }
        Tried { draft, proof, is_by_agent: false }
    }

    fn needs_repair(&self) -> bool {
        let Situation { order, proposal, existing, has_test_files, .. } = &self.situation;
        let Tried { draft, proof, .. } = &self.last;
        // What the file has lacked before, a person or an earlier repair has left so.
        let is_new = !has_setup(existing.as_bytes()) || order.repair == Repair::Always;
        let listed = Draft::parse(existing.clone(), Files::new()).unwrap_or_default().checks.not_run;
        let has_open_gate =
            draft.checks.open_suites().any(|open| is_new || listed.iter().all(|old| old.suite != open.suite));
        let may_miss_tests = *has_test_files && proposal.finds_no_tests(draft);
        let may_miss_preview = proposal.lacks_preview && draft.preview.is_none();
        let has_flaws = !proof.failed_tests.is_empty() || !proof.facts.changed_files.is_empty();
        order.repair != Repair::Never
            && (self.situation.has_message
                || proof.failure.is_some()
                || proof.preview_failure.is_some()
                || has_open_gate
                || (is_new && (may_miss_tests || may_miss_preview || has_flaws)))
    }

    fn ask(&mut self, message: String) -> Step {
        self.publish();
        Step { message: Some(message), files: self.last.draft.files(), ..Step::default() }
    }

    /// Ends with the best file.
    pub fn finish(&mut self) -> Step {
        let outcome = self.outcome().clone();
        if self.best.is_some() {
            if let Some(why) = self.last.proof.failure.clone() {
                self.say(&format!(
                    "note: the last repair has failed, so the file from before it is used: {why}"
                ));
            }
            if outcome.is_by_agent {
                for text in suites::compare(&self.suites, &self.original, &outcome) {
                    self.say(&text);
                }
            }
        } else if self.situation.order.failing_tests != FailingTests::Record {
            self.say_failing(&outcome.proof.failed_tests);
        }
        for text in self.warnings() {
            self.lab.say(&text);
        }
        self.publish();
        let Tried { draft, proof, .. } = outcome;
        let files = if draft.text.is_empty() { Files::new() } else { draft.files() };
        let description = self.describe_outcome();
        Step { message: None, files, findings: proof.findings, failure: proof.failure, description }
    }

    fn outcome(&self) -> &Tried {
        self.best.as_ref().unwrap_or(&self.last)
    }
}
