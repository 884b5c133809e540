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
use stratavore_proto::v1::host_call::Call;
use stratavore_proto::v1::{self, HostCall};
use uuid::Uuid;

use super::Sessions;
use super::calls::SessionRun;
use super::definition::UNKNOWN_SETTINGS;
use super::displaced::is_superseded;
use crate::convert::id;
use crate::error::ApiError;

/// How long a report waits for the journal of its run, which the host is sending at the same time.
const JOURNAL_WAIT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A host that has not used the store for a run for this long has sent all that it has.
pub(super) const QUIET: Duration = Duration::from_secs(3);

/// Why a node reads a run's journal.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Occasion {
    /// A call of the host waits for the row. The host may still be sending the journal.
    Call,
    /// The host has sent all that it has.
    Quiet { is_reported: bool },
    /// A pull request needs the row.
    Pull,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    NoJournal,
    /// A host may have a later run.
    Postponed,
    Read,
    /// The run's end was taken from the journal, so its host has nothing more to report.
    Ended,
}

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

pub(super) fn newest_epoch(row: &SessionRecord) -> Option<Epoch> {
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
            // An orphan can end while its session is being adopted. The cluster then cannot start it again yet.
            let runner = row.runner.and_then(|id| state.runner(id));
            let has_ended_as_orphan =
                row.is_task() && runner.is_some_and(|runner| runner.spec.session.is_none());
            row.owning_runner(state).is_none() && (has_orphan() || has_ended_as_orphan)
        }
        Some(row) => newest_epoch(row) < Some(run.epoch),
    }
}

