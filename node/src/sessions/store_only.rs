//! Reads coding-agent sessions that exist only in the session store. Such a session has no row (`SessionRecord`) in the state
//! that Raft replicates, for example because that state was restored from an older backup (rule S3 in docs/internals/protocol.md). The user
//! documentation calls it a *found* session.
//!
//! The row is rebuilt from a journal. Each journal has a number, its epoch, which is higher for later runs. The store keeps all
//! data of a session in a namespace, called a *scope*, whose name is the session's id.

use std::sync::Arc;

use prost::Message;
use stratavore_journal::change::Event;
use stratavore_journal::conversation::{self, Records};
use stratavore_journal::restoring::LastReports;
use stratavore_journal::{Begin, CheckpointRecord, Pack, Point, Record, Stop, Totals, names};
use stratavore_model::command::{AdoptSession, RunDefinition};
use stratavore_model::session::plan::Plan;
use stratavore_model::session::{JournalPosition, ResumePoint, Summary, Workspace};
use stratavore_model::spending::Budget;
use stratavore_model::{
    Actor, Exit, Isolation, Millis, OnDisconnect, RunnerSpec, SessionRecord, SessionSpec,
};
use stratavore_proto::v1;
use stratavore_store::Error;
use uuid::Uuid;

use super::Sessions;
use super::definition::Signer;
use super::signed_budgets::SignedBudgets;
use crate::convert::id;
use crate::error::ApiError;

/// How many bytes at the end of a journal are searched for the latest `Totals` record. That record holds the session's title,
/// token counts and other statistics, and is written each time the coding agent has finished working on a message.
const TAIL_BYTES: u64 = 256 * 1024;
const REASON_BYTES_MAX: usize = 200;

/// What the newest journal of a session says.
pub(super) struct StoredSession {
    pub(super) adoption: AdoptSession,
    /// The packs of the last checkpoint, if that is near the journal's end.
    pub(super) packs: Vec<Pack>,
    /// No further checkpoint is to come.
    pub(super) has_last_checkpoint: bool,
    /// All that the run has spent, if it has ended.
    pub(super) usage: Option<v1::UsageReport>,
}

/// The newest records of their kinds near a journal's end.
#[derive(Default)]
struct Tail {
    totals: Totals,
    change: Option<Box<stratavore_journal::change::Summary>>,
    checkpoint: Option<CheckpointRecord>,
    reports: Option<LastReports>,
    stop_reason: String,
    exit_code: Option<i32>,
    has_end: bool,
    has_last_checkpoint: bool,
}

impl Tail {
    fn see(&mut self, record: Record) {
        match record {
            Record::Change(event) => {
                if let Event::Summary(summary) = *event {
                    self.change = Some(summary);
                }
            }
            Record::Totals(totals) => self.totals = totals,
            Record::LastReports(reports) => self.reports = Some(*reports),
            Record::Stop(stop) => self.stop_reason = stop.reason,
            Record::Ending(ending) => self.exit_code = ending.code,
            Record::End { .. } => self.has_end = true,
            Record::Checkpoint(record) => {
                (self.checkpoint, self.has_last_checkpoint) = (Some(*record), self.has_end)
            }
            Record::FilesStored(_) => self.has_last_checkpoint = self.has_end,
            _ => {}
        }
    }

    fn exit(&self) -> Option<Exit> {
        let reason = match self.stop_reason.as_str() {
            // Nothing restarts after a reason that the cluster does not know.
            "" => "unknown",
            Stop::DRAIN => "restarted",
            reason => &reason[..reason.floor_char_boundary(REASON_BYTES_MAX)],
        };
        self.has_end.then(|| Exit { code: self.exit_code, reason: reason.into(), ..Exit::default() })
    }

    /// Adds what only the host's last summary says.
    fn complete(&self, summary: &mut Summary) -> Option<()> {
        let bytes = self.reports.as_ref()?.summary.bytes()?;
        let Summary { activity, detail, model, withheld, task, missing, checks, report, steps, .. } =
            crate::convert::session::summary_of(v1::SessionSummary::decode(&bytes[..]).ok()?);
        let known = std::mem::take(summary);
        *summary =
            Summary { activity, detail, model, withheld, task, missing, checks, report, steps, ..known };
        Some(())
    }

    fn usage(&self) -> Option<v1::UsageReport> {
        v1::UsageReport::decode(&self.reports.as_ref()?.usage.as_ref()?.bytes()?[..]).ok()
    }
}

