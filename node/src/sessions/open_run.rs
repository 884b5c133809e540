//! Opens a new run of a session. A *run* is one start of the session on a host, and is identified by its epoch. An epoch is a
//! pair: the cluster's incarnation and a Raft log index. The *journal number* is that pair packed into one `u64`. The field
//! `epoch` of `Point` and `JournalPosition` holds a journal number.
//!
//! Before a run starts, a majority of the nodes determines where the previous journal ends. That end is the run's *resume point*,
//! and is committed to the Raft log (rule S2 in docs/internals/protocol.md). Anything that the previous host writes later is not part of
//! the conversation.

use bytes::Bytes;
use stratavore_journal::{Begin, Point, Record, conversation, names, remote};
use stratavore_model::command::JoinSession;
use stratavore_model::session::unsaved::Handover;
use stratavore_model::session::{self, ResumePoint, SessionState};
use stratavore_model::{Actor, Code, Command, Rejected, RunnerRecord, SessionRecord, State};
use stratavore_settings::clock::unix_ms;
use stratavore_store::Error;

use super::calls::SessionRun;
use super::{Sessions, store_key_from_proto};
use crate::convert::id;
use crate::error::ApiError;
use crate::persons;

/// How long the previous host has to store the end of its journal (rule S2).
const UPLOAD_TIME_MS: u64 = 120_000;

/// What a host needs to begin a run's journal.
pub(super) struct OpenedRun {
    pub(super) first_record: Bytes,
    /// The second record. It can differ between calls, so only the host writes it.
    pub(super) definition: Bytes,
    /// The names of the hosts that might hold a part of the conversation that a recovery has lost.
    pub(super) unconfirmed_hosts: Vec<String>,
}

impl Sessions {
    /// Commits the run's resume point and starts the run's journal. Repeating the call is harmless.
    ///
    /// With `skip_missing_data`, the run starts even if the previous host has not uploaded the end of its journal.
    pub(super) async fn open_run(
        &self,
        session_run: SessionRun,
        skip_missing_data: bool,
    ) -> Result<OpenedRun, ApiError> {
        let (session, _) = self.current_run(session_run)?;
        let unconfirmed = Box::pin(self.ask_hosts_to_resend(&session, session_run)).await;
        if session.resume_point.is_none_or(|resume_point| resume_point.epoch != session_run.epoch) {
            let previous_end = self.find_previous_end(&session, session_run, skip_missing_data).await?;
            let may_wait = !skip_missing_data
                && session.resume_point.is_none_or(|point| session.loss_accepted_for != Some(point.epoch));
            if let Some(host) = unconfirmed.iter().find(|host| may_wait && host.is_worth_waiting) {
                return Err(ApiError::Store(Error::Unavailable(format!(
                    "the cluster was restored, and host {} has not yet sent what it has of the session",
                    host.name
                ))));
            }
            let after =
                previous_end.map(|Point { epoch, offset }| session::JournalPosition { epoch, offset });
            // The command `JoinSession` records the resume point. Its field `after` is the end of the previous journal.
            let join = JoinSession { session: session.id, epoch: session_run.epoch, after };
            self.propose(Actor::Node(self.node), Command::JoinSession(join)).await?;
        }
        let (session, launched_by) = self.current_run(session_run)?;
        let resume_point =
            session.resume_point.ok_or_else(|| ApiError::Internal("the resume point was lost".into()))?;
        let mut first_record = Vec::new();
        let begin = Box::new(build_begin_record(&session, resume_point, &launched_by));
        let definition = self.raft.read(|state| super::definition::record(state, &session, &begin));
        Record::Begin(begin).write(&mut first_record);
        let journal_key = names::journal(&session.id.to_string(), session_run.journal_number());
        remote::put(self, &journal_key, &first_record).await?;
        Ok(OpenedRun {
            first_record: first_record.into(),
            definition: definition.into(),
            unconfirmed_hosts: unconfirmed.into_iter().map(|host| host.name).collect(),
        })
    }

    /// Has the host of a task try again while the store is full, because nobody is there to read a refusal.
    pub(super) fn wait_if_store_is_full(&self, run: SessionRun, error: ApiError) -> ApiError {
        let deadline = self.raft.read(|state| state.session(run.session)?.opening_deadline(state));
        let now_ms = jiff::Timestamp::now().as_millisecond().unsigned_abs();
        match error {
            ApiError::Store(Error::Full(why)) if deadline.is_some_and(|at| now_ms < at.0) => {
                ApiError::Store(Error::Unavailable(why))
            }
            error => error,
        }
    }

