//! A session's content in the store.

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

/// One message, for readers.
#[derive(Debug, Serialize)]
pub(crate) struct TranscriptMessage {
    pub(crate) turn: u32,
    pub(crate) role: String,
    pub(crate) text: String,
}

/// A stretch of journal.
#[derive(Debug, Default)]
pub(crate) struct Content {
    pub(crate) end: Point,
    pub(crate) said: Vec<TranscriptMessage>,
    /// Each with the position after it.
    pub(crate) marks: Vec<(Point, Mark)>,
    /// The program's own transcripts, if they were asked for.
    pub(crate) files: BTreeMap<String, String>,
}

/// The conversation.
pub(crate) async fn read(app: &App, session: &Session, with_files: bool) -> Result<Content> {
    let store = Store::new(app, "read the session");
    let end = conversation::ends(&store, &session.id).await?.pop();
    gather(&store, Records::until(&store, &session.id, end).await?, end.unwrap_or_default(), with_files).await
}

/// The same, after a host on which it runs has stored its tree as it is now.
pub(crate) async fn read_fresh(app: &App, session: &Session, with_files: bool) -> Result<Content> {
    let is_there =
        !matches!(session.state.as_str(), "lost" | "pending" | "found") && !super::summary(session).closed;
    let failed = if is_there && !session.host.is_empty() {
        tunnel::order(app, session, Purpose::Checkpoint(true)).await.err()
    } else {
        None
    };
    let content = read(app, session, with_files).await?;
    if let Some((_, mark)) = content.marks.last().filter(|_| failed.is_some() || session.state == "lost") {
        let (age, turn) = (view::time::age(mark.at_ms.try_into().unwrap_or(0)), mark.turn);
        view::tell(&format!(
            "its host cannot store the present files: these are {age} old, from after turn {turn}"
        ));
    }
    Ok(content)
}

/// S2: the content that hosts have written after the resume points.
pub(crate) async fn late(app: &App, session: &Session) -> Result<Vec<Content>> {
    let store = Store::new(app, "read the session");
    let ends = conversation::ends(&store, &session.id).await?;
    let parts = conversation::parts(&store, &session.id, ends.last().copied()).await?;
    let mut all = Vec::new();
    for end in ends {
        let joint = parts.iter().find(|part| part.epoch == end.epoch).map_or(0, |part| part.offset);
        all.push(gather(&store, Records::of(&session.id, vec![end]).skipping(joint), end, false).await?);
    }
    all.retain(|content| !content.said.is_empty() || !content.marks.is_empty());
    Ok(all)
}

/// The conversation as it was at a position, which may be a late one.
pub(crate) async fn until(app: &App, session: &Session, end: Point) -> Result<Content> {
    let store = Store::new(app, "read the session");
    gather(&store, Records::until(&store, &session.id, Some(end)).await?, end, false).await
}

async fn gather(store: &Store<'_>, mut records: Records, end: Point, with_files: bool) -> Result<Content> {
    let (mut content, mut turn) = (Content { end, ..Content::default() }, 1);
    while let Some(record) = records.next(store).await? {
        match record {
            Record::Said { role, text } => content.said.push(TranscriptMessage { turn, role, text }),
            Record::Turn(ended) => turn = ended.saturating_add(1),
            Record::Checkpoint(mark) => content.marks.push((records.place(), *mark)),
            Record::Line { file, text, .. } if with_files => {
                content.files.entry(file).or_default().extend([&text, "\n"])
            }
            _ => {}
        }
    }
    Ok(content)
}

impl Content {
    /// The checkpoint at the end of a turn, 0 being the beginning; without one the newest.
    pub(crate) fn mark(&self, session: &Session, turn: Option<u32>) -> Result<&Mark> {
        let mut marks = self.marks.iter().map(|(_, mark)| mark);
        let found = match turn {
            Some(turn) => marks.find(|mark| is_of_turn(mark, turn)),
            None => marks.next_back(),
        };
        if let Some((mark, turn)) = found.zip(turn).filter(|(mark, turn)| mark.turn != *turn && *turn > 0) {
            view::tell(&format!(
                "turn {turn} has no checkpoint of its own: these are the files after turn {}",
                mark.turn
            ));
        }
        found.ok_or_else(|| {
            let (of, summary) =
                (turn.map(|turn| format!(" of turn {turn}")).unwrap_or_default(), super::summary(session));
            let cause = if summary.problem.is_empty() {
                format!("it has {} turns and is {}", summary.turns, session.state)
            } else {
                summary.problem
            };
            Failure::new(Exit::NotFound, format!("session {} has no checkpoint{of}", session.name))
                .cause(cause)
                .next(format!("stratavore sessions show {}", session.name))
        })
    }
}
