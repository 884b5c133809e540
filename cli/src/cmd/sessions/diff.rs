//! `stratavore sessions diff`: shows how a session has changed its files. It fetches two checkpoints, which are stored snapshots of the
//! files, and compares them on this machine.

use std::io::{IsTerminal, Write};

use clap::Args;
use serde_json::json;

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
    /// Only the changes of this turn; by default all changes since the session began.
    #[arg(value_name = "TURN", value_parser = clap::value_parser!(u32).range(1..))]
    turn: Option<u32>,
    /// Only the names and how much has changed.
    #[arg(long)]
    stat: bool,
}

pub(super) async fn run(app: &App, args: DiffArgs) -> Result<()> {
    let session = session::get(app, &args.session).await?;
    // This first asks the session's host to take a checkpoint of the current files.
    let with_files = false;
    let content = content::read_fresh(app, &session, with_files).await?;
    let to = content.checkpoint_of_turn(&session, args.turn)?.checkpoint.clone();
    // A turn is one message to the agent and the work on it. Its checkpoint is taken at its end; turn 0 is the session's start.
    let from =
        content.checkpoint_of_turn(&session, Some(args.turn.map_or(0, |turn| turn - 1)))?.checkpoint.clone();
    // A vault is a local store for the git objects of checkpoints.
    let scratch = TempVault::new()?;
    // If the current directory is a clone of the same repository, reuse its git objects instead of fetching them.
    scratch.vault.borrow_from(&std::env::current_dir().unwrap_or_default()).ok();
    scratch.fetch(app, &session, &from).await?;
    scratch.fetch(app, &session, &to).await?;
    let compared = scratch.run_blocking("compare the checkpoints", move |vault, _| {
        Ok((vault.diff(&from, &to, args.stat)?, vault.changes(&from, &to)?))
    });
    let (patch, files) = compared.await?;
    match app.output() {
        Output::Json => json::print(&Object::new(
            "SessionDiff",
            json!({"session": session.id, "turn": args.turn, "files": files, "patch": String::from_utf8_lossy(&patch)}),
        )),
        Output::Table if std::io::stdout().is_terminal() => view::print(&view::session::sanitized(&patch)),
        Output::Table => Ok(std::io::stdout().write_all(&patch)?),
    }
}