    /// Returns the session and the person who launched the run. Fails if `session_run` is not the session's current run. The
    /// error's code, `Fenced`, tells the host that it is not allowed to run the session.
    pub(super) fn current_run(&self, session_run: SessionRun) -> Result<(SessionRecord, Actor), Rejected> {
        let found = self.raft.read(|state| {
            let session = state.session(session_run.session)?;
            // The owner is the runner that currently runs the session.
            let owner = session.owning_runner(state)?;
            ((owner.host, owner.epoch) == (Some(session_run.host), Some(session_run.epoch)))
                .then(|| (session.clone(), owner.created_by.clone()))
        });
        found.ok_or_else(|| {
            Rejected::new(Code::Fenced, format!("epoch {} is not placed on this host", session_run.epoch), "")
        })
    }

    /// Like [`Self::current_run`], but also accepts the last run of a resting session with an open pull request, which its host
    /// may have been asked to commit (rule G2).
    pub(super) fn committing_run(&self, run: SessionRun) -> Result<(SessionRecord, Actor), Rejected> {
        let resting = self.raft.read(|state| {
            let session = state.session(run.session)?;
            let point = session.resume_point?;
            let may_commit = (point.host, point.epoch) == (run.host, run.epoch)
                && session.owning_runner(state).is_none()
                && state.contribution_of(session)?.is_continued_by(session.id);
            may_commit.then(|| (session.clone(), session.person(state).clone()))
        });
        match resting {
            Some(found) => Ok(found),
            None => self.current_run(run),
        }
    }

    /// Determines where the previous journal ends. Returns `None` if the session has no earlier journal. An `Unavailable` error
    /// tells the host to retry.
    async fn find_previous_end(
        &self,
        session: &SessionRecord,
        session_run: SessionRun,
        skip_missing_data: bool,
    ) -> Result<Option<Point>, ApiError> {
        let retry_later = |reason: String| Err(ApiError::Store(Error::Unavailable(reason)));
        if let Some(reason) =
            self.raft.read(|state| reason_to_wait(state, session, session_run, skip_missing_data))
        {
            return retry_later(reason);
        }
        // The store keeps the journals of a session under this name.
        let scope = session.id.to_string();
        let latest_before_run =
            |ends: Vec<Point>| ends.into_iter().rfind(|end| end.epoch < session_run.journal_number());
        let mut last_end = latest_before_run(conversation::journal_ends(self, &scope).await?);
        // A new session can start as a copy of its *origin*, which is another session or a directory that a user has uploaded.
        // The copy is written to journal 0, which comes before the journals of all runs. If no later journal exists, an
        // earlier attempt at the copy might have been interrupted. So the copy is repeated, which is safe.
        if let Some(origin) =
            session.uncopied_origin().filter(|_| last_end.is_none_or(|last_end| last_end.epoch == 0))
        {
            if let Some(preview) = session.spec.preview() {
                Box::pin(self.copy_for_preview(origin, preview, session)).await?;
            } else if let Some(check_run) = session.spec.check_run() {
                Box::pin(self.copy_for_check_run(origin, &check_run.revision, session)).await?;
            } else {
                Box::pin(self.copy_origin(origin, session.id.to_string())).await?;
            }
            last_end = latest_before_run(conversation::journal_ends(self, &scope).await?);
        }
        if session.resume_point.is_none()
            && session.handed().next().is_some()
            && last_end.is_none_or(|end| end.epoch == 0)
        {
            Box::pin(self.copy_predecessors(session, last_end)).await?;
            last_end = latest_before_run(conversation::journal_ends(self, &scope).await?);
        }
        // The Raft state tells which journal should be the latest. If the store lacks that journal, the cluster was restored from
        // a backup, and the hosts are still uploading their journals again (rule S6).
        let expected_journal_number = session.resume_point.and_then(|previous| {
            // `summary` is what the previous run's host last reported. Its working directory (`tree`) is empty until a host has
            // loaded the session's saved data. If it is empty, or the run was still starting, the run's own journal might never
            // have been stored. Then expect only the journal that the run resumed from.
            if session.summary.tree.is_empty() || session.summary.state() == SessionState::Starting {
                previous.after.map(|after| after.epoch)
            } else {
                Some(names::pack_epoch(id::epoch_to_proto(previous.epoch)))
            }
        });
        // With `skip_missing_data`, an older journal is accepted instead, but there must be at least one.
        if last_end.map(|last_end| last_end.epoch) < expected_journal_number
            && !(skip_missing_data && last_end.is_some())
        {
            return retry_later(
                "the store lacks the conversation; waiting for the previous host or the archive to supply it"
                    .into(),
            );
        }
        let Some(last_end) = last_end else { return Ok(None) };
        // The first record of the last journal names the runner that wrote it. That runner might still be running the session,
        // if it was launched after the backup from which the cluster was restored. Its host's report then adds it to the Raft
        // state (rule P14), but not as the session's owner. Only one runner at a time is allowed to run a session (rule S1).
        let last_runner = conversation::read_begin_record(self, &scope, last_end).await?.runner.parse().ok();
        let other = last_runner.filter(|id| Some(*id) != session.runner);
        if let Some(reason) = self
            .raft
            .read(|state| reason_to_wait_for_runner(state, session, session_run, state.runner(other?)?))
        {
            return retry_later(reason);
        }
        // Copies the longest version of the journal to a majority of the nodes, and returns its length.
        let offset = self
            .store
            .replicate_longest_copy(&store_key_from_proto(names::journal(&scope, last_end.epoch)))
            .await?;
        Ok((offset > 0).then_some(Point { offset, ..last_end }))
    }
}

