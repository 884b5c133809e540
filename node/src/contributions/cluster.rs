//! Gives the loops of one project the replicated state, the store, git and the hosts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use stratavore_checkpoint::{Examination, Remote, Target};
use stratavore_contributions::loops::{Cluster, Failure, Result};
use stratavore_contributions::{Contribution, Facts, Orders, Question};
use stratavore_model::command::{AdoptSession, AdvancePull, RecordPoll};
use stratavore_model::forge::{ContributionRecord, Publishing};
use stratavore_model::identity::secret;
use stratavore_model::inbox::{OPTIONS, QuestionContent};
use stratavore_model::{Actor, Command, ProjectName, Rejected, SessionRecord, State};

use super::{facts, launch};
use crate::sessions::Sessions;
use crate::sessions::repositories::GitFailure;
use crate::term::Term;

/// For a commit in a live session, which includes a fetch and a checkpoint.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(300);
const CONFLICTS_EXIT_CODE: i32 = 3;
/// A shorter value would match ordinary text.
const SECRET_BYTES_MIN: usize = 8;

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
        }
    }
}

impl ProjectCluster {
    pub(super) fn new(term: Term, sessions: Sessions, project: ProjectName) -> Self {
        Self { term, sessions, project, parsed: Mutex::default() }
    }

    fn parse(&self, row: &ContributionRecord) -> Option<Arc<Contribution>> {
        let mut parsed = self.parsed.lock();
        if parsed.get(&row.id).is_none_or(|contribution| contribution.revision != row.revision) {
            let contribution = Contribution::of_row(row).inspect_err(|error| tracing::error!(contribution = row.id, %error, "a later release has written this contribution; update this node"));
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
        Ok(Remote { url: forge.login.git_url, login: Some(login), proxy: None })
    }

    async fn target(&self, contribution: &Contribution, writes: bool) -> Result<Target> {
        let (remote, status) = (self.remote(writes).await?, &contribution.status);
        Ok(Target {
            remote,
            branch: status.branch.clone(),
            base: status.base.clone(),
            pushed: status.pushed.clone(),
        })
    }

    /// The values that must not reach the forge: all that the session can have seen, and the forge's own login.
    fn secrets(&self, state: &State, session: &SessionRecord) -> Vec<String> {
        let people = [&Actor::System, &session.created_by, session.person(state)];
        let stored =
            people.into_iter().flat_map(|person| secret::variables_for_runner(state, person, &self.project));
        let is_key = |(name, _): &&(String, String)| {
            ["KEY", "TOKEN", "SECRET", "PASSWORD"].iter().any(|ending| name.ends_with(ending))
        };
        let hidden = stored.filter(|(_, variable)| crate::convert::runner::is_hidden(variable));
        let all = hidden
            .map(|(name, variable)| (name, variable.text()))
            .chain(session.spec.env.iter().filter(is_key).cloned());
        let login = state
            .forge(&self.project)
            .map(|forge| String::from_utf8_lossy(forge.login.secret_value.reveal()).into());
        all.map(|(_, value)| value)
            .chain(login)
            .filter(|value| value.len() >= SECRET_BYTES_MIN && value != secret::HIDDEN)
            .collect()
    }
}

impl Cluster for ProjectCluster {
    fn now_ms(&self) -> u64 {
        self.term.now().0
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
        self.term.raft.read(|state| facts::of(state, &self.project, contribution))
    }

    async fn commit(&self, contribution: &Contribution, facts: &Facts, orders: Orders) -> Result<()> {
        let Orders { run, messages, stops, withdraws, asks } = orders;
        let build = |run| {
            self.term
                .raft
                .read(|state| launch::build(state, &self.sessions.config, &self.project, contribution, run))
        };
        let step = Box::new(AdvancePull {
            id: contribution.id.clone(),
            project: self.project.clone(),
            revision: contribution.revision,
            runner: facts.session.as_ref().and_then(|session| session.runner),
            status: contribution.status.clone(),
            notes: contribution.notes.to_json(),
            adopts: contribution.session,
            launch: run.map(build).transpose().map_err(refused)?,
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
        let found = Box::pin(self.sessions.rebuild_row_from_store(contribution.session.unwrap_or_default()))
            .await
            .map_err(transient)?;
        let session = found.ok_or_else(|| transient("the store does not have the session"))?;
        self.propose(Command::AdoptSession(Box::new(AdoptSession { session }))).await
    }

    async fn commit_tree(&self, contribution: &Contribution, merges_base: bool) -> Result<Option<String>> {
        let (session, asked) =
            (self.session(contribution)?, Publishing { merges_base, ..Publishing::default() });
        let publishing = self.term.raft.read(|state| {
            Some(asked.completed(state, state.contribution(&contribution.id)?, session.person(state)))
        });
        let publishing = publishing.ok_or(Failure::Outdated)?;
        let result =
            tokio::time::timeout(COMMIT_TIMEOUT, Box::pin(self.sessions.commit_tree(&session, &publishing)))
                .await;
        match result
            .map_err(|_| transient("the session's host takes too long to commit"))?
            .map_err(transient)?
        {
            (0, _) => Ok(None),
            (CONFLICTS_EXIT_CODE, files) => Ok(Some(files)),
            (_, reason) => Err(Failure::Refused(reason)),
        }
    }

    async fn examine(&self, contribution: &Contribution) -> Result<Examination> {
        let (session, target) = (self.session(contribution)?, self.target(contribution, false).await?);
        let secrets = self.term.raft.read(|state| self.secrets(state, &session));
        Ok(Box::pin(self.sessions.examine(&self.project, session.id, target, secrets)).await?)
    }

    async fn push(&self, contribution: &Contribution, commit: String, over: Option<String>) -> Result<()> {
        let target = self.target(contribution, true).await?;
        // The examination has taken a while, in which the issue may have been closed, or this leader deposed.
        self.term.raft.linearize().await.map_err(transient)?;
        self.contribution(&contribution.id)
            .filter(|row| row.status.state.is_open())
            .ok_or(Failure::Outdated)?;
        Ok(Box::pin(self.sessions.push(&self.project, target, commit, over)).await?)
    }

    async fn conflicts(&self, base: String, branches: Vec<String>) -> Result<BTreeMap<String, Vec<String>>> {
        let remote = self.remote(false).await?;
        Ok(Box::pin(self.sessions.conflicts(&self.project, remote, base, branches)).await?)
    }

    async fn answers(&self, contribution: &Contribution) -> Result<Vec<String>> {
        let session = self.session(contribution)?;
        let answers = Box::pin(self.sessions.answers(session.id)).await.map_err(transient)?;
        let secrets = self.term.raft.read(|state| self.secrets(state, &session));
        let hide =
            |answer: String| secrets.iter().fold(answer, |answer, secret| answer.replace(secret, "[secret]"));
        Ok(answers.into_iter().map(hide).collect())
    }
}
