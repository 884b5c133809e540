//! The `rewind` command, which resets a session's files to their state at the end of an earlier turn. Rewinding does not change
//! the conversation.

use std::process::ExitCode;

use clap::Args;
use stratavore_proto::v1::tunnel_open::Purpose;

use crate::app::App;
use crate::errors::{OK, Result};
use crate::session::{self, content, tunnel};
use crate::{complete, view};

#[derive(Debug, Clone, Args)]
pub(crate) struct RewindArgs {
    /// The session's name, id or unique id prefix.
    #[arg(value_name = "SESSION", add = complete::sessions())]
    session: String,
    /// Restore the files as they were at the end of this turn; 0 means before the first turn.
    #[arg(long, value_name = "TURN")]
    to: u32,
}

pub(crate) async fn run(app: &App, args: RewindArgs) -> Result<ExitCode> {
    // The cluster might hold a session's data without having registered the session, for example after an import. Such a session
    // is registered ("adopted") first.
    let session = session::get_or_adopt(app, &args.session).await?;
    // `checkpoint_and_read` asks the session's host for a new checkpoint, so that the rewind does not lose the current files. The
    // function then reads the session's checkpoints. The transcript files, which hold the conversation, are not needed here.
    let with_transcript_files = false;
    // If the requested turn has no checkpoint of its own, `turn` is the next turn that has one.
    let content = content::checkpoint_and_read(app, &session, with_transcript_files).await?;
    let target = content.checkpoint_of_turn(&session, Some(args.to))?;
    let turn = target.turn;
    // The files are on the session's host, so that host restores them. The request reaches it through a tunnel.
    tunnel::run_on_host(app, &session, Purpose::Rewind(turn)).await?;
    view::session::print(app.output(), &[session::get(app, &session.id).await?])?;
    view::print_message(&format!(
        "the files are back at turn {turn}; to find the versions that were replaced, run `stratavore salvage list {}`",
        session.name
    ));
    let newest = &content.checkpoint_of_turn(&session, None)?.checkpoint;
    if newest.moved_base().is_some_and(|base| Some(base) != target.checkpoint.moved_base()) {
        view::print_message(&format!(
            "warning: the base may have moved since that turn, and the change now undoes any commits that were merged; read `stratavore sessions diff {0}`, or use `stratavore fork {0} --at {turn}` instead",
            session.name
        ));
    }
    OK
}
