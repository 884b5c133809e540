//! Reads a session's conversation and checkpoints from the cluster's session store.
//!
//! The store keeps one journal, a sequence of records, for each epoch. A [`Point`] is a position in these journals: an epoch and
//! a byte offset.

use std::collections::BTreeMap;

use serde::Serialize;
use stratavore_adapter::review::Reviews;
use stratavore_checkpoint::Checkpoint;
use stratavore_journal::conversation::{self, Records, covers_turn};
use stratavore_journal::{CheckpointRecord, Point, Record, Terms};
use stratavore_proto::SessionState;
use stratavore_proto::v1::Session;
use stratavore_proto::v1::tunnel_open::Purpose;

use super::store::{Operation, Store};
use super::tunnel;
use crate::app::App;
use crate::errors::{Exit, Failure, Result};
use crate::view;

/// One message of a conversation.
#[derive(Debug, Serialize)]
pub(crate) struct TranscriptMessage {
    pub(crate) turn: u32,
    pub(crate) role: String,
    pub(crate) text: String,
}

/// The content of a range of a session's records.
#[derive(Debug, Default)]
pub(crate) struct Content {
    /// The position at which the range ends.
    pub(crate) end: Point,
    pub(crate) messages: Vec<TranscriptMessage>,
    /// The checkpoints, each with the journal position after its record.
    pub(crate) checkpoints: Vec<(Point, CheckpointRecord)>,
    /// The files with which the session's predecessors began, if it has any.
    pub(crate) chain_root: Option<Box<Checkpoint>>,
    pub(crate) terms: Box<Terms>,
    pub(crate) reviews: Reviews,
    /// What the model has stated for its uncommitted work.
    pub(crate) commit_message: Option<String>,
    /// See [`stratavore_journal::Strays::scratch`].
    pub(crate) scratch_files: Vec<String>,
    /// The coding agent's own transcript files by name, if the caller asked for them.
    pub(crate) transcript_files: BTreeMap<String, String>,
}

/// Reads the whole session as it is stored now. `with_transcript_files` says whether to fill [`Content::transcript_files`].
pub(crate) async fn read_current(
    app: &App,
    session: &Session,
    with_transcript_files: bool,
) -> Result<Content> {
    let store = Store::new(app, Operation::ReadSession);
    // The journals are listed oldest first, so the end of the last one is the end of the conversation.
    let end = conversation::journal_ends(&store, &session.id).await?.pop();
    let report = super::latest_report(session);
    if end.is_none() && (report.turns > 0 || !report.checkpoint.is_empty()) {
        return Err(Failure::new(Exit::Generic, format!("the cluster does not have the conversation and files of {}", session.name))
        .cause("the cluster was restored without them, or its nodes have lost them")
        .advise(format!("start host {} if it still exists, check sessions.archive, or restore a backup that has the sessions", session.host)));
    }
    collect_records(
        &store,
        Records::until(&store, &session.id, end).await?,
        end.unwrap_or_default(),
        with_transcript_files,
    )
    .await
}

/// Like [`read_current`], but first asks the session's host to take a checkpoint of the current files. If the host cannot, the
/// user is told how old the newest checkpoint is.
pub(crate) async fn checkpoint_and_read(
    app: &App,
    session: &Session,
    with_transcript_files: bool,
) -> Result<Content> {
    let report = super::latest_report(session);
    // A host that has closed the session still has its files, which matters only if it could not store them.
    let should_ask = !matches!(session.state(), SessionState::Lost | SessionState::Found)
        && (!report.problem.is_empty() || (!report.closed && session.state() != SessionState::Pending));
    let failure = if should_ask && !session.host.is_empty() {
        // The host ignores the `true`. It is there only because a protobuf `oneof` variant must carry a value.
        tunnel::run_on_host(app, session, Purpose::Checkpoint(true)).await.err()
    } else {
        None
    };
    let content = read_current(app, session, with_transcript_files).await?;
    let is_unfinished =
        !should_ask && (!report.closed || !report.problem.is_empty()) && !session.host.is_empty();
    if let Some((_, checkpoint)) = content.checkpoints.last().filter(|_| failure.is_some() || is_unfinished) {
        let (age, turn) = (view::time::format_age(checkpoint.at_ms.try_into().unwrap_or(0)), checkpoint.turn);
        let why = if report.problem.is_empty() { String::new() } else { format!(" ({})", report.problem) };
        view::print_message(&format!(
            "the session's host cannot store the current files{why}, so the files from after turn {turn} are used; they are {age} old"
        ));
    }
    if !report.missing.is_empty() {
        view::print_message(&format!("{}: {}", session.name, report.missing));
    }
    Ok(content)
}

