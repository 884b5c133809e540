//! What a run is to do around its program.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use stratavore_adapter::{Kind, Mode, Start};
use stratavore_checkpoint::{BaseRule, CheckSettings, PreviewSettings};
use stratavore_journal::assessment::Opinion;
use stratavore_journal::change::{Run, Target};
use stratavore_journal::publishing::{CommitRules, MergedPull};
use stratavore_journal::{Strays, Terms, names};
use stratavore_proto::model_api::ModelApi;
use stratavore_proto::v1::{self, change_action};
use stratavore_settings::project::{Check, NAME, checks_to_run};
use stratavore_test_report::{Policy, TestHistory};

use super::SetupPlan;
use crate::sessions::core::check_runs::{Origin, RunOrder, Scope};
use crate::sessions::core::own_edit::FirstWorkspace;
use crate::sessions::core::project_setup::proof::Extent;
use crate::sessions::core::verdict::DEFAULT_ROUNDS;

/// The part of a run's plan that concerns checks and publishing.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Work {
    /// Whether the session gets a result. This run can still be a chat.
    pub is_task: bool,
    /// The run only proposes a plan, so nothing is checked, assessed or committed.
    pub is_planning: bool,
    /// See [`v1::ResumeChoices::fresh`].
    pub is_fresh: bool,
    /// See [`v1::LaunchChoices::task_if_checked`].
    pub task_if_checked: bool,
    /// The tree is not the project's own directory.
    pub owns_tree: bool,
    /// Set in the first run of a task that starts from the files of others. It has their names, unless the files are more than their work.
    pub handed_by: Option<Vec<String>>,
    /// Those of the launch, like `rounds`.
    pub checks: Vec<String>,
    pub rounds: Option<u32>,
    /// By the runner's earlier runs.
    pub rounds_used: u32,
    /// From the session's earlier runs.
    pub strays: Strays,
    pub terms: Terms,
    pub publishing: Option<Publishing>,
    /// What the model has stated in an earlier run that has not come to its commit.
    pub commit_message: Option<String>,
    /// The title that the model has stated for work that has never been published.
    pub title: Option<String>,
    pub action: Option<Action>,
    /// The upload with the commits that the launch pushes. With a message, the run has no `action`.
    pub pushed_pack: Option<String>,
    pub check_run: Option<CheckRun>,
    /// See [`v1::RunnerStart::model_refusal`].
    pub model_refusal: Option<String>,
    /// Set once the tree is in place, like the next.
    pub target: Option<Target>,
    pub base_rule: Option<BaseRule>,
    /// A commit with the files that the session began with, including uncommitted ones. Set only if [`Self::may_try_first_files`].
    pub first_files: Option<String>,
    /// The run begins by moving the work on top of this. `target` was then fetched after the merge.
    pub merged: Option<MergedPull>,
    /// From the session's earlier runs.
    pub test_history: TestHistory,
    /// The model APIs that its coding agent can use. Checks get neither their logins nor their URLs.
    pub model_apis: Vec<String>,
    /// Its project has database servers, and it has no sandbox to run them in.
    pub lacks_private_network: bool,
    pub assessing: Assessing,
    pub purpose: Purpose,
    /// For [`Purpose::Checks`].
    pub order: RunOrder,
    /// For [`Purpose::Checks`], after the checks.
    pub tried_preview: Option<PreviewSettings>,
    /// For [`Purpose::Checks`], if the trial is the proof of a setup task.
    pub proof: Option<Extent>,
    /// Set if the run sets the project up.
    pub setup: Option<Box<SetupPlan>>,
    /// An earlier run has done so. Its request is then fulfilled, even if no model has seen it.
    pub is_after_setup: bool,
    /// The project's stored setup as it is now. [`Terms::source`] has the one that the session uses.
    pub stored_setup: stratavore_journal::setup::Files,
    /// It was launched on files without a setup of their own.
    pub uses_setup: bool,
    /// Set if an edit of the project's file counts for the checks, and is proved.
    pub first_workspace: Option<Box<FirstWorkspace>>,
}

/// What a task has done to the known failures in the project's file. See [`Policy`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ListEdits {
    pub(crate) withdrawn: BTreeSet<String>,
    pub(crate) relisted: BTreeSet<String>,
}

/// See [`v1::CheckRunOrder`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckRun {
    pub task: String,
    #[serde(alias = "excuses_base")]
    pub is_base_published: bool,
    pub is_committed: bool,
    pub merge: Option<MergeOrder>,
}

/// See [`v1::MergeOrder`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MergeOrder {
    pub target: String,
    pub heads: Vec<String>,
    pub tree: String,
}

