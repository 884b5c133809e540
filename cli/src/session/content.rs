//! Reads a session's conversation and checkpoints from the cluster's session store. A checkpoint is a snapshot of the session's files,
//! and a turn is one message with all the work that follows from it.
//!
//! The store keeps a session as a journal of records, with one part for each start of the session (an epoch). A `Point` is a position in
//! that journal, and a `Mark` is the record of a checkpoint.

use std::collections::BTreeMap;

use serde::Serialize;
use stratavore_journal::conversation::{self, Records, is_of_turn};
use stratavore_journal::{Mark, Point, Record};
use stratavore_proto::v1::Session;
use stratavore_proto::v1::tunnel_open::Purpose;

use super::store::Store;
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

/// The content of a range of the journal.
#[derive(Debug, Default)]
pub(crate) struct Content {
    pub(crate) end: Point,
    pub(crate) messages: Vec<TranscriptMessage>,
    /// The checkpoints, each with the journal position after its record.
    pub(crate) checkpoints: Vec<(Point, Mark)>,
    /// The agent program's own transcript files by name, if the caller asked for them.
    pub(crate) files: BTreeMap<String, String>,
}

/// Reads the whole session as it is stored now. `with_files` includes the agent program's transcript files.
pub(crate) async fn read(app: &App, session: &Session, with_files: bool) -> Result<Content> {
    let store = Store::new(app, "read the session");
    // There is one end for each epoch, oldest first. The last one is the end of the conversation.
    let end = conversation::ends(&store, &session.id).await?.pop();
    collect_records(
        &store,
        Records::until(&store, &session.id, end).await?,
        end.unwrap_or_default(),
        with_files,
    )
    .await
}

/// Like [`read`], but first asks the session's host to checkpoint the current files. If the host cannot, the user is told how old the
/// newest checkpoint is.
pub(crate) async fn read_fresh(app: &App, session: &Session, with_files: bool) -> Result<Content> {
    // A `found` session exists only in the store. `closed` means that the host has stored all that it will.
    let host_has_files =
        !matches!(session.state.as_str(), "lost" | "pending" | "found") && !super::summary(session).closed;
    let checkpoint_error = if host_has_files && !session.host.is_empty() {
        tunnel::run_on_host(app, session, Purpose::Checkpoint(true)).await.err()
    } else {
        None
    };
    let content = read(app, session, with_files).await?;
    if let Some((_, mark)) =
        content.checkpoints.last().filter(|_| checkpoint_error.is_some() || session.state == "lost")
    {
        let (age, turn) = (view::time::age(mark.at_ms.try_into().unwrap_or(0)), mark.turn);
        view::print_message(&format!(
            "its host cannot store the current files: these are {age} old, from after turn {turn}"
        ));
    }
    Ok(content)
}

/// Reads the late content: records that a disconnected host wrote after the session had already been resumed elsewhere. They are kept,
/// but are not part of the conversation (rule S2 in docs/protocol.md).
pub(crate) async fn read_late(app: &App, session: &Session) -> Result<Vec<Content>> {
    let store = Store::new(app, "read the session");
    let ends = conversation::ends(&store, &session.id).await?;
    let parts = conversation::parts(&store, &session.id, ends.last().copied()).await?;
    let mut all = Vec::new();
    for end in ends {
        // `parts` says how much of each epoch belongs to the conversation. The rest of the epoch is late.
        let resume_offset = parts.iter().find(|part| part.epoch == end.epoch).map_or(0, |part| part.offset);
        all.push(
            collect_records(&store, Records::of(&session.id, vec![end]).skipping(resume_offset), end, false)
                .await?,
        );
    }
    all.retain(|content| !content.messages.is_empty() || !content.checkpoints.is_empty());
    Ok(all)
}

/// Reads the session as it was at a position, which may be within late content.
pub(crate) async fn read_until(app: &App, session: &Session, end: Point) -> Result<Content> {
    let store = Store::new(app, "read the session");
    collect_records(&store, Records::until(&store, &session.id, Some(end)).await?, end, false).await
}

/// Reads all of `records`, which end at `end`. `with_files` includes the agent program's transcript files.
async fn collect_records(
    store: &Store<'_>,
    mut records: Records,
    end: Point,
    with_files: bool,
) -> Result<Content> {
    let (mut content, mut turn) = (Content { end, ..Content::default() }, 1);
    while let Some(record) = records.next(store).await? {
        match record {
            Record::Said { role, text } => content.messages.push(TranscriptMessage { turn, role, text }),
            Record::Turn(ended_turn) => turn = ended_turn.saturating_add(1),
            Record::Checkpoint(mark) => content.checkpoints.push((records.place(), *mark)),
            Record::Line { file, text, .. } if with_files => {
                content.files.entry(file).or_default().extend([&text, "\n"])
            }
            _ => {}
        }
    }
    Ok(content)
}

impl Content {
    /// Returns the checkpoint at the end of a turn, where turn 0 is the start of the session. Without a turn it returns the newest
    /// checkpoint.
    pub(crate) fn checkpoint_of_turn(&self, session: &Session, turn: Option<u32>) -> Result<&Mark> {
        let mut marks = self.checkpoints.iter().map(|(_, mark)| mark);
        let found = match turn {
            Some(turn) => marks.find(|mark| is_of_turn(mark, turn)),
            None => marks.next_back(),
        };
        if let Some((mark, turn)) = found.zip(turn).filter(|(mark, turn)| mark.turn != *turn && *turn > 0) {
            view::print_message(&format!(
                "turn {turn} has no checkpoint of its own: these are the files after turn {}",
                mark.turn
            ));
        }
        found.ok_or_else(|| {
            let (of_turn, summary) =
                (turn.map(|turn| format!(" of turn {turn}")).unwrap_or_default(), super::summary(session));
            let cause = if summary.problem.is_empty() {
                format!("it has {} turns and is {}", summary.turns, session.state)
            } else {
                summary.problem
            };
            Failure::new(Exit::NotFound, format!("session {} has no checkpoint{of_turn}", session.name))
                .cause(cause)
                .next(format!("stratavore sessions show {}", session.name))
        })
    }
}
