//! `stratavore sessions accept`.

use clap::Args;

use crate::app::App;
use crate::errors::Result;
use crate::{complete, session, view};

#[derive(Debug, Clone, Args)]
pub(super) struct AcceptArgs {
    /// Name, id or unique id prefix.
    #[arg(value_name = "SESSION", add = complete::sessions())]
    session: String,
    /// Why you accept the work. This is recorded in the result and in the audit log.
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

pub(super) async fn run(app: &App, args: AcceptArgs) -> Result<()> {
    let found = session::get(app, &args.session).await?;
    session::accept(app, &found, args.reason.as_deref()).await?;
    let accepted = session::get(app, &found.id).await?;
    view::session::print(app.output(), std::slice::from_ref(&accepted))?;
    view::result::announce(&accepted);
    Ok(())
}
