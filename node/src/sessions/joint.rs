//! Opens a new run of a session. A run is one start of the session on a host, and its *epoch* identifies it.
//! Each run writes its own *journal*, an append-only log of the conversation. Journals are kept in the *store*,
//! which is the nodes' replicated storage for session data. There, `SessionRun::number` stands for the epoch.
//!
//! Before the run starts, a majority of the nodes determines where the previous journal ends, and that
//! *resume point* (`ResumePoint`) is committed to the Raft log (rule S2 in docs/protocol.md). Anything that the
//! previous host writes later is not part of the conversation.

use bytes::Bytes;
use stratavore_journal::{Begin, Point, Record, conversation, names, remote};
use stratavore_model::command::JoinSession;
use stratavore_model::session::{self, ResumePoint};
use stratavore_model::{Actor, Code, Command, HostState, Rejected, SessionRecord, State};
use stratavore_store::Error;

use super::calls::SessionRun;
use super::{Sessions, key_of};
use crate::api::error::ApiError;
use crate::convert::id;

impl Sessions {
    /// Commits the run's resume point, starts its journal and returns the journal's first record. Idempotent.
    /// With `impatient`, it does not wait for the previous host to finish uploading.
    pub(super) async fn open_run(&self, session_run: SessionRun, impatient: bool) -> Result<Bytes, ApiError> {
        let (session, _) = self.current_run(session_run)?;
        if session.resume_point.is_none_or(|resume_point| resume_point.epoch != session_run.epoch) {
            let after = self.resume_point(&session, session_run, impatient).await?;
            let after = after.map(|Point { epoch, offset }| session::Point { epoch, offset });
            // `JoinSession` is the command that records the resume point.
            let join = JoinSession { session: session.id, epoch: session_run.epoch, after };
            self.propose(Actor::Node(self.node), Command::JoinSession(join)).await?;
        }
        let (session, person) = self.current_run(session_run)?;
        let resume_point =
            session.resume_point.ok_or_else(|| ApiError::Internal("the resume point was lost".into()))?;
        let mut first_record = Vec::new();
        Record::Begin(Box::new(begin(&session, resume_point, &person))).write(&mut first_record);
        let journal = names::journal(&session.id.to_string(), session_run.number());
        remote::put(self, &journal, &first_record).await?;
        Ok(first_record.into())
    }

    /// Returns the session and the person who launched the run, or an error if this is not the session's
    /// current run.
    pub(super) fn current_run(&self, session_run: SessionRun) -> Result<(SessionRecord, Actor), Rejected> {
        let found = self.raft.read(|state| {
            let session = state.session(session_run.session)?;
            let owner = session.owner(state)?;
            ((owner.host, owner.epoch) == (Some(session_run.host), Some(session_run.epoch)))
                .then(|| (session.clone(), owner.created_by.clone()))
        });
        found.ok_or_else(|| {
            Rejected::new(Code::Fenced, format!("epoch {} is not placed on this host", session_run.epoch), "")
        })
    }

    /// Determines the resume point, or `None` for a session without an earlier journal. An `Unavailable`
    /// error tells the host to retry.
    async fn resume_point(
        &self,
        session: &SessionRecord,
        session_run: SessionRun,
        impatient: bool,
    ) -> Result<Option<Point>, ApiError> {
        let retry_later = |why: String| Err(ApiError::Store(Error::Unavailable(why)));
        if let Some(host) =
            self.raft.read(|state| still_storing(state, session, session_run)).filter(|_| !impatient)
        {
            return retry_later(format!("host {host} has not stored the end of the session yet"));
        }
        // The store keeps the journals of a session under this name.
        let scope = session.id.to_string();
        let latest_before_run =
            |ends: Vec<Point>| ends.into_iter().rfind(|end| end.epoch < session_run.number());
        let mut last = latest_before_run(conversation::ends(self, &scope).await?);
        // A new session may start as a copy of another session or of an uploaded tree, its origin. The copy is
        // written to journal 0.
        if let Some(origin) = session.awaited_origin().filter(|_| last.is_none_or(|last| last.epoch == 0)) {
            Box::pin(self.copy(origin, session)).await?;
            last = latest_before_run(conversation::ends(self, &scope).await?);
        }
        // If the state knows a later journal than the store has, the cluster was restored and its hosts are
        // still refilling the store (rule S6).
        let expected_epoch = session.resume_point.and_then(|previous| {
            // The previous run counts only if it has reported a work tree and got past its start.
            if session.summary.tree.is_empty() || session.summary.activity == "starting" {
                previous.after.map(|after| after.epoch)
            } else {
                Some(names::number(id::epoch(previous.epoch)))
            }
        });
        if last.map(|last| last.epoch) < expected_epoch && !(impatient && last.is_some()) {
            return retry_later(
                "the store lacks the conversation; its last host or the archive has to supply it".into(),
            );
        }
        let Some(last) = last else { return Ok(None) };
        // After a restore, a runner that was not in the backup may still have the session. Only one runner
        // may have it at a time (rule S1).
        let runner = conversation::begin(self, &scope, last).await?.runner.parse().ok();
        let is_live =
            |id: &_| self.raft.read(|state| state.runner(*id).is_some_and(|r| r.is_live() || !r.settled));
        if let Some(other) = runner.filter(|id| Some(*id) != session.runner).filter(is_live) {
            return retry_later(format!(
                "runner {other} still has the session; `stratavore kill {other}` ends it"
            ));
        }
        // Copies the longest version of the journal to a majority of the nodes, and returns its length.
        let offset = self.store.secure(&key_of(names::journal(&scope, last.epoch))).await?;
        Ok((offset > 0).then_some(Point { offset, ..last }))
    }
}

/// The name of the previous run's host, if it is reachable and has not finished uploading.
fn still_storing(state: &State, session: &SessionRecord, session_run: SessionRun) -> Option<String> {
    let host = state.host(session.resume_point?.host)?;
    (!session.summary.closed && host.id != session_run.host && host.state == HostState::Ready)
        .then(|| host.name.to_string())
}

/// Builds the journal's first record. Two nodes may both write it, so it uses only data that is constant
/// during the run.
fn begin(session: &SessionRecord, resume_point: ResumePoint, person: &Actor) -> Begin {
    let (spec, session_spec) = (&session.spec, session.spec.session.clone().unwrap_or_default());
    Begin {
        after: resume_point.after.map(|session::Point { epoch, offset }| Point { epoch, offset }),
        at_ms: resume_point.at.0,
        created_at_ms: session.created_at.0,
        host: resume_point.host.to_string(),
        runner: session.runner.map(|id| id.to_string()).unwrap_or_default(),
        person: person.to_string(),
        name: session.name.to_string(),
        project: session.project.to_string(),
        agent: session_spec.agent,
        needs: session_spec.needs,
        command: spec.command.clone(),
        env: spec.env.clone(),
        workdir: spec.workdir.clone(),
        tty: spec.tty,
        chat: session_spec.chat,
        isolated: spec.isolation == stratavore_model::Isolation::User,
    }
}