/// Reads the late content. Its records are kept, but are not part of the conversation (rule S2 in docs/internals/protocol.md). The result
/// has one item for each epoch with late content.
pub(crate) async fn read_late(app: &App, session: &Session) -> Result<Vec<Content>> {
    let store = Store::new(app, Operation::ReadSession);
    let ends = conversation::journal_ends(&store, &session.id).await?;
    let parts = conversation::parts(&store, &session.id, ends.last().copied()).await?;
    let mut late_contents = Vec::new();
    for end in ends {
        // `parts` says up to which offset each journal belongs to the conversation. The rest of the journal is late.
        let late_start = parts.iter().find(|part| part.epoch == end.epoch).map_or(0, |part| part.offset);
        late_contents.push(
            collect_records(
                &store,
                Records::from_parts(&session.id, vec![end]).skipping(late_start),
                end,
                false,
            )
            .await?,
        );
    }
    late_contents.retain(|content| !content.messages.is_empty() || !content.checkpoints.is_empty());
    Ok(late_contents)
}

/// Reads the session as it was at the position `end`, which can also lie within late content.
pub(crate) async fn read_until(app: &App, session: &Session, end: Point) -> Result<Content> {
    let store = Store::new(app, Operation::ReadSession);
    collect_records(&store, Records::until(&store, &session.id, Some(end)).await?, end, false).await
}

/// Reads all of `records`, which end at `end`. `with_transcript_files` says whether to fill [`Content::transcript_files`].
async fn collect_records(
    store: &Store<'_>,
    mut records: Records,
    end: Point,
    with_transcript_files: bool,
) -> Result<Content> {
    let (mut content, mut turn) = (Content { end, ..Content::default() }, 1);
    while let Some(record) = records.next(store).await? {
        match record {
            Record::Said { role, text } => content.messages.push(TranscriptMessage { turn, role, text }),
            Record::Turn(ended_turn) => turn = ended_turn.saturating_add(1),
            Record::Checkpoint(checkpoint) => content.checkpoints.push((records.position(), *checkpoint)),
            Record::Handover(handover) => content.chain_root = Some(Box::new(handover.root)),
            Record::Terms(terms) => content.terms = terms,
            Record::Message(message) if message.is_request() => content.reviews.see(&message.text, turn - 1),
            Record::Report(report) => content.commit_message = report.statement.commit_message,
            Record::Verdict(verdict) => {
                if let Some(strays) = verdict.strays {
                    content.scratch_files = strays.scratch;
                }
            }
            Record::Line { file, text, .. } if with_transcript_files => {
                content.transcript_files.entry(file).or_default().extend([&text, "\n"])
            }
            _ => {}
        }
    }
    Ok(content)
}

impl Content {
    /// The files with which the session or its chain of tasks began.
    pub(crate) fn root(&self) -> Option<&Checkpoint> {
        self.chain_root.as_deref().or_else(|| Some(&self.checkpoints.first()?.1.checkpoint))
    }

    /// Returns the checkpoint taken at the end of `turn`, or the next one if that turn has none. Turn 0 is the start of the
    /// session. If `turn` is `None`, returns the newest checkpoint.
    pub(crate) fn checkpoint_of_turn(
        &self,
        session: &Session,
        turn: Option<u32>,
    ) -> Result<&CheckpointRecord> {
        let mut checkpoints = self.checkpoints.iter().map(|(_, checkpoint)| checkpoint);
        let selected = match turn {
            Some(turn) => checkpoints.find(|checkpoint| covers_turn(checkpoint, turn)),
            None => checkpoints.next_back(),
        };
        if let Some((checkpoint, turn)) =
            selected.zip(turn).filter(|(checkpoint, turn)| checkpoint.turn != *turn && *turn > 0)
        {
            view::print_message(&format!(
                "turn {turn} has no checkpoint of its own: these are the files after turn {}",
                checkpoint.turn
            ));
        }
        selected.ok_or_else(|| {
            let (turn_suffix, summary) = (
                turn.map(|turn| format!(" of turn {turn}")).unwrap_or_default(),
                super::latest_report(session),
            );
            // `problem` is the host's reason why the session cannot be stored at the moment.
            let cause = if summary.problem.is_empty() {
                format!("it has {} turns, and its state is {}", summary.turns, session.state)
            } else {
                summary.problem
            };
            Failure::new(Exit::NotFound, format!("session {} has no checkpoint{turn_suffix}", session.name))
                .cause(cause)
                .advise(format!("stratavore sessions show {}", session.name))
        })
    }
}
