//! `stratavore sessions accept`.

use clap::Args;
use stratavore_proto::v1::Session;

use crate::app::App;
use crate::errors::Result;
use crate::filter::one_line;
use crate::{complete, session, view};

#[derive(Debug, Clone, Args)]
pub(super) struct AcceptArgs {
    /// Name, id or unique id prefix.
    #[arg(value_name = "SESSION", add = complete::sessions())]
    session: String,
    /// Why you accept the work. This is recorded in the result and in the audit log.
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Dismiss its open warnings instead. The outcome stays as it is.
    #[arg(long, conflicts_with = "reason")]
    warnings: bool,
}

pub(super) async fn run(app: &App, args: AcceptArgs) -> Result<()> {
    let found = session::get(app, &args.session).await?;
    if args.warnings {
        dismiss(app, &found).await?;
    } else {
        session::accept(app, &found, args.reason.as_deref()).await?;
    }
    let accepted = session::get(app, &found.id).await?;
    view::session::print(app.output(), std::slice::from_ref(&accepted))?;
    view::result::announce(&accepted);
    Ok(())
}

async fn dismiss(app: &App, session: &Session) -> Result<()> {
    let warnings = view::change::warnings(session);
    if warnings.is_empty() {
        view::print_message(&format!("{} has no open warning", session.name));
        return Ok(());
    }
    session::dismiss_warnings(
        app,
        session,
        &Vec::from_iter(warnings.iter().map(|warning| warning.id.clone())),
    )
    .await?;
    warnings
        .iter()
        .for_each(|warning| view::print_message(&one_line(&format!("dismissed: {}", warning.text))));
    Ok(())
}