impl Sessions {
    /// Rebuilds a session's row from its newest journal. Returns `None` if the session has no journal, if the session was
    /// deleted, or if the journal cannot be parsed.
    pub(crate) async fn rebuild_row_from_store(&self, id: Uuid) -> Result<Option<SessionRecord>, ApiError> {
        Ok(self.read_stored_session(id).await?.map(|stored| stored.adoption.session))
    }

    pub(super) async fn read_stored_session(&self, id: Uuid) -> Result<Option<StoredSession>, ApiError> {
        match Box::pin(self.read_row_from_journal(id)).await {
            // A journal that cannot be parsed is reported as `Conflict`.
            Err(ApiError::Store(Error::Deleted | Error::Conflict(_))) => Ok(None),
            other => other,
        }
    }

    async fn read_row_from_journal(&self, id: Uuid) -> Result<Option<StoredSession>, ApiError> {
        let scope = id.to_string();
        // The list has the end position of each journal, oldest first, so `pop` selects the newest journal.
        let Some(journal_end) = conversation::journal_ends(self, &scope).await?.pop() else {
            return Ok(None);
        };
        // The journal's first record, which describes the session.
        let mut begin_record = conversation::read_begin_record(self, &scope, journal_end).await?;
        if journal_end.epoch == 0 {
            // Journal 0 holds the content with which the session was created, before its first run. A client can upload that
            // journal, so its claims about the person, the host and the runner are not trusted.
            (begin_record.person, begin_record.runner, begin_record.host) = Default::default();
        }
        let defined = Box::pin(self.read_defined_row(id, journal_end, &begin_record)).await?;
        // Read only the last `TAIL_BYTES` of this one journal.
        let mut records = Records::from_parts(&scope, vec![journal_end])
            .skipping(journal_end.offset.saturating_sub(TAIL_BYTES));
        let mut tail = Box::<Tail>::default();
        while let Some(record) = records.next(self).await? {
            tail.see(record);
        }
        let Some(mut row) = build_row(id, journal_end.epoch, begin_record, tail.totals.clone(), tail.has_end)
        else {
            return Ok(None);
        };
        let (mut definition, mut usage) = (None, None);
        if let Some(defined) = defined {
            let (defined, mut budgets) = *defined;
            usage = tail.usage();
            let is_own = |report: &&v1::UsageReport| {
                report.session == scope && report.epoch.map(names::pack_epoch) == Some(journal_end.epoch)
            };
            if let Some(report) = usage.as_ref().filter(is_own)
                && let Some(newer) = SignedBudgets::of_report(&self.raft.read(Signer::of), report)
            {
                newer.update(&mut budgets);
            }
            // Without the host's summary, an exit code does not tell whether the task has succeeded.
            let has_summary = tail.complete(&mut row.summary).is_some();
            let end = tail.exit().filter(|_| has_summary);
            let has_succeeded =
                end.as_ref().is_some_and(|exit| exit.reason == "exited" && exit.code == Some(0));
            row = SessionRecord { summary: row.summary, active_at: row.active_at, has_succeeded, ..defined };
            definition = Some(Box::new(RunDefinition { budgets, end, ..RunDefinition::default() }));
        }
        let Tail { change, checkpoint, has_last_checkpoint, .. } = *tail;
        if journal_end.epoch == 0 {
            self.raft.read(|state| {
                if let Some(project) = state.project(&row.project) {
                    let spec = Arc::make_mut(&mut row.spec);
                    stratavore_model::repository::place_imported(spec, project, checkpoint.is_some());
                }
            });
        }
        // An uploaded journal could claim any result.
        let is_trusted = journal_end.epoch > 0;
        let newest_tree = checkpoint.as_ref().map(|record| &record.checkpoint.tree);
        row.summary.change = change
            .filter(|summary| is_trusted && newest_tree.is_none_or(|tree| *tree == summary.tree))
            .map(|summary| crate::convert::change::from_proto(summary.into_proto()).into());
        let packs =
            checkpoint.map(|record| describe_checkpoint(&mut row.summary, record)).unwrap_or_default();
        let adoption = AdoptSession { session: row, definition };
        Ok(Some(StoredSession { adoption, packs, has_last_checkpoint, usage }))
    }

    /// The row and the budgets with which the run of the journal that ends at `end` began, if that has a valid definition.
    async fn read_defined_row(
        &self,
        id: Uuid,
        end: Point,
        begin: &Begin,
    ) -> Result<Option<Box<(SessionRecord, Vec<Budget>)>>, ApiError> {
        if end.epoch == 0 || !self.raft.read(AdoptSession::takes_definitions) {
            return Ok(None);
        }
        let Some(definition) = conversation::read_definition(self, &id.to_string(), end).await? else {
            return Ok(None);
        };
        let epoch = id::epoch_from_proto(names::unpack_epoch(end.epoch));
        Ok(self.raft.read(Signer::of).open(&definition, begin, id, epoch).map(Box::new))
    }
}

