//! The `salvage` command, which finds and recovers file changes that no running session has. Each find is an *item*, and is
//! stored as a checkpoint: a saved state of the session's files. Items have three sources:
//!
//! - "resting": the files of a session that has no runner.
//! - "late": changes that a disconnected host made after the session had continued elsewhere.
//! - "rewound": the files from before a `rewind`.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde::Serialize;
use stratavore_journal::{Mark, Point, Why, names};
use stratavore_proto::v1::{ListSessionsRequest, Session};

use super::OK;
use super::resume::{self, ResumeOptions};
use crate::app::App;
use crate::errors::{Exit, Failure, Result};
use crate::session::{self, content, tree};
use crate::view::table::Table;
use crate::view::{self, time};

#[derive(Debug, Clone, Args)]
pub(crate) struct SalvageArgs {
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Clone, Subcommand)]
enum Action {
    /// List the changes of resting sessions, the work of hosts that were cut off, and files from before a rewind.
    #[command(after_help = "Example:\n  stratavore salvage list web-1")]
    List {
        /// Only items of this session.
        #[arg(add = crate::complete::sessions())]
        session: Option<String>,
    },
    /// Start a new session from an item.
    #[command(after_help = "Example:\n  stratavore salvage restore 3f2a9c1e")]
    Restore {
        /// The item, as `salvage list` names it.
        item: String,
        #[command(flatten)]
        options: ResumeOptions,
    },
    /// Write an item's files into a new directory on this machine.
    #[command(after_help = "Example:\n  stratavore salvage export 3f2a9c1e rescued")]
    Export {
        /// The item, as `salvage list` names it.
        item: String,
        dir: PathBuf,
    },
}

#[derive(Debug, Serialize)]
struct Item {
    /// The item's name: the session's short id, followed by `@late-EPOCH`, `@rewind-N` or nothing.
    item: String,
    /// The session's id.
    session: String,
    /// The session's name.
    name: String,
    /// The source of the item: "resting", "late" or "rewound".
    why: &'static str,
    files_changed: u32,
    /// When the checkpoint was taken, in RFC 3339 format.
    taken_at: Option<String>,
    /// A hint at the content: the agent's last sentence, or the turn after which the files were rewound.
    last: String,
    /// The item's position in the session's stored records. `None` means their current end.
    #[serde(skip)]
    end: Option<Point>,
}

pub(crate) async fn run(app: &App, args: SalvageArgs) -> Result<ExitCode> {
    match args.action.unwrap_or(Action::List { session: None }) {
        Action::List { session } => list(app, session).await?,
        Action::Restore { item, options } => {
            let (session, end) = find(app, &item).await?;
            return resume::fork_at(app, &session, end, None, &options).await;
        }
        Action::Export { item, dir } => {
            let (session, end) = find(app, &item).await?;
            let checkpoint = content::read_until(app, &session, end)
                .await?
                .checkpoint_of_turn(&session, None)?
                .checkpoint
                .clone();
            tree::restore(app, &session, checkpoint, &dir).await?;
            let fields = serde_json::json!({"session": session.id, "directory": dir.to_string_lossy()});
            view::session::print_outcome(
                app.output(),
                "SessionExport",
                &format!("{} has the files of {item}", dir.display()),
                fields,
            )?;
        }
    }
    OK
}

async fn list(app: &App, only_session: Option<String>) -> Result<()> {
    let sessions = match &only_session {
        Some(name) => vec![session::get(app, name).await?],
        None => session::list(app, ListSessionsRequest::default()).await?.0,
    };
    let mut all = Vec::new();
    for session in &sessions {
        all.extend(items(app, session, only_session.is_some()).await?);
    }
    view::list(app.output(), "SalvageList", all.iter().collect(), || {
        let mut table = Table::new(&["ITEM", "SESSION", "WHY", "FILES", "TAKEN", "LAST"]);
        for item in &all {
            let (files, taken) = (item.files_changed.to_string(), item.taken_at.as_deref().unwrap_or("-"));
            table.row([&item.item, &item.name, item.why, &files, taken, &item.last].map(Into::into).into());
        }
        table
    })
}

/// Lists a session's items. Late and rewound items require reading the session's stored records, which is done only if the
/// session's summary says that there are some, or if `always_read_records` is set.
async fn items(app: &App, session: &Session, always_read_records: bool) -> Result<Vec<Item>> {
    let (summary, short_id) = (session::summary(session), view::session::short_id(session));
    // A `Mark` is the stored record of a checkpoint. Without one, the item describes the newest checkpoint, from the summary.
    let item = |suffix: String, why, end, mark: Option<&Mark>, last| Item {
        item: format!("{short_id}{suffix}"),
        session: session.id.clone(),
        name: session.name.clone(),
        why,
        files_changed: mark.map_or(summary.files_changed, |mark| mark.checkpoint.files_changed),
        taken_at: time::rfc3339(
            mark.map_or(summary.checkpoint_at_ms, |mark| mark.at_ms).try_into().unwrap_or(0),
        ),
        last,
        end,
    };
    let mut all = Vec::new();
    if !session.live && summary.files_changed > 0 {
        all.push(item(String::new(), "resting", None, None, summary.last_sentence.clone()));
    }
    // `apart` says that the session has late or rewound items.
    if summary.apart || always_read_records {
        for mut late in content::read_late(app, session).await? {
            let suffix = format!("@late-{}", view::event::epoch_text(&names::epoch(late.end.epoch)));
            let last = late.messages.pop().map(|message| message.text).unwrap_or_default();
            all.push(item(
                suffix,
                "late",
                Some(late.end),
                late.checkpoints.last().map(|(_, mark)| mark),
                last,
            ));
        }
        let with_transcript_files = false;
        let marks = content::read(app, session, with_transcript_files).await?.checkpoints;
        for (n, (end, mark)) in (1..).zip(marks.iter().filter(|(_, mark)| mark.why == Why::BeforeRewind)) {
            all.push(item(
                format!("@rewind-{n}"),
                "rewound",
                Some(*end),
                Some(mark),
                format!("after turn {}", mark.turn),
            ));
        }
    }
    Ok(all)
}

/// Resolves an item's name to its session and to its position in the session's stored records.
async fn find(app: &App, item: &str) -> Result<(Session, Point)> {
    let (name, suffix) = item.split_at(item.find('@').unwrap_or(item.len()));
    let session = session::get(app, name).await?;
    let with_transcript_files = false;
    let end = match suffix {
        "" => Some(content::read_fresh(app, &session, with_transcript_files).await?.end),
        _ => items(app, &session, true)
            .await?
            .into_iter()
            .find(|known| known.item.ends_with(suffix))
            .and_then(|known| known.end),
    };
    let unknown = || {
        Failure::new(Exit::NotFound, format!("there is no {item}"))
            .cause("the session has nothing of that name")
            .next(format!("stratavore salvage list {name}"))
    };
    Ok((session, end.ok_or_else(unknown)?))
}