/// Whether the run's journal may say more than the session's row.
fn may_be_behind(state: &State, run: SessionRun) -> bool {
    let is_open =
        |row: &SessionRecord| !row.deleted && newest_epoch(row) == Some(run.epoch) && !row.summary.closed;
    is_unknown(state, run) || state.session(run.session).is_none_or(is_open)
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
            // The run gets no new grants until its row is back.
            Some(Call::Usage(usage)) => {
                let living = usage.reports.iter().filter(|report| !report.closed && report.payer.is_none());
                let runs = living.filter_map(|report| {
                    let (session, epoch) =
                        (report.session.parse().ok()?, id::epoch_from_proto(report.epoch?));
                    let run = SessionRun { session, epoch, ..run };
                    self.raft.read(|state| is_unknown(state, run)).then_some((run, None))
                });
                (runs.collect(), false)
            }
            Some(Call::Open(_)) => {
                let previous = self.raft.read(|state| state.session(run.session).and_then(newest_epoch));
                if previous.is_some_and(|epoch| epoch.incarnation < incarnation) {
                    self.late_journals.queue(run.session);
                }
                return;
            }
            _ => return,
        };
        runs.retain(|(run, _)| {
            run.epoch.incarnation < incarnation
                && self.raft.read(|state| may_be_behind(state, *run) || is_superseded(state, *run))
        });
        for (run, _) in &runs {
            if self.raft.read(|state| is_superseded(state, *run)) {
                self.late_journals.queue(run.session);
            }
        }
        let mut mentions: Vec<_> = runs
            .into_iter()
            .map(|(run, activity)| self.earlier_runs.mention(run, activity, is_report))
            .collect();
        let waits = !matches!(call.call, Some(Call::Store(_)));
        mentions.retain(|mention| waits && !mention.has_timed_out);
        join_all(mentions.into_iter().map(|mention| self.await_known(mention.run))).await;
    }

    async fn await_known(&self, run: SessionRun) {
        let adopt = async {
            while self.raft.read(|state| is_unknown(state, run)) {
                let adopted =
                    Box::pin(self.adopt_from_journal(run.session, Some(run.epoch), Occasion::Call)).await;
                if adopted.is_ok_and(|progress| progress != Progress::NoJournal) {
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
        Mention { run, at, activity, activity_since, is_reported, has_timed_out, read_with_owner }: Mention,
    ) -> Result<(), ApiError> {
        // A host that returns first sends what it saw before, although a turn might have begun since.
        let activity = activity.filter(|_| activity_since.elapsed() >= QUIET);
        let stopped = self.stop_if_displaced(run, activity).await;
        let (may_be_behind, is_unknown, has_row, has_owner) = self.raft.read(|state| {
            let row = state.session(run.session);
            let has_owner = row.is_some_and(|row| row.owning_runner(state).is_some());
            (may_be_behind(state, run), is_unknown(state, run), row.is_some(), has_owner)
        });
        let is_same = |mention: &Mention| (mention.run.epoch, mention.at) == (run.epoch, at);
        let stays_found = !has_row && !is_unknown && read_with_owner.is_some();
        if !may_be_behind || stays_found {
            stopped?;
            self.earlier_runs.lock().retain(|session, mention| *session != run.session || !is_same(mention));
        } else if has_timed_out && is_unknown && at.elapsed() < QUIET {
            // No call waits for the journal any more, and the host of a living run is never quiet.
            Box::pin(self.adopt_from_journal(run.session, Some(run.epoch), Occasion::Call)).await?;
        } else if at.elapsed() >= QUIET
            && read_with_owner != Some(has_owner)
            && (is_unknown || !has_row || !is_reported)
        {
            let progress = self
                .adopt_from_journal(run.session, Some(run.epoch), Occasion::Quiet { is_reported })
                .await?;
            if let Some(mention) = self
                .earlier_runs
                .lock()
                .get_mut(&run.session)
                .filter(|mention| mention.run.epoch == run.epoch)
            {
                mention.is_reported &= progress != Progress::Ended;
                if progress == Progress::Postponed {
                    mention.at = Instant::now();
                } else if is_same(mention) {
                    mention.read_with_owner = Some(has_owner);
                }
            }
        }
        Ok(())
    }

    /// Gives the session of a pull request its row back. Returns false if that is not possible yet.
    pub(crate) async fn adopt_for_pull(&self, session: Uuid) -> Result<bool, ApiError> {
        let progress = Box::pin(self.adopt_from_journal(session, None, Occasion::Pull)).await?;
        Ok(matches!(progress, Progress::Read | Progress::Ended))
    }

    /// The command with which a person adopts a found session.
    pub(crate) async fn adoption_by_person(
        &self,
        session: Uuid,
    ) -> Result<Option<Box<AdoptSession>>, ApiError> {
        let Some(stored) = Box::pin(self.read_stored_session(session)).await? else { return Ok(None) };
        let adoption = Box::new(stored.adoption);
        Box::pin(self.charge_lost_usage(&adoption, stored.usage)).await?;
        self.late_journals.queue(session);
        Ok(Some(adoption))
    }

    /// Proposes the row that the session's newest journal describes, unless that is older than the run `epoch`.
    async fn adopt_from_journal(
        &self,
        id: Uuid,
        epoch: Option<Epoch>,
        occasion: Occasion,
    ) -> Result<Progress, ApiError> {
        let stored = Box::pin(self.read_stored_session(id)).await?.map(Box::new);
        let Some(mut stored) = stored.filter(|stored| newest_epoch(&stored.adoption.session) >= epoch) else {
            return Ok(Progress::NoJournal);
        };
        let (has_row, has_owner, has_orphan, lacks_end, is_lost_task) = self.raft.read(|state| {
            let (row, adoption) = (state.session(id), &stored.adoption);
            (
                row.is_some(),
                row.is_some_and(|row| row.owning_runner(state).is_some()),
                AdoptSession::orphan_of(state, &adoption.session).is_some(),
                adoption.lacks_end(state),
                adoption.is_task() && adoption.may_have_been_lost(state),
            )
        });
        let end = stored.adoption.definition.as_ref().and_then(|definition| definition.end.as_ref());
        let (takes_end, has_exited) =
            (lacks_end && end.is_some(), end.is_some_and(|exit| exit.reason == "exited"));
        // A run that was stopped may have been followed by another, whose end then decides.
        if lacks_end && (occasion == Occasion::Call || !(has_exited || Box::pin(self.has_all_runs(id)).await))
        {
            return Ok(Progress::Postponed);
        }
        // Without its runner, any other session that is newer than the backup stays `found`.
        let is_ended_task =
            is_lost_task && stored.adoption.session.summary.closed && occasion != Occasion::Call;
        if !(has_row || has_orphan || is_ended_task || occasion == Occasion::Pull) {
            return Ok(Progress::Read);
        }
        let AdoptSession { session, definition } = &mut stored.adoption;
        if let Some(definition) = definition {
            definition.may_continue = true;
            definition.is_unpublished = occasion == Occasion::Quiet { is_reported: true };
            // The host may still be sending the files that belong to the end.
            definition.end.take_if(|_| occasion == Occasion::Call);
        } else if occasion != Occasion::Pull {
            Arc::make_mut(&mut session.spec)
                .session
                .iter_mut()
                .for_each(|spec| spec.home = UNKNOWN_SETTINGS.into());
        }
        // A host takes its last checkpoint after it has ended the journal, and a waiting owner would start without that checkpoint.
        let (scope, project) = (id.to_string(), session.project.to_string());
        let may_close =
            takes_end || !(has_row || has_orphan) || occasion == Occasion::Quiet { is_reported: false };
        session.summary.closed &= may_close
            && (stored.has_last_checkpoint || !(has_owner || takes_end))
            && Trees { scope: &scope, project: &project }.has(self, &stored.packs).await?;
        Box::pin(self.charge_lost_usage(&stored.adoption, stored.usage.take())).await?;
        self.propose(Actor::System, Command::AdoptSession(Box::new(stored.adoption))).await?;
        self.late_journals.queue(id);
        Ok(if takes_end { Progress::Ended } else { Progress::Read })
    }

    /// Repeats the run's last usage report, which the lost cluster may have acknowledged. No total is charged twice (rule S9).
    async fn charge_lost_usage(
        &self,
        adoption: &AdoptSession,
        usage: Option<v1::UsageReport>,
    ) -> Result<(), ApiError> {
        let session = &adoption.session;
        let is_lost = self.raft.read(|state| adoption.may_have_been_lost(state));
        let Some((mut usage, point)) = usage.zip(session.resume_point).filter(|_| is_lost) else {
            return Ok(());
        };
        let age_ms = id::now().since(session.active_at);
        usage.totals.iter_mut().for_each(|total| total.age_ms = total.age_ms.saturating_add(age_ms));
        let person = match session.resumed_by.as_ref().unwrap_or(&session.created_by) {
            Actor::User(name) => name.to_string(),
            other => other.to_string(),
        };
        let report = v1::UsageReport {
            session: session.id.to_string(),
            epoch: Some(id::epoch_to_proto(point.epoch)),
            project: session.project.to_string(),
            ask: None,
            limits: Vec::new(),
            closed: true,
            // It counts only while the session has no row.
            payer: Some(v1::Payer { person, runner: String::new() }),
            ..usage
        };
        self.charge_usage(point.host, v1::UsageReports { reports: vec![report], ..Default::default() })
            .await?;
        Ok(())
    }
}
