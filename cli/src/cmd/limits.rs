//! `limits`: the limits that providers last reported for each account.

use std::process::ExitCode;

use stratavore_proto::v1::ListLimitsRequest;

use super::OK;
use crate::app::App;
use crate::errors::Result;
use crate::{client, view};

pub(crate) async fn run(app: &App) -> Result<ExitCode> {
    let call = async |channel| client::budgets(channel).list_limits(ListLimitsRequest {}).await;
    view::spending::limits(app.output(), &app.client()?.read("list the limits", call).await?.accounts)?;
    OK
}
