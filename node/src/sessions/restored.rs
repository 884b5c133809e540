//! Brings the rows of sessions up to date after a restore or a forced recovery, which lose the newest entries of the Raft log.
//!
//! An *earlier run* is one that began before the recovery. Its row may name an older run, or be missing, so its host's reports and
//! questions would be refused. Its journal says what happened, and its host sends that journal again. A node therefore reads the journals of
//! the earlier runs that its hosts mention, and proposes `AdoptSession`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use stratavore_journal::trees::Trees;
use stratavore_model::command::AdoptSession;
use stratavore_model::session::SessionState;
use stratavore_model::{Actor, Command, Epoch, SessionRecord, State};
use stratavore_proto::v1::HostCall;
use stratavore_proto::v1::host_call::Call;
use uuid::Uuid;

use super::Sessions;
use super::calls::SessionRun;
use super::displaced::is_superseded;
use crate::convert::id;
use crate::error::ApiError;

/// How long a report waits for the journal of its run, which the host is sending at the same time.
const JOURNAL_WAIT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A host that has not used the store for a run for this long has sent all that it has.
const QUIET: Duration = Duration::from_secs(3);

/// A journal does not name the person's settings. No object has this name, so the next start says that they are missing, and `resume`
/// sends them.
const UNKNOWN_SETTINGS: &str = "home.unknown";

/// The newest earlier run of each session that a host has mentioned to this node.
#[derive(Default)]
pub(super) struct EarlierRuns(Mutex<BTreeMap<Uuid, Mention>>);

#[derive(Clone, Copy)]
struct Mention {
    run: SessionRun,
    at: Instant,
    /// What the run was doing, according to the host's last note.
    activity: Option<SessionState>,
    /// When a note first reported that activity.
    activity_since: Instant,
    /// The host reports about the run, so only the host says when it is closed.
    is_reported: bool,
    /// A report has waited for the journal in vain, so later ones do not wait.
    has_timed_out: bool,
    /// Set once the journal has been read, to whether the session had an owner then.
    read_with_owner: Option<bool>,
}

impl EarlierRuns {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Uuid, Mention>> {
        self.0.lock()
    }

    fn mention(&self, run: SessionRun, activity: Option<SessionState>, is_report: bool) -> Mention {
        let new = Mention {
            run,
            at: Instant::now(),
            activity,
            activity_since: Instant::now(),
            is_reported: is_report,
            has_timed_out: false,
            read_with_owner: None,
        };
        let mut all = self.lock();
        let known = all.entry(run.session).or_insert(new);
        if known.run.epoch == run.epoch {
            *known = Mention {
                activity: activity.or(known.activity),
                activity_since: if activity.is_none() || activity == known.activity {
                    known.activity_since
                } else {
                    new.at
                },
                is_reported: known.is_reported || is_report,
                has_timed_out: known.has_timed_out,
                ..new
            };
        } else if known.run.epoch < run.epoch {
            *known = new;
        }
        *known
    }
}

fn newest_epoch(row: &SessionRecord) -> Option<Epoch> {
    row.resume_point.map(|point| point.epoch)
}

/// Whether the state would refuse or ignore what the host says about the run, and its journal can change that.
fn is_unknown(state: &State, run: SessionRun) -> bool {
    let has_orphan = || {
        state
            .runners_on(run.host)
            .any(|runner| runner.epoch == Some(run.epoch) && AdoptSession::may_connect(runner))
    };
    match state.session(run.session) {
        None => has_orphan(),
        Some(row) if row.deleted => false,
        Some(row) if newest_epoch(row) == Some(run.epoch) => {
            row.owning_runner(state).is_none() && has_orphan()
        }
        Some(row) => newest_epoch(row) < Some(run.epoch),
    }
}

/// Whether the run's journal may say more than the session's row.
fn may_be_behind(state: &State, run: SessionRun) -> bool {
    let is_open =
        |row: &SessionRecord| !row.deleted && newest_epoch(row) == Some(run.epoch) && !row.summary.closed;
    is_unknown(state, run) || state.session(run.session).is_some_and(is_open)
}