/// See [`v1::ChangeAction`]. An update merges [`Work::target`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    Check,
    Fetch { url: String, branch: Option<String> },
    Upload { branch: String, commit: String, pack: String },
    Push,
}

impl From<change_action::Action> for Action {
    fn from(message: change_action::Action) -> Self {
        match message {
            change_action::Action::Check(_) => Self::Check,
            change_action::Action::Push(_) => Self::Push,
            change_action::Action::Fetch(v1::FetchedBranch { url, branch }) => Self::Fetch { url, branch },
            change_action::Action::Upload(v1::UploadedBranch { branch, commit, pack }) => {
                Self::Upload { branch, commit, pack }
            }
        }
    }
}

/// See [`v1::Publishing`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Publishing {
    pub contribution: String,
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
    /// The tip of the base, also if it is not to be merged.
    pub fetched_base: Option<String>,
    pub rules: CommitRules,
    /// What the session has not been given of its forge, and why.
    pub omissions: Vec<String>,
}

impl Publishing {
    /// In a stack, the base may have changed since the launch, and each run moves the change onto it.
    pub(in crate::sessions) fn take_rules(&mut self, mut rules: CommitRules, is_guarded: bool) {
        if let Some(stack) = &mut rules.stack {
            stack.onto.take_if(|_| stack.needs_guard && !is_guarded);
            self.merges_base = stack.onto.is_some();
            if let Some(onto) = &stack.onto {
                self.base.clone_from(onto);
            }
        }
        self.rules = rules;
    }

    /// Whether its base is the branch of a pull request below it.
    pub(in crate::sessions) fn has_unmerged_base(&self) -> bool {
        self.rules.stack.as_ref().is_some_and(|stack| stack.is_unmerged)
    }
}

impl From<v1::Publishing> for Publishing {
    fn from(message: v1::Publishing) -> Self {
        Self {
            contribution: message.pull,
            url: message.url,
            branch: message.branch,
            base: message.base,
            pushed: message.pushed,
            subject: message.subject,
            requester: message.requester,
            merges_base: message.merges_base,
            settings_branch: message.settings_branch,
            ..Self::default()
        }
    }
}

impl Work {
    pub(in crate::sessions) fn new(request: &v1::RunnerStart, spec: &v1::SessionSpec, start: &Start) -> Self {
        let check_run = request.check_run.clone().map(|order| CheckRun {
            task: order.task,
            is_base_published: order.excuses_base,
            is_committed: order.is_committed,
            merge: order.merge.map(|v1::MergeOrder { target, heads, tree }| MergeOrder {
                target,
                heads,
                tree,
            }),
        });
        let asked = spec.action.as_ref().and_then(|asked| asked.action.clone());
        let pushed_pack = match &asked {
            Some(change_action::Action::Push(push)) => Some(push.pack.clone()),
            _ => None,
        };
        let asked = asked.filter(|_| spec.message.is_empty());
        let v1::Checks { commands, rounds } = spec.checks.clone().unwrap_or_default();
        let is_plain = asked.is_none() && check_run.is_none() && spec.publishing.is_none() && !spec.plan;
        let order = spec.setup.clone().filter(|_| is_plain);
        Self {
            setup: order.map(|order| Box::new(SetupPlan { order: (*order).into(), ..SetupPlan::default() })),
            stored_setup: crate::sessions::stored_setup::files_of(request.stored_setup.as_ref()),
            uses_setup: spec.uses_setup,
            is_planning: spec.plan,
            is_task: start.mode == Mode::Task
                || spec.plan
                || spec.mode == Mode::Task.name()
                || (start.kind == Kind::Command && !start.command.is_empty()),
            task_if_checked: spec.task_if_checked,
            checks: commands,
            rounds,
            model_apis: start
                .kind
                .coding_agent()
                .iter()
                .flat_map(|agent| agent.apis)
                .map(|api| (*api).into())
                .collect(),
            publishing: spec.publishing.clone().map(Into::into),
            is_fresh: spec.is_fresh,
            action: if check_run.is_some() { Some(Action::Check) } else { asked.map(Into::into) },
            pushed_pack,
            check_run,
            model_refusal: request.model_refusal.clone(),
            ..Self::default()
        }
    }

    pub(in crate::sessions) fn is_update(&self) -> bool {
        matches!(self.action, Some(Action::Fetch { .. } | Action::Upload { .. }))
    }

    /// Whether the run is there to merge an update or a push, and has no request for the model.
    pub(in crate::sessions) fn only_merges(&self) -> bool {
        self.is_update() || self.action == Some(Action::Push)
    }

    pub(in crate::sessions) fn merge_order(&self) -> Option<&MergeOrder> {
        self.check_run.as_ref()?.merge.as_ref()
    }

