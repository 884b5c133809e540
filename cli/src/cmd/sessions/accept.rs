//! `stratavore sessions accept`.

use clap::Args;
use stratavore_proto::v1::AcceptTaskRequest;

use crate::app::App;
use crate::errors::Result;
use crate::{client, complete, session, view};

#[derive(Debug, Clone, Args)]
pub(super) struct AcceptArgs {
    /// Name, id or unique id prefix.
    #[arg(value_name = "SESSION", add = complete::sessions())]
    session: String,
    /// Why it is good enough. This is kept in its result and in the audit log.
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

pub(super) async fn run(app: &App, args: AcceptArgs) -> Result<()> {
    let found = session::get(app, &args.session).await?;
    let call = async |channel, request_id| {
        let reason = args.reason.clone().unwrap_or_default();
        client::workflows(channel)
            .accept_task(AcceptTaskRequest { request_id, session: found.id.clone(), reason })
            .await
    };
    Box::pin(app.client()?.mutate(&format!("accept {}", found.name), None, call)).await?;
    let accepted = session::get(app, &found.id).await?;
    view::session::print(app.output(), std::slice::from_ref(&accepted))?;
    view::result::announce(&accepted);
    Ok(())
}
