//! Gives the loops of one project the replicated state, the store, git and the hosts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use stratavore_checkpoint::{
    Examination, Merge, Push, Remote, Restack, Signer, Target, TargetSurvey, Workbench,
};
use stratavore_contributions::loops::{Cluster, Failure, Result};
use stratavore_contributions::merge_checks::Progress;
use stratavore_contributions::{Act, Contribution, Facts, Orders, Question, Run, Setting, Turn};
use stratavore_forge::{Account, SigningKey};
use stratavore_journal::publishing::Image;
use stratavore_model::command::{
    AdvancePull, AnswerQuestion, PullLaunch, RecordPoll, ResetBudget, SetBudget,
};
use stratavore_model::forge::{ContributionRecord, Publishing};
use stratavore_model::inbox::{ALLOW, OPTIONS, QuestionContent};
use stratavore_model::session::check_run;
use stratavore_model::spending::{Action, Period, Unit, Window};
use stratavore_model::{Actor, Command, Entry, ProjectFile, ProjectName, Rejected, SessionRecord};

use super::secrets::Secrets;
use super::{facts, launch, merge_checks};
use crate::convert::id;
use crate::error::ApiError;
use crate::project_file::starts_from_repository;
use crate::sessions::Sessions;
use crate::sessions::check_runs::{Files, needs_model_key};
use crate::sessions::merged::merged_pull;
use crate::sessions::repositories::GitFailure;
use crate::term::Term;

/// For a commit in a live session, which includes a fetch and a checkpoint.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(300);
/// Other pull requests wait meanwhile, so hooks that take longer get a run of the session.
const RESTING_COMMIT_TIMEOUT: Duration = Duration::from_secs(60);
const CONFLICTS_EXIT_CODE: i32 = 3;

pub(super) struct ProjectCluster {
    pub(super) term: Term,
    pub(super) sessions: Sessions,
    pub(super) project: ProjectName,
    /// Saves parsing the notes of rows that have not changed.
    parsed: Mutex<BTreeMap<String, Arc<Contribution>>>,
}

fn transient(error: impl std::fmt::Display) -> Failure {
    Failure::Transient(error.to_string())
}

fn refused(Rejected { message, next, .. }: Rejected) -> Failure {
    Failure::Refused(if next.is_empty() { message } else { format!("{message}; {next}") })
}

impl From<GitFailure> for Failure {
    fn from(failure: GitFailure) -> Self {
        match failure {
            GitFailure::Passing(reason) => Self::Transient(reason),
            GitFailure::Refused(reason) => Self::Refused(reason),
            GitFailure::Workflows { cause, answer } => Self::Workflows { cause, answer },
        }
    }
}

#[derive(Debug)]
struct BotSigner {
    account: Account,
    key: SigningKey,
}

impl Signer for BotSigner {
    fn committer(&self) -> String {
        format!("{} <{}>", self.account.name, self.account.email)
    }

    fn sign(&self, text: &[u8]) -> std::io::Result<String> {
        self.key.sign(text)
    }
}

impl ProjectCluster {
    pub(super) fn new(term: Term, sessions: Sessions, project: ProjectName) -> Self {
        Self { term, sessions, project, parsed: Mutex::default() }
    }

    fn parse(&self, row: &ContributionRecord) -> Option<Arc<Contribution>> {
        let mut parsed = self.parsed.lock();
        if parsed.get(&row.id).is_none_or(|contribution| contribution.revision != row.revision) {
            let contribution = Contribution::of_row(row).inspect_err(
                |error| tracing::error!(contribution = row.id, %error, "a later release has written this contribution; update this node"),
            );
            parsed.insert(row.id.clone(), Arc::new(contribution.ok()?));
        }
        parsed.get(&row.id).cloned()
    }

    async fn propose(&self, command: Command) -> Result<()> {
        let reply = Box::pin(self.term.propose(command)).await.map_err(transient)?.reply;
        reply.into_result().map(drop).map_err(|refusal| match refusal.field.as_deref() {
            _ if refusal.code == AdvancePull::OUTDATED => Failure::Outdated,
            Some("launch") => refused(refusal),
            _ => transient(refusal.message),
        })
    }

    fn session(&self, contribution: &Contribution) -> Result<SessionRecord> {
        self.term
            .raft
            .read(|state| facts::session_of(state, &self.project, contribution).cloned())
            .ok_or(Failure::Outdated)
    }

    async fn remote(&self, writes: bool) -> Result<Remote> {
        let forge =
            self.term.raft.read(|state| state.forge(&self.project).cloned()).ok_or(Failure::Outdated)?;
        let login = self.sessions.forges.client(&forge)?.git_login(writes).await?;
        Ok(self.sessions.forges.remote(&self.project, forge.login.git_url, Some(login)).await?)
    }