/// Why the run must wait for the session's previous host, if it must.
fn reason_to_wait(
    state: &State,
    session: &SessionRecord,
    run: SessionRun,
    is_impatient: bool,
) -> Option<String> {
    let (handover, last_host) = session.handover(state, Some(run.host), is_impatient)?;
    let (name, last_host) = (&session.name, &last_host.name);
    Some(match handover {
        Handover::WaitForUnsavedWork => format!(
            "{}; it goes on when that is stored, or with `stratavore move {name} --to {last_host}`, or without that work with \
             `stratavore move {name} --to {} --accept-loss`",
            session.unsaved_work(state, Some(run.host))?,
            state.host(run.host)?.name
        ),
        _ => format!("host {last_host} has not finished uploading the previous run of the session"),
    })
}

/// Why the run must wait for the runner that wrote the last journal, if it must.
fn reason_to_wait_for_runner(
    state: &State,
    session: &SessionRecord,
    run: SessionRun,
    other: &RunnerRecord,
) -> Option<String> {
    if other.is_live() || !other.settled {
        let id = other.id;
        return Some(format!(
            "runner {id} is still running the session; wait for the end of its turn, or run `stratavore kill {id}`"
        ));
    }
    // The run may have used up its patience while that runner was alive, so the time for the upload counts from the runner's end.
    let launched_at = session.owning_runner(state)?.created_at;
    let ended_at = other.ended_at.filter(|ended_at| *ended_at > launched_at)?;
    let is_impatient = unix_ms().saturating_sub(ended_at.0) > UPLOAD_TIME_MS;
    reason_to_wait(state, session, run, is_impatient)
}

/// Builds the journal's first record. Two nodes might both write this record, and their copies must be identical. So the record
/// holds only data that is constant during the run.
fn build_begin_record(session: &SessionRecord, resume_point: ResumePoint, launched_by: &Actor) -> Begin {
    let (spec, session_spec) = (&session.spec, session.spec.session.clone().unwrap_or_default());
    Begin {
        after: resume_point.after.map(|session::JournalPosition { epoch, offset }| Point { epoch, offset }),
        at_ms: resume_point.at.0,
        created_at_ms: session.created_at.0,
        host: resume_point.host.to_string(),
        runner: session.runner.map(|id| id.to_string()).unwrap_or_default(),
        person: launched_by.to_string(),
        name: session.name.to_string(),
        project: session.project.to_string(),
        agent: session_spec.agent,
        // The feature that the session's host must have.
        needs: session_spec.needs,
        command: spec.command.clone(),
        env: persons::env_for_journal(session),
        workdir: spec.workdir.clone(),
        tty: spec.tty,
        // Whether the user talks to the coding agent in plain lines of text instead of its full-screen interface.
        chat: session_spec.chat,
        isolated: spec.isolation != stratavore_model::Isolation::Process,
        isolation: if spec.isolation.is_sandboxed() { spec.isolation.as_str() } else { "" }.into(),
        image: spec.image.clone(),
        unattended: spec.unattended,
        guarded: session_spec.guarded,
        threads: session_spec.threads,
        planning: session.is_planning(),
        profile: session_spec.profile,
        instructions: session_spec.instructions,
    }
}
