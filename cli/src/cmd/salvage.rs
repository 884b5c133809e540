//! The `salvage` command, which lists and recovers file changes that are stored in the cluster but are not part of any running
//! session. Each recoverable set of changes is an *item*, and is stored as a checkpoint. Items have four sources:
//!
//! - "resting": the files of a session that is not running.
//! - "late": changes that a disconnected host made after the session had continued elsewhere.
//! - "rewound": the files as they were before `stratavore rewind` put an earlier checkpoint in their place.
//! - "unsaved": work that only a host has so far. The host keeps trying to store it, and it then becomes one of the others.
//!   Edits that checkpoints withhold stay on their host.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde::Serialize;
use stratavore_journal::{CheckpointReason, CheckpointRecord, Point, names};
use stratavore_proto::v1::{ListSessionsRequest, Session};

use super::resume::{self, ResumeOptions};
use crate::app::App;
use crate::errors::{Exit, Failure, OK, Result};
use crate::session::{self, content, tree};
use crate::view::session::ExportedDirectoryJson;
use crate::view::table::Table;
use crate::view::{self, time};

const UNSAVED: &str = "@unsaved";

#[derive(Debug, Clone, Args)]
pub(crate) struct SalvageArgs {
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Clone, Subcommand)]
enum Action {
    /// List recoverable files: from sessions that are not running, from disconnected hosts, and from before a rewind.
    #[command(after_help = "Example:\n  stratavore salvage list web-1")]
    List {
        /// Only items of this session.
        #[arg(add = crate::complete::sessions())]
        session: Option<String>,
    },
    /// Start a new session from an item.
    #[command(after_help = "Example:\n  stratavore salvage restore 3f2a9c1e")]
    Restore {
        /// The item's name, as shown by `stratavore salvage list`.
        item: String,
        #[command(flatten)]
        options: ResumeOptions,
    },
    /// Write an item's files into a new directory on this machine.
    #[command(after_help = "Example:\n  stratavore salvage export 3f2a9c1e rescued")]
    Export {
        /// The item's name, as shown by `stratavore salvage list`.
        item: String,
        /// The directory to create.
        dir: PathBuf,
    },
}

#[derive(Debug, Serialize)]
struct Item {
    /// The item's name: the session's short id, followed by `@late-EPOCH`, `@rewind-N` or nothing. `EPOCH` identifies one start
    /// of the session.
    item: String,
    /// The session's id.
    session: String,
    /// The session's name.
    name: String,
    /// The source of the item: "resting", "late", "rewound" or "unsaved".
    why: &'static str,
    files_changed: u32,
    /// When the checkpoint was taken, in RFC 3339 format.
    taken_at: Option<String>,
    /// A hint at the content: the last thing that was said in the conversation. For a rewound item, it is instead the number of
    /// the last turn before the rewind.
    last: String,
    /// The cluster stores a session as a sequence of records, such as messages and checkpoints. The item consists of the records
    /// up to this position. `None` means all records.
    #[serde(skip)]
    end: Option<Point>,
}

pub(crate) async fn run(app: &App, args: SalvageArgs) -> Result<ExitCode> {
    match args.action.unwrap_or(Action::List { session: None }) {
        Action::List { session } => print_items(app, session).await?,
        Action::Restore { item, options } => {
            let (session, end) = resolve_item(app, &item).await?;
            // Launch a copy of the session, made from its records up to `end`.
            return resume::fork_at(app, &session, end, None, &options).await;
        }
        Action::Export { item, dir } => {
            let (session, end) = resolve_item(app, &item).await?;
            // Take the newest checkpoint up to `end`: `None` asks for no particular turn.
            let checkpoint = content::read_until(app, &session, end)
                .await?
                .checkpoint_of_turn(&session, None)?
                .checkpoint
                .clone();
            tree::restore(app, &session, checkpoint, &dir).await?;
            let fields =
                ExportedDirectoryJson { session: session.id, directory: dir.to_string_lossy().into_owned() };
            view::session::print_outcome(
                app.output(),
                "SessionExport",
                &format!("{} now contains the files of {item}", dir.display()),
                fields,
            )?;
        }
    }
    OK
}

async fn print_items(app: &App, only_session: Option<String>) -> Result<()> {
    let sessions = match &only_session {
        Some(name) => vec![session::get(app, name).await?],
        None => session::list(app, ListSessionsRequest::default()).await?.0,
    };
    let mut items = Vec::new();
    for session in &sessions {
        items.extend(collect_items(app, session, only_session.is_some()).await?);
    }
    view::print_list(app.output(), "SalvageList", items.iter().collect(), || {
        let mut table = Table::new(&["ITEM", "SESSION", "WHY", "FILES", "TAKEN", "LAST"]);
        for item in &items {
            let (files, taken) = (item.files_changed.to_string(), item.taken_at.as_deref().unwrap_or("-"));
            table.add_row(
                [&item.item, &item.name, item.why, &files, taken, &item.last].map(Into::into).into(),
            );
        }
        table
    })
}