    /// Gives a session's first run the quotas and the `claude` section of the repository's file. Its later runs keep them.
    async fn with_project_file(&self, mut pull: PullLaunch) -> PullLaunch {
        let spec = &mut pull.launch.spec;
        if self.term.raft.read(|state| starts_from_repository(state, &self.project, spec)) {
            let fetched = self.sessions.repository_file(&self.project).await;
            for warning in &fetched.warnings {
                tracing::warn!(project = %self.project, warning, "an issue's task starts without the current project file");
            }
            spec.file = fetched.file.filter(|file| *file != ProjectFile::default()).map(Box::new);
            let lacks_file = false;
            let uses_setup = self.sessions.relies_on_setup(&self.project, spec, lacks_file).await;
            if let Some(session) = &mut spec.session {
                session.uses_setup = uses_setup;
            }
        }
        pull
    }

    async fn signer(&self) -> Result<Option<Arc<dyn Signer>>> {
        let forge =
            self.term.raft.read(|state| state.forge(&self.project).cloned()).ok_or(Failure::Outdated)?;
        let Some(key) = &forge.rules.signing_key else { return Ok(None) };
        let account = self.sessions.forges.client(&forge)?.account().await?;
        Ok(Some(Arc::new(BotSigner { account, key: SigningKey::parse(key.reveal())? })))
    }

    /// The check run that spares the session `run`, if there can be one.
    async fn check_run_for(&self, contribution: &Contribution, run: &Run) -> Result<Option<PullLaunch>> {
        let declined = |why: &str| {
            tracing::info!(pull = contribution.id, why, "the session checks its files itself");
            Ok(None)
        };
        if !run.only_checks {
            return Ok(None);
        }
        if !run.is_committed {
            return declined("they need a commit or a merge");
        }
        let task = self.session(contribution)?;
        let person = Actor::User(id::parse("person", &run.person).map_err(refused)?);
        if !self.term.raft.read(|state| task.can_use_check_run(state)) {
            return declined("a check run cannot stand in for it");
        }
        if self.term.raft.read(|state| needs_model_key(state, &task, &person)) {
            return declined("its checks get a model key");
        }
        let files = Files::Checkpoint(&task.summary.checkpoint);
        match self.sessions.plan_check_run(&task, &person, files, run.is_committed).await {
            Ok(launch) => Ok(Some(PullLaunch { person, launch })),
            Err(ApiError::Rejected(refusal)) => declined(&refusal.message),
            Err(error) => Err(transient(error)),
        }
    }

    fn secrets(&self, session: &SessionRecord) -> Secrets {
        self.term.raft.read(|state| Secrets::of(state, session))
    }

    /// What the person would send from the command line.
    fn commands(&self, contribution: &Contribution, question: String, act: Act) -> Vec<Command> {
        let answer = |id, choice: &str| {
            vec![Command::AnswerQuestion(AnswerQuestion {
                id,
                choice: choice.into(),
                text: String::new(),
                through: "message".into(),
            })]
        };
        match act {
            Act::Allow(id) => {
                let is_about_cost =
                    self.term.raft.read(|state| state.question(&id).is_some_and(|row| row.concern.is_some()));
                answer(id, if is_about_cost { stratavore_model::inbox::concern::CONTINUE } else { ALLOW })
            }
            Act::Choose(choice) => answer(question, choice),
            Act::SetBudget(unit, amount) => {
                let payer = self.session(contribution).map(|session| session.payer());
                let scope = format!("session:{}", payer.ok().or(contribution.session).unwrap_or_default());
                let budget = self.facts(contribution).session.unwrap_or_default().budget;
                let other = match unit {
                    Unit::Tokens => budget.micro_usd.map(|_| Unit::MicroUsd),
                    Unit::MicroUsd => budget.tokens.map(|_| Unit::Tokens),
                };
                let remove = other.map(|_| {
                    Command::ResetBudget(ResetBudget {
                        scope: scope.clone(),
                        period: Some(Period::Total),
                        unit: other,
                        remove: true,
                    })
                });
                let set = SetBudget {
                    scope,
                    period: Period::Total,
                    unit,
                    amount,
                    action: Some(Action::Stop),
                    time_zone: "UTC".into(),
                    window: Window::TOTAL,
                };
                [Command::SetBudget(set)].into_iter().chain(remove).collect()
            }
        }
    }
}

impl Cluster for ProjectCluster {
    fn now_ms(&self) -> u64 {
        self.term.now().0
    }