    /// Otherwise the run starts no program, and leaves waiting messages to a later one.
    pub(in crate::sessions) fn may_call_model(&self) -> bool {
        self.action != Some(Action::Check) && self.model_refusal.is_none()
    }

    /// How often failures may go back to the model.
    pub(super) fn rounds_max(&self) -> u32 {
        self.rounds.or(self.terms.checks.rounds).unwrap_or(DEFAULT_ROUNDS)
    }

    /// Whether the base is a commit of a pull request's target, whose tip the checks may have been read from.
    pub(super) fn has_published_base(&self) -> bool {
        self.publishing.is_some() || self.check_run.as_ref().is_some_and(|run| run.is_base_published)
    }

    /// Whether a failed check may have to be tried on the session's first files.
    pub(in crate::sessions) fn may_try_first_files(&self) -> bool {
        self.owns_tree
            && !self.has_published_base()
            && self.terms.first_commit.is_some()
            && !self.terms.checks.commands.is_empty()
    }

    /// Whether the evidence is for a commit that the files are in.
    pub(in crate::sessions) fn assesses_commit(&self) -> bool {
        self.publishing.is_some() || self.check_run.as_ref().is_some_and(|run| run.is_committed)
    }

    /// What the journal records about this run. Call it once the terms are known.
    pub(in crate::sessions) fn describe_run(&self, start: &Start) -> Run {
        // Rounds and time limits do not change what a result says about the files.
        let checks = CheckSettings { rounds: None, timeout: None, ..self.all_checks() };
        let digest = || {
            names::with_content_hash(
                "",
                &serde_json::to_vec(&(&checks, &self.terms.problem)).unwrap_or_default(),
            )
        };
        Run {
            checks: self.has_check_commands().then(digest),
            is_task: self.is_task,
            is_update: self.only_merges(),
            runs_command: start.kind == Kind::Command && !start.is_woken,
            foreign_tip: self
                .publishing
                .as_ref()
                .and_then(|publishing| publishing.branch_tip.clone().filter(|tip| *tip != publishing.pushed)),
        }
    }

    /// Call it once the terms are known.
    pub(in crate::sessions) fn settle_mode(&mut self, start: &mut Start) {
        if self.task_if_checked && self.has_check_commands() {
            self.is_task = true;
            if start.message.is_some() {
                start.mode = Mode::Task;
            }
        }
    }

    pub(in crate::sessions) fn has_check_commands(&self) -> bool {
        !self.checks.is_empty() || !self.terms.checks.commands.is_empty() || self.terms.problem.is_some()
    }

    /// For the model. `None` if nothing will be checked.
    pub(in crate::sessions) fn describe_checks(&self) -> Option<String> {
        let commands = Vec::from_iter(
            self.planned_checks()
                .map(|(check, _)| stratavore_adapter::mail::quoted(&format!("{:.500}", check.command()))),
        );
        let known = (!self.terms.checks.known_failures.is_empty()).then(|| format!("\nThe tests under `known_failures` in {NAME} fail already, and do not count. If your task is to fix some of them, remove their entries; they then have to pass. If you move one, update its entry. Adding an entry has no effect."));
        (self.is_task && !commands.is_empty()).then(|| {
            format!(
                "When you have finished, these checks judge your work, and all must pass:\n{}{}",
                commands.join("\n"),
                known.unwrap_or_default()
            )
        })
    }

    /// With the commands of the launch.
    pub(in crate::sessions) fn all_checks(&self) -> CheckSettings {
        CheckSettings {
            commands: [&self.terms.checks.commands[..], &self.checks].concat(),
            ..self.terms.checks.clone()
        }
    }

    /// Whether the run can ask for an assessment. Without checks, it does so only for an edit of the project's file.
    pub(in crate::sessions) fn is_assessed(&self) -> bool {
        self.is_always_assessed() || self.has_fresh_proofs()
    }

    pub(super) fn has_fresh_proofs(&self) -> bool {
        self.is_task && self.assessing.gathers_evidence && self.first_workspace.is_some()
    }

    /// Whether these changed files need a proof in a fresh sandbox.
    pub(in crate::sessions) fn needs_proof(&self, changed: &BTreeSet<String>) -> bool {
        self.has_fresh_proofs() && changed.contains(NAME)
    }

    pub(super) fn is_always_assessed(&self) -> bool {
        self.is_task
            && (self.assessing.reviewer.is_some()
                || (self.assessing.gathers_evidence && self.has_check_commands()))
    }

    fn has_checks(&self) -> bool {
        self.has_check_commands() || !self.terms.conflicts.is_empty()
    }