/// Returns a session's items. A resting item is built from the session's *summary*, the latest status that its host has reported.
/// To find late and rewound items, the session's stored records must be read. That is done only if the summary says that there
/// are such items, or if `always_read_records` is set.
async fn collect_items(app: &App, session: &Session, always_read_records: bool) -> Result<Vec<Item>> {
    let (summary, short_id) = (session::latest_report(session), view::session::short_id(session));
    // If `checkpoint_record` is `None`, the item describes the newest checkpoint, whose details are in the summary.
    let new_item = |suffix: String, source, end, checkpoint_record: Option<&CheckpointRecord>, hint| Item {
        item: format!("{short_id}{suffix}"),
        session: session.id.clone(),
        name: session.name.clone(),
        why: source,
        files_changed: checkpoint_record
            .map_or(summary.files_changed, |record| record.checkpoint.files_changed),
        taken_at: time::format_rfc3339(
            checkpoint_record.map_or(summary.checkpoint_at_ms, |record| record.at_ms).try_into().unwrap_or(0),
        ),
        last: hint,
        end,
    };
    let mut items = Vec::new();
    if !session.live && summary.files_changed > 0 {
        items.push(new_item(String::new(), "resting", None, None, summary.last_sentence.clone()));
    }
    // `summary.apart` is true if the session has late or rewound items.
    if summary.apart || always_read_records {
        for mut late in content::read_late(app, session).await? {
            let suffix = format!("@late-{}", view::event::epoch_text(&names::unpack_epoch(late.end.epoch)));
            let last_message = late.messages.pop().map(|message| message.text).unwrap_or_default();
            items.push(new_item(
                suffix,
                "late",
                Some(late.end),
                late.checkpoints.last().map(|(_, record)| record),
                last_message,
            ));
        }
        let with_transcript_files = false;
        let checkpoints = content::read_current(app, session, with_transcript_files).await?.checkpoints;
        for (n, (end, record)) in
            (1..).zip(checkpoints.iter().filter(|(_, record)| record.why == CheckpointReason::BeforeRewind))
        {
            items.push(new_item(
                format!("@rewind-{n}"),
                "rewound",
                Some(*end),
                Some(record),
                format!("after turn {}", record.turn),
            ));
        }
    }
    let has_late_files = items.iter().any(|item| item.why == "late" && item.files_changed > 0);
    let host = if session.unsaved_on.is_empty() { &session.host } else { &session.unsaved_on };
    let mut unsaved = session.left_behind.clone();
    if !summary.missing.is_empty() && summary.problem.is_empty() && !has_late_files {
        unsaved.push(format!("only on an earlier host, until that can store it: {}", summary.missing));
    }
    for why in [&session.withheld, &summary.problem].into_iter().filter(|why| !why.is_empty()) {
        unsaved.push(format!("in {} on {host}: {why}", summary.tree));
    }
    items.extend(unsaved.into_iter().map(|hint| Item {
        files_changed: 0,
        taken_at: None,
        ..new_item(UNSAVED.into(), "unsaved", None, None, hint)
    }));
    Ok(items)
}

/// Resolves an item's name to its session and to its position in the session's stored records.
async fn resolve_item(app: &App, item: &str) -> Result<(Session, Point)> {
    let (session_name, suffix) = item.split_at(item.find('@').unwrap_or(item.len()));
    let session = session::get(app, session_name).await?;
    let with_transcript_files = false;
    let end = match suffix {
        // A name without a suffix selects the session's current files. If the session's host still has those files, the host is
        // first asked for a fresh checkpoint.
        "" => Some(content::checkpoint_and_read(app, &session, with_transcript_files).await?.end),
        UNSAVED => {
            let hint = collect_items(app, &session, true).await?.pop().filter(|last| last.why == "unsaved");
            return Err(Failure::new(Exit::Conflict, format!("the store does not have {item}"))
                .cause(hint.map_or_else(
                    || "it has been stored under another name".into(),
                    |item| format!("it is {}", item.last),
                ))
                .advise(format!(
                    "copy the files from that host; or remove the cause, then run `stratavore salvage list {session_name}`"
                )));
        }
        _ => collect_items(app, &session, true)
            .await?
            .into_iter()
            .find(|candidate| candidate.item.ends_with(suffix))
            .and_then(|candidate| candidate.end),
    };
    let not_found = || {
        Failure::new(Exit::NotFound, format!("there is no {item}"))
            .cause("the session has no item with that name")
            .advise(format!("stratavore salvage list {session_name}"))
    };
    Ok((session, end.ok_or_else(not_found)?))
}