impl Sessions {
    /// Call this before answering a host. `run` is the run that the call is made for, if any.
    pub(super) async fn notice_earlier_runs(&self, run: SessionRun, call: &HostCall) {
        let incarnation = self.raft.read(State::incarnation);
        let (mut runs, is_report) = match &call.call {
            Some(Call::Notes(notes)) => {
                let runs = notes.notes.iter().filter_map(|note| {
                    let (session, epoch) = (note.session.parse().ok()?, id::epoch_from_proto(note.epoch?));
                    let reported = note.summary.as_ref().map(|summary| summary.activity.as_str());
                    let activity =
                        SessionState::ALL.into_iter().find(|state| Some(state.as_str()) == reported);
                    Some((SessionRun { session, epoch, ..run }, activity))
                });
                (runs.collect(), true)
            }
            Some(Call::Question(_)) => (vec![(run, None)], true),
            Some(Call::Store(_)) => (vec![(run, None)], false),
            _ => return,
        };
        runs.retain(|(run, _)| {
            run.epoch.incarnation < incarnation
                && self.raft.read(|state| may_be_behind(state, *run) || is_superseded(state, *run))
        });
        let mut mentions: Vec<_> = runs
            .into_iter()
            .map(|(run, activity)| self.earlier_runs.mention(run, activity, is_report))
            .collect();
        mentions.retain(|mention| is_report && !mention.has_timed_out);
        join_all(mentions.into_iter().map(|mention| self.await_known(mention.run))).await;
    }

    async fn await_known(&self, run: SessionRun) {
        let adopt = async {
            while self.raft.read(|state| is_unknown(state, run)) {
                if Box::pin(self.adopt_from_journal(run, false)).await.unwrap_or(false) {
                    return;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(JOURNAL_WAIT, adopt).await.is_err() {
            self.earlier_runs.lock().entry(run.session).and_modify(|mention| mention.has_timed_out = true);
        }
    }

    /// Updates the rows of the mentioned runs. A run that had ended before the recovery is not reported again, so this is its only way.
    pub(super) async fn follow_earlier_runs(&self) {
        loop {
            tokio::time::sleep(QUIET / 3).await;
            let mentions: Vec<Mention> = self.earlier_runs.lock().values().copied().collect();
            for mention in mentions {
                if let Err(error) = Box::pin(self.follow(mention)).await {
                    tracing::debug!(session = %mention.run.session, %error, "cannot update the session from its journal; retrying");
                }
            }
        }
    }

    async fn follow(
        &self,
        Mention { run, at, activity, activity_since, is_reported, read_with_owner, .. }: Mention,
    ) -> Result<(), ApiError> {
        // A host that returns first sends what it saw before, although a turn might have begun since.
        let activity = activity.filter(|_| activity_since.elapsed() >= QUIET);
        let stopped = self.stop_if_displaced(run, activity).await;
        let (may_be_behind, is_unknown, has_owner) = self.raft.read(|state| {
            let has_owner = state.session(run.session).is_some_and(|row| row.owning_runner(state).is_some());
            (may_be_behind(state, run), is_unknown(state, run), has_owner)
        });
        let is_same = |mention: &Mention| (mention.run.epoch, mention.at) == (run.epoch, at);
        if !may_be_behind {
            stopped?;
            self.earlier_runs.lock().retain(|session, mention| *session != run.session || !is_same(mention));
        } else if at.elapsed() >= QUIET && read_with_owner != Some(has_owner) && (is_unknown || !is_reported)
        {
            self.adopt_from_journal(run, !is_reported).await?;
            if let Some(mention) =
                self.earlier_runs.lock().get_mut(&run.session).filter(|mention| is_same(mention))
            {
                mention.read_with_owner = Some(has_owner);
            }
        }
        Ok(())
    }

    /// Proposes the row that the session's newest journal describes. Returns false if the store lacks the run's journal so far.
    async fn adopt_from_journal(&self, run: SessionRun, may_close: bool) -> Result<bool, ApiError> {
        let stored = self.read_stored_session(run.session).await?;
        let Some(stored) = stored.filter(|stored| newest_epoch(&stored.row) >= Some(run.epoch)) else {
            return Ok(false);
        };
        let mut session = stored.row;
        Arc::make_mut(&mut session.spec)
            .session
            .iter_mut()
            .for_each(|spec| spec.home = UNKNOWN_SETTINGS.into());
        // A host takes its last checkpoint after it has ended the journal, and a waiting owner would start without that checkpoint.
        let (has_row, has_owner) = self.raft.read(|state| {
            let row = state.session(run.session);
            (row.is_some(), row.is_some_and(|row| row.owning_runner(state).is_some()))
        });
        let (scope, project) = (run.session.to_string(), session.project.to_string());
        session.summary.closed &= may_close
            && (stored.has_checkpoint_after_end || !has_owner)
            && Trees { scope: &scope, project: &project }.has(self, &stored.packs).await?;
        // Without its runner, a session that is newer than the backup stays `found`.
        if has_row || self.raft.read(|state| AdoptSession::orphan_of(state, &session).is_some()) {
            self.propose(Actor::System, Command::AdoptSession(Box::new(AdoptSession { session }))).await?;
        }
        Ok(true)
    }
}