    /// Those of the project come first.
    pub(super) fn planned_checks(&self) -> impl Iterator<Item = (Check, Origin)> {
        let of_project = self.terms.checks.checks().filter(|check| !self.checks.contains(&check.command()));
        of_project
            .map(|check| (check, Origin::Project))
            .chain(self.checks.iter().map(|command| (Check::plain(command), Origin::Launch)))
    }

    /// Whether checks run without the variable `name`, which the session has.
    pub(super) fn hides_from_checks(&self, name: &str) -> bool {
        let is_of = |api: ModelApi| {
            api.is_login_variable(name)
                || name.trim_start_matches("STRATAVORE_REPLACED_") == api.url_variable()
        };
        (name == "PORT" && self.terms.checks.port == Some(false))
            || self.model_apis.iter().filter_map(|api| ModelApi::parse(api)).any(is_of)
    }

    pub(in crate::sessions) fn policy(
        &self,
        ListEdits { withdrawn, relisted }: ListEdits,
        changed_files: Option<BTreeSet<String>>,
    ) -> Policy {
        Policy {
            known_failures: self.terms.checks.known_failures.clone(),
            withdrawn,
            relisted,
            excuses_base: true,
            changed_files,
        }
    }

    /// Which checks these changed files need.
    pub(in crate::sessions) fn scopes(&self, changed: &BTreeSet<String>) -> Vec<Scope> {
        let checks = Vec::from_iter(self.planned_checks().map(|(check, _)| check));
        checks_to_run(&checks, changed)
            .into_iter()
            .map(|runs| if runs { Scope::Whole } else { Scope::Skip })
            .collect()
    }

    /// Whether a run in a fresh sandbox can stand in for the checks in the session. Those of a plain command may look at what it has left running.
    pub(in crate::sessions) fn tries_fresh_first(&self, start: &Start) -> bool {
        self.is_task
            && self.assessing.gathers_evidence
            && self.has_check_commands()
            && self.terms.problem.is_none()
            && (start.kind != Kind::Command || self.check_run.is_some())
    }

    /// Whether something follows the program's end. A plain command is a task also on a terminal, unless it is just the shell.
    pub(in crate::sessions) fn follows(&self, start: &Start) -> bool {
        match start.kind {
            _ if self.is_planning => false,
            _ if self.action.is_some() || self.setup.is_some() => true,
            Kind::Command => self.publishing.is_some() || (self.has_checks() && !start.command.is_empty()),
            // Without a driver the program would replace this process, and nobody would see what it leaves running.
            kind => {
                start.mode == Mode::Task
                    && (self.publishing.is_some()
                        || self.has_checks()
                        || self.is_always_assessed()
                        || !kind.has_driver(&start.command, start.mode))
            }
        }
    }
}

/// What an entry point is started for. All but the first are in a fresh sandbox.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    #[default]
    Session,
    Checks,
    Review,
}

/// What the project asks for a sandboxed task (rule G8).
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Assessing {
    pub gathers_evidence: bool,
    pub reviewer: Option<Reviewer>,
    pub has_memory_limit: bool,
}

/// See [`v1::Reviewer`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Reviewer {
    pub profile: String,
    pub kind: Kind,
    pub command: Vec<String>,
    pub instructions: String,
    pub timeout: Duration,
    pub problem: Option<String>,
}

impl Assessing {
    pub(in crate::sessions) fn of(start: &v1::RunnerStart) -> Self {
        let Some(sandbox) = &start.sandbox else { return Self::default() };
        let convert =
            |v1::Reviewer { profile, agent, command, instructions, timeout_ms, problem }| Reviewer {
                kind: Kind::parse(&agent).unwrap_or_default(),
                timeout: Duration::from_millis(timeout_ms),
                profile,
                command,
                instructions,
                problem,
            };
        Self {
            gathers_evidence: sandbox.gathers_evidence,
            reviewer: sandbox.reviewer.clone().map(convert),
            has_memory_limit: start.memory_bytes > 0,
        }
    }
}

impl Reviewer {
    pub(in crate::sessions) fn failure(&self, why: &str) -> Opinion {
        Opinion { profile: self.profile.clone(), problem: Some(why.into()), ..Opinion::default() }
    }

    /// A new conversation, which may do no more than that of the `author`.
    pub(in crate::sessions) fn start(&self, author: &Start) -> Start {
        let mut start = Start {
            kind: self.kind,
            command: self.command.clone(),
            instructions: self.instructions.clone(),
            session: uuid::Uuid::new_v4().to_string(),
            name: author.name.clone(),
            secrets: author.secrets.clone(),
            unattended: author.unattended,
            lacks_web_tools: author.lacks_web_tools,
            has_egress_list: author.has_egress_list,
            is_guarded: author.is_guarded,
            retry: author.retry,
            ..Start::default()
        };
        start.wake();
        start.brief(String::new());
        start
    }
}
