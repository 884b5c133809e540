//! The `limits` command. The cluster uses accounts at providers of language models, such as Anthropic. For each account, this
//! command shows the rate limits that the provider last reported.

use std::process::ExitCode;

use stratavore_proto::v1::ListLimitsRequest;

use crate::app::App;
use crate::errors::{OK, Result};
use crate::{client, view};

pub(crate) async fn run(app: &App) -> Result<ExitCode> {
    // The gRPC service for budgets also serves the rate limits.
    let call = async |channel| client::budgets(channel).list_limits(ListLimitsRequest {}).await;
    let response = app.client()?.read("list the limits", call).await?;
    view::spending::print_limits(app.output(), &response.accounts)?;
    OK
}