/// Returns the checkpoint's packs.
fn describe_checkpoint(summary: &mut Summary, record: CheckpointRecord) -> Vec<Pack> {
    let CheckpointRecord { turn, at_ms, checkpoint, .. } = record;
    summary.checkpoint_bytes = checkpoint.packs.iter().fold(0, |sum, pack| sum.saturating_add(pack.bytes));
    (summary.checkpoint, summary.checkpoint_turn, summary.checkpoint_at_ms) =
        (checkpoint.commit, turn, at_ms);
    summary.left_out = checkpoint.left_out;
    checkpoint.packs
}

/// Builds the row of a session. `closed` is true if the journal has an `End` record, which marks the end of the run. Returns
/// `None` if the name of the session or of its project is invalid.
pub(super) fn build_row(
    id: Uuid,
    epoch: u64,
    begin_record: Begin,
    totals: Totals,
    closed: bool,
) -> Option<SessionRecord> {
    let at_ms = totals.at_ms;
    // The field `needs` names a feature that the session's host must have. The field `chat` is true if the user talks to the
    // coding agent in plain lines of text, instead of through its full-screen interface.
    let Begin {
        agent, needs, chat, command, env, workdir, tty, isolated, isolation, image, unattended, ..
    } = begin_record;
    // A level of a later release is at least as strong as the strongest of this one.
    let isolation = match isolation.as_str() {
        "" => isolated.into(),
        name => Isolation::parse(name).unwrap_or(Isolation::Container),
    };
    // `agent` names the coding agent, or is "command" if the session runs a plain command instead. When the host loses contact
    // with the cluster, a plain command keeps running, but a coding agent is stopped.
    let on_disconnect = if agent == "command" { OnDisconnect::Keep } else { OnDisconnect::Stop };
    let session = SessionSpec {
        id,
        agent,
        needs,
        chat,
        guarded: begin_record.guarded,
        threads: begin_record.threads,
        plan: begin_record.planning.then_some(Plan::Unapproved),
        profile: begin_record.profile,
        instructions: begin_record.instructions,
        workspace: Workspace::Worktree,
        ..SessionSpec::default()
    };
    let session = Some(Box::new(session));
    // A resume point says when and on which host a run began. `after` is the place in an earlier journal from which the run
    // continued the conversation.
    let resume_point_on = |host| ResumePoint {
        // Here `epoch` is the journal's number, a single integer. The row stores it as an `Epoch`, which has two parts: the
        // cluster's incarnation and the index of the Raft log entry that assigned the run to its host.
        epoch: id::epoch_from_proto(names::unpack_epoch(epoch)),
        host,
        after: begin_record.after.map(|Point { epoch, offset }| JournalPosition { epoch, offset }),
        at: Millis(begin_record.at_ms),
    };
    Some(SessionRecord {
        id,
        name: begin_record.name.parse().ok()?,
        project: begin_record.project.parse().ok()?,
        spec: Arc::new(RunnerSpec {
            command,
            env,
            workdir,
            tty,
            on_disconnect,
            session,
            isolation,
            image,
            unattended,
            ..RunnerSpec::default()
        }),
        created_by: begin_record.person.parse().unwrap_or(Actor::System),
        runner: begin_record.runner.parse().ok(),
        resume_point: begin_record.host.parse().ok().map(resume_point_on),
        requested_host: None,
        summary: build_summary(totals, closed),
        created_at: Millis(begin_record.created_at_ms),
        active_at: Millis(at_ms.max(begin_record.at_ms)),
        // The recent times at which a host died while it was running this session.
        losses: Vec::new(),
        deleted: false,
        left_behind: Vec::new(),
        former_variables: Vec::new(),
        loss_accepted_for: None,
        resumed_by: None,
        step: None,
        has_succeeded: false,
        task: stratavore_model::TaskRecord::default(),
        fences: Vec::new(),
        allowed_hosts: Vec::new(),
        overlaps: Vec::new(),
    })
}

fn build_summary(totals: Totals, closed: bool) -> Summary {
    let Totals {
        at_ms: _,
        // The id that the coding agent itself gave the conversation.
        own_id,
        title,
        turns,
        last_sentence,
        input_tokens,
        output_tokens,
        cache_tokens,
        files_changed,
    } = totals;
    Summary {
        own_id,
        title,
        turns,
        last_sentence,
        input_tokens,
        output_tokens,
        cache_tokens,
        files_changed,
        closed,
        ..Summary::default()
    }
}
