//! The replicated command `AdvancePull`: one step that the leader has decided for a pull. What the step has read on the forge and what it
//! causes in the cluster happen together or not at all (rule G1 in docs/internals/protocol.md).

use uuid::Uuid;

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{
    BacklogRefusal, Command, CommandHandler, CommandResult, Kill, Launch, Selector, Senders, Success,
};
use crate::event::EventKind;
use crate::forge::outcome::{self, Measures};
use crate::forge::{ContributionRecord, ContributionState, ContributionStatus, publishing, require_forge};
use crate::id::{ProjectName, RunnerId};
use crate::identity::{Actor, role};
use crate::inbox::{QuestionContent, concern};
use crate::session::{SessionRecord, mailbox};
use crate::state::row::RowKey;

/// How many ended pulls a project keeps. The markers on the forge remember the others.
const ENDED_MAX: usize = 1000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdvancePull {
    pub id: String,
    pub project: ProjectName,
    /// That of the row which the leader has read, or 0 for a new pull.
    pub revision: u64,
    /// The session's last runner, as the leader has read it. A person may have resumed the session since, with less isolation.
    pub runner: Option<RunnerId>,
    pub status: ContributionStatus,
    pub notes: String,
    /// The session that a marker names, after a restore.
    pub adopts: Option<Uuid>,
    pub launch: Option<PullLaunch>,
    pub messages: Vec<PullMessage>,
    /// Whether the session's runner is stopped.
    pub stops: bool,
    /// Whether its question is closed, which happens before `asks`.
    pub withdraws: bool,
    pub asks: Option<QuestionContent>,
    ///  Without them, the contribution is not among the outcomes.
    pub measures: Option<Measures>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PullLaunch {
    pub person: Actor,
    pub launch: Launch,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PullMessage {
    pub id: String,
    pub text: String,
}

impl AdvancePull {
    /// The code of the refusal after which the leader reads again and decides anew.
    pub const OUTDATED: Code = Code::Fenced;
}

impl CommandHandler for AdvancePull {
    const NAME: &'static str = "advance_pull";
    const ALLOWED_SENDERS: Senders = Senders::System;
    const NEEDS_TERM: bool = true;
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        require_forge(tx.state(), &self.project)?;
        let read = |tx: &Tx<'_>| {
            let row = tx.state().contribution(&self.id).cloned();
            row.unwrap_or_else(|| ContributionRecord::new(self.id.clone(), self.project.clone()))
        };
        let mut pull = read(tx);
        pull.sessions.extend(self.adopts.filter(|_| pull.sessions.is_empty()));
        if pull.revision != self.revision
            || pull.session(tx.state()).and_then(|row| row.runner) != self.runner
        {
            return Err(Rejected::new(Self::OUTDATED, "the pull has changed meanwhile", ""));
        }
        let before = std::mem::replace(&mut pull.status, self.status.clone());
        pull.notes.clone_from(&self.notes);
        if self.withdraws {
            pull.close_question(tx);
        }
        if let Some((asked, session)) = self.asks.as_ref().zip(pull.session(tx.state()).cloned()) {
            pull.question = concern::ask(tx, &session, asked, None).unwrap_or_default();
        }
        pull.store(tx);
        if let Some(PullLaunch { person, launch }) = &self.launch {
            let allowed = role::check(tx.state(), person, &Command::Launch(launch.clone()));
            allowed
                .and_then(|()| launch.apply_for(tx, person))
                .map_err(|refusal| refusal.with_field("launch"))?;
        }
        if let Some(session) = read(tx).session(tx.state()).cloned() {
            self.apply_to_session(tx, session)?;
        }
        if let Some(measures) = &self.measures {
            let contribution = read(tx);
            outcome::record(tx, &contribution, measures);
        } else {
            outcome::remove(tx, &self.id);
        }
        self.emit_events(tx, &before);
        if before.state.is_open() && !self.status.state.is_open() {
            trim(tx, &self.project);
        }
        Ok(Success::done(Reply::Done))
    }
}

impl AdvancePull {
    fn apply_to_session(&self, tx: &mut Tx<'_>, mut session: SessionRecord) -> Result<(), Rejected> {
        // Work that was asked for on the forge gets its request as its first message.
        let is_first_run = self.launch.is_some()
            && session.resume_point.is_none()
            && session.spec.session.as_ref().is_some_and(|spec| !spec.resumes);
        if let Some(first) = self.messages.first().filter(|_| is_first_run && session.request().is_none()) {
            session.task.keep_request(tx.state(), Some(&first.text), &session.spec);
            if session.task.request.is_some() {
                tx.put(session.clone().into());
            }
        }
        for PullMessage { id, text } in &self.messages {
            mailbox::add_from_cluster(tx, &session, id, text)
                .map_err(|refusal| refusal.with_field("launch"))?;
        }
        let live = session.owning_runner(tx.state()).filter(|owner| self.stops && owner.is_live());
        if let Some(runner) = live.map(|owner| owner.id.to_string()) {
            Kill { selector: Selector::Runners(vec![runner]), force: false }.apply(tx)?;
        } else if self.status.state.is_open() && session.spec.publishing().is_none() {
            // Its row was rebuilt from the store.
            publishing::attach_later(tx, session, self.id.clone());
        }
        Ok(())
    }

    /// The reasons quote neither the conversation nor the forge, since viewers read events.
    fn emit_events(&self, tx: &mut Tx<'_>, before: &ContributionStatus) {
        let ContributionStatus { state, number, url, issue_url, .. } = &self.status;
        let became = |wanted| *state == wanted && before.state != wanted;
        let reason =
            format!("{} {} {}", self.id, state.as_str(), if url.is_empty() { issue_url } else { url });
        for (happened, kind) in [
            (*number != before.number, EventKind::PullOpened),
            (became(ContributionState::Ready), EventKind::PullReady),
            (became(ContributionState::Stuck), EventKind::PullStuck),
            (became(ContributionState::Merged) || became(ContributionState::Closed), EventKind::PullEnded),
        ] {
            if happened {
                tx.emit_work_event(kind, &self.project, self.runner, reason.trim_end());
            }
        }
    }
}

fn trim(tx: &mut Tx<'_>, project: &ProjectName) {
    let ended = || tx.state().contributions_of(project).filter(|pull| !pull.status.state.is_open());
    let oldest = ended().min_by_key(|pull| pull.updated_at).filter(|_| ended().count() > ENDED_MAX);
    if let Some(id) = oldest.map(|pull| pull.id.clone()) {
        tx.remove(RowKey::Pull(id));
    }
}
