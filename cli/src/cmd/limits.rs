//! The `limits` command, which shows the rate limits that the model providers last reported for each provider account.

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
