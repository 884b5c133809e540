//! `stratavore sessions diff`: shows how a coding-agent session has changed its files. The command fetches two checkpoints and
//! compares them on this machine.

use std::io::{IsTerminal, Write};

use clap::Args;
use serde::Serialize;
use stratavore_checkpoint::{Change, Span};
use stratavore_journal::conversation::is_closer_to_turn;

use crate::app::App;
use crate::args::Output;
use crate::errors::Result;
use crate::session::tree::TempVault;
use crate::session::{self, content};
use crate::view::json::{self, Object};
use crate::{complete, view};

#[derive(Debug, Clone, Args)]
pub(super) struct DiffArgs {
    /// Name, id or unique id prefix.
    #[arg(value_name = "SESSION", add = complete::sessions())]
    session: String,
    /// Show only the changes of this turn (one message and the work on it). The default is the whole change since its base.
    #[arg(value_name = "TURN", value_parser = clap::value_parser!(u32).range(1..))]
    turn: Option<u32>,
    /// Show only what has changed since the last review, or else since your last message, without the target branch's commits.
    #[arg(long, conflicts_with = "turn")]
    since_review: bool,
    /// Show only the names of the changed files and the size of each change.
    #[arg(long)]
    stat: bool,
}

#[derive(Debug, Serialize)]
struct DiffJson<'a> {
    session: &'a str,
    turn: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    since_turn: Option<u32>,
    files: &'a [Change],
    patch: &'a str,
}

pub(super) async fn run(app: &App, args: DiffArgs) -> Result<()> {
    let session = session::get(app, &args.session).await?;
    let with_transcripts = false;
    // This asks the session's host to take a checkpoint of the current files, and then reads what the cluster has stored.
    let content = content::checkpoint_and_read(app, &session, with_transcripts).await?;
    // The checkpoint of a turn is taken at the end of the turn. Turn 0 stands for the start of the session, and `None` selects
    // the newest checkpoint.
    let to = content.checkpoint_of_turn(&session, args.turn)?.checkpoint.clone();
    let since_turn = content.reviews.reviewed_turn().filter(|_| args.since_review);
    let span = if args.turn.is_some() || since_turn.is_some() { Span::Turns } else { Span::Change };
    let mut from = content.checkpoint_of_turn(&session, Some(args.turn.map_or(0, |turn| turn - 1)))?;
    if let Some(turn) = since_turn {
        for (_, record) in &content.checkpoints {
            if is_closer_to_turn(record, Some(from), turn) {
                from = record;
            }
        }
        view::print_message(&format!("these are the changes since the review after turn {turn}"));
    } else if args.since_review {
        view::print_message("nobody has sent it a review yet, so this is its whole change");
    }
    let from = from.checkpoint.clone();
    // A vault is a local store for the git objects of checkpoints.
    let temp = TempVault::new()?;
    // If the current directory is a clone of the session's repository, reuse its git objects instead of fetching them.
    temp.vault.borrow_from(&std::env::current_dir().unwrap_or_default()).ok();
    temp.fetch_pair(app, &session, &from, &to).await?;
    let comparison = temp.run_blocking("compare the checkpoints", move |vault, _| {
        let patches = vault.patches_of(span, &from, &to)?;
        Ok((patches.whole(args.stat)?, patches.changed_files()?))
    });
    let (patch, changed_files) = comparison.await?;
    match app.output() {
        Output::Json => json::print(&Object::new(
            "SessionDiff",
            DiffJson {
                session: &session.id,
                turn: args.turn,
                since_turn,
                files: &changed_files,
                patch: &String::from_utf8_lossy(&patch),
            },
        )),
        // `Table` stands for plain text here. On a terminal, control sequences are removed from the patch.
        Output::Table if std::io::stdout().is_terminal() => view::print(&view::session::sanitized(&patch)),
        Output::Table => Ok(std::io::stdout().write_all(&patch)?),
    }
}
