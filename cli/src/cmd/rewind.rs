//! The `rewind` command, which resets a session's files to their state at the end of an earlier turn. A turn is one message and
//! the coding agent's work on it. The conversation is not changed.

use std::process::ExitCode;

use clap::Args;
use stratavore_proto::v1::tunnel_open::Purpose;

use super::OK;
use crate::app::App;
use crate::errors::Result;
use crate::session::{self, content, tunnel};
use crate::{complete, view};

#[derive(Debug, Clone, Args)]
pub(crate) struct RewindArgs {
    /// Name, id or unique id prefix.
    #[arg(value_name = "SESSION", add = complete::sessions())]
    session: String,
    /// Restore the files as they were at the end of this turn; 0 is the beginning.
    #[arg(long, value_name = "TURN")]
    to: u32,
}

pub(crate) async fn run(app: &App, args: RewindArgs) -> Result<ExitCode> {
    // A session that exists only as stored files, as after an import, is registered (adopted) first.
    let session = session::get_or_adopt(app, &args.session).await?;
    // A checkpoint is a saved state of the session's files. `read_fresh` first asks the host to make one of the current files.
    let with_transcript_files = false;
    let turn = content::read_fresh(app, &session, with_transcript_files)
        .await?
        .checkpoint_of_turn(&session, Some(args.to))?
        .turn;
    tunnel::run_on_host(app, &session, Purpose::Rewind(turn)).await?;
    view::session::print(app.output(), &[session::get(app, &session.id).await?])?;
    view::print_message(&format!(
        "the files are back at turn {turn}; for the replaced ones: stratavore salvage list {}",
        session.name
    ));
    OK
}