    async fn pause(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    fn setting(&self) -> Option<Setting> {
        self.term.raft.read(|state| crate::forges::setting(state, &self.project))
    }

    fn contributions(&self) -> Vec<Arc<Contribution>> {
        self.term.raft.read(|state| {
            let contributions =
                Vec::from_iter(state.contributions_of(&self.project).filter_map(|row| self.parse(row)));
            let mut parsed = self.parsed.lock();
            if parsed.len() > contributions.len() {
                parsed.retain(|id, _| state.contribution(id).is_some());
            }
            contributions
        })
    }

    fn contribution(&self, id: &str) -> Option<Arc<Contribution>> {
        self.term.raft.read(|state| self.parse(state.contribution(id)?))
    }

    fn facts(&self, contribution: &Contribution) -> Facts {
        self.term.raft.read(|state| facts::of(state, &self.project, contribution, self.term.now()))
    }

    async fn commit(&self, contribution: &Contribution, facts: &Facts, orders: Orders) -> Result<()> {
        let Orders { run, messages, stops, withdraws, asks, merge_check } = orders;
        let build = |run| {
            self.term
                .raft
                .read(|state| launch::build(state, &self.sessions.config, &self.project, contribution, run))
        };
        let launch = match run {
            Some(run) => match Box::pin(self.check_run_for(contribution, &run)).await? {
                Some(check_run) => Some(check_run),
                None => Some(Box::pin(self.with_project_file(build(run).map_err(refused)?)).await),
            },
            None => {
                let build = |order| {
                    self.term.raft.read(|state| {
                        merge_checks::launch(state, &self.sessions.config, &self.project, order)
                    })
                };
                merge_check.map(build).transpose().map_err(refused)?
            }
        };
        let step = Box::new(AdvancePull {
            id: contribution.id.clone(),
            project: self.project.clone(),
            revision: contribution.revision,
            runner: facts.session.as_ref().and_then(|session| session.runner),
            status: contribution.status.clone(),
            notes: contribution.notes.to_json(),
            adopts: contribution.session,
            measures: contribution.measures(),
            launch,
            asks: asks.map(|Question { text, choices }| QuestionContent {
                kind: OPTIONS.into(),
                text,
                choices,
                hidden: true,
                ..QuestionContent::default()
            }),
            messages,
            stops,
            withdraws,
        });
        self.propose(Command::AdvancePull(step)).await
    }

    async fn record(&self, poll: RecordPoll) -> Result<()> {
        self.propose(Command::RecordPoll(poll)).await
    }

    async fn find_session(&self, contribution: &Contribution) -> Result<()> {
        let id = contribution.session.unwrap_or_default();
        let is_found = Box::pin(self.sessions.adopt_for_pull(id)).await.map_err(transient)?;
        if is_found { Ok(()) } else { Err(transient("the store does not have all of the session")) }
    }

    async fn commit_tree(&self, contribution: &Contribution, merges_base: bool) -> Result<Option<String>> {
        let session = self.session(contribution)?;
        let is_resting = self.term.raft.read(|state| session.owning_runner(state).is_none());
        let mut asked = Publishing { merges_base, ..Publishing::default() };
        let mut time_limit = COMMIT_TIMEOUT;
        if is_resting {
            asked.requester = contribution.requester().into();
            time_limit = RESTING_COMMIT_TIMEOUT;
        }
        let publishing = self.term.raft.read(|state| {
            Some(asked.completed(state, state.contribution(&contribution.id)?, session.person(state)))
        });
        let publishing = publishing.ok_or(Failure::Outdated)?;
        let commit = Box::pin(self.sessions.commit_tree(&session, &publishing));
        let failure = match tokio::time::timeout(time_limit, commit).await {
            Ok(Ok((0, _))) => return Ok(None),
            Ok(Ok((CONFLICTS_EXIT_CODE, files))) => return Ok(Some(files)),
            Ok(Ok((_, reason))) => Failure::Refused(reason),
            Ok(Err(error)) => transient(error),
            Err(_) => transient("the session's host takes too long to commit"),
        };
        if is_resting {
            let why = self.secrets(&session).hide(&failure.to_string());
            tracing::info!(pull = contribution.id, why, "the session commits its files itself");
        }
        Err(failure)
    }

    async fn examine(&self, contribution: &Contribution, target: Target) -> Result<Examination> {
        let session = self.session(contribution)?;
        let required_ref = self.term.raft.read(|state| Some(merged_pull(state, &session)?.ref_name()));
        // Later commits come from the branch or its base, and so does everything in work that was asked for on the forge.
        let is_settled = !contribution.status.pushed.is_empty() || contribution.status.issue > 0;
        let mut given = Vec::new();
        if !is_settled && !session.includes_commits() {
            given = Box::pin(self.sessions.read_beginning(&session.id.to_string()))
                .await
                .map_err(transient)?
                .given;
        }
        let target = Target {
            given,
            remote: self.remote(false).await?,
            signer: self.signer().await?,
            required_ref,
            ..target
        };
        let Secrets(secrets) = self.secrets(&session);
        Ok(Box::pin(self.sessions.examine(&self.project, session.id, target, secrets)).await?)
    }

    async fn restack(&self, target: Target, fork: String) -> Result<Restack> {
        let forge =
            self.term.raft.read(|state| state.forge(&self.project).cloned()).ok_or(Failure::Outdated)?;
        let Account { name, email } = self.sessions.forges.client(&forge)?.account().await?;
        let committer = format!("{name} <{email}> {} +0000", self.now_ms() / 1000);
        let target = Target { remote: self.remote(false).await?, signer: self.signer().await?, ..target };
        let restack = move |bench: &mut Workbench| bench.restack(&target, &fork, &committer);
        Ok(Box::pin(self.sessions.on_workbench(&self.project, restack)).await?)
    }

    async fn push(&self, contribution: &Contribution, target: Target, push: Push) -> Result<()> {
        let target = Target { remote: self.remote(true).await?, ..target };
        // The examination has taken a while, in which the issue may have been closed, or this leader deposed.
        self.term.raft.linearize().await.map_err(transient)?;
        self.contribution(&contribution.id)
            .filter(|row| row.status.state.is_open() && !row.is_stopped())
            .ok_or(Failure::Outdated)?;
        Ok(Box::pin(self.sessions.push(&self.project, target, push.commit, push.over)).await?)
    }

    async fn conflicts(&self, base: String, branches: Vec<String>) -> Result<BTreeMap<String, Vec<String>>> {
        let remote = self.remote(false).await?;
        let compare = move |bench: &mut Workbench| bench.conflicts(&remote, &base, &branches);
        Ok(Box::pin(self.sessions.on_workbench(&self.project, compare)).await?)
    }

    async fn survey(&self, target: String, branches: Vec<String>) -> Result<Option<TargetSurvey>> {
        let remote = self.remote(false).await?;
        let survey = move |bench: &mut Workbench| bench.survey(&remote, &target, &branches);
        Ok(Box::pin(self.sessions.on_workbench(&self.project, survey)).await?)
    }

    async fn merge(&self, onto: String, head: String) -> Result<Merge> {
        let merge = move |bench: &mut Workbench| bench.merge_head(&onto, &head);
        Ok(Box::pin(self.sessions.on_workbench(&self.project, merge)).await?)
    }

    fn stored_setup(&self) -> Option<String> {
        let stored = self.term.raft.read(|state| state.setup(&self.project)?.stored.clone())?;
        let content = format!("{:?}", (&stored.text, &stored.files));
        Some(stratavore_journal::names::with_content_hash("", content.as_bytes()))
    }

    fn has_merge_checks(&self) -> bool {
        self.term.raft.read(|state| state.is_version_at_least(check_run::CLUSTER_VERSION))
    }

    fn merge_check(&self, id: &str) -> Progress {
        self.term.raft.read(|state| merge_checks::progress(state, &self.project, id))
    }

    async fn last_turn(&self, contribution: &Contribution) -> Result<Turn> {
        let session = self.session(contribution)?;
        let log = Box::pin(self.sessions.read_turns(&session, &contribution.id)).await.map_err(transient)?;
        let mut turn = log.last();
        turn.has_checks |= session
            .spec
            .session
            .as_ref()
            .and_then(|spec| spec.checks.as_ref())
            .is_some_and(|checks| !checks.commands.is_empty());
        Ok(self.secrets(&session).hide_in(turn))
    }

    async fn images(&self, contribution: &Contribution) -> Result<Vec<Image>> {
        let Ok(session) = self.session(contribution) else { return Ok(Vec::new()) };
        Ok(Box::pin(self.sessions.read_turns(&session, &contribution.id)).await.map_err(transient)?.images)
    }

    async fn act_as(&self, person: &str, contribution: &Contribution, act: Act) -> Result<()> {
        let actor = Actor::User(id::parse("person", person).map_err(refused)?);
        // A later row may ask something else, or have taken a later budget.
        self.term.raft.linearize().await.map_err(transient)?;
        let question = self.term.raft.read(|state| {
            state
                .contribution(&contribution.id)
                .filter(|row| row.revision == contribution.revision)
                .map(|row| row.question.clone())
        });
        for command in self.commands(contribution, question.ok_or(Failure::Outdated)?, act) {
            let entry =
                Entry { actor: actor.clone(), request_id: None, at: self.term.now(), term: None, command };
            Box::pin(self.term.raft.propose(entry))
                .await
                .map_err(transient)?
                .reply
                .into_result()
                .map_err(refused)?;
        }
        Ok(())
    }
}
