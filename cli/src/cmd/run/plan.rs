//! `run --plan` and `run --approve`.

use stratavore_proto::v1::continue_task_request::Purpose;
use stratavore_proto::v1::{ContinueTaskRequest, Session};

use super::{Changes, RunArgs, continuation};
use crate::app::App;
use crate::cmd::launch::is_interactive_output;
use crate::cmd::shared::follow::Followed;
use crate::cmd::shared::preflight;
use crate::errors::Result;
use crate::session;
use crate::term::prompt::{ask_for_text, can_ask};

pub(super) async fn approve(app: &App, name: &str, id: &str, changes: &Changes) -> Result<Followed> {
    preflight::offer_local_cluster(app).await?;
    let mut followed = Followed::from_now_on(app, session::get(app, name).await?).await?;
    let request =
        ContinueTaskRequest { purpose: Some(Purpose::ApprovePlan(id.into())), ..changes.to_request("") };
    followed.session = Box::pin(continuation::resume(app, &followed.session, request)).await?;
    Ok(followed)
}

/// Asks about the plan that a terminal has just shown. Returns the arguments that approve or correct it.
pub(super) fn ask(app: &App, session: &Session, args: RunArgs) -> Result<Option<RunArgs>> {
    let plan = session.result.as_ref().and_then(|result| result.plan.clone());
    if plan.is_none() || !can_ask(app) || !is_interactive_output(app) {
        return Ok(None);
    }

    let line =
        ask_for_text("\nApprove this plan? Type yes or a correction, or press Enter to decide later: ")?;
    let (approve, task) = match line.to_lowercase().as_str() {
        "" | "n" | "no" => {
            let name = &session.name;
            crate::view::print_message(&format!(
                "nothing was sent, and the plan keeps waiting; `stratavore run --continue {name}` shows it again, and `stratavore sessions delete {name}` drops it"
            ));
            return Ok(None);
        }
        "y" | "yes" => (plan, Vec::new()),
        _ => (None, vec![line]),
    };
    Ok(Some(RunArgs {
        session: Some(session.id.clone()),
        approve,
        task,
        images: Vec::new(),
        max_runtime: None,
        max_cost: None,
        model: None,
        plan: false,
        fresh: false,
        ..args
    }))
}
