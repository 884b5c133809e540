//! The `tokens` command, which prints the bill: the model tokens and dollars that coding-agent sessions have spent.

use std::process::ExitCode;

use clap::Args;
use stratavore_proto::v1::GetBillRequest;

use super::OK;
use crate::app::App;
use crate::args::value;
use crate::errors::Result;
use crate::{client, view};

const DAY_MS: i64 = 86_400_000;

#[derive(Debug, Clone, Args)]
pub(crate) struct TokensArgs {
    /// Group the lines by these, separated by commas.
    #[arg(long, value_delimiter = ',', default_value = "project")]
    #[arg(value_parser = ["project", "person", "model", "host", "account", "day"])]
    by: Vec<String>,
    /// From this day (UTC) on: 2026-01-01, or 7d (ago).
    #[arg(long, value_name = "TIME", value_parser = parse_day)]
    since: Option<i64>,
    /// Before this day.
    #[arg(long, value_name = "TIME", value_parser = parse_day)]
    until: Option<i64>,
}

/// Parses a date, which means its midnight in UTC, or any other form of a point in time.
fn parse_day(text: &str) -> std::result::Result<i64, String> {
    let time = value::point_in_time(&format!("{text}T00:00Z")).or_else(|_| value::point_in_time(text));
    time.map_err(|_| "write it like 2026-01-31, or 7d (ago)".into())
}

pub(crate) async fn run(app: &App, args: TokensArgs) -> Result<ExitCode> {
    let request = GetBillRequest {
        by: args.by,
        since_unix_ms: value::unix_ms(args.since),
        until_unix_ms: args.until.map(|until| value::unix_ms(Some(until))),
    };
    let get_bill = async |channel| client::budgets(channel).get_bill(request.clone()).await;
    let bill = app.client()?.read("read the bill", get_bill).await?;
    if app.globals.wants_csv() {
        view::print(&view::spending::csv(&request.by, &bill.lines))?;
    } else {
        view::spending::bill(app.output(), &request.by, &bill.lines)?;
    }
    if args.since.into_iter().chain(args.until).any(|time| time % DAY_MS != 0) {
        view::print_message("the bill is kept per UTC day: every day that the range touches counts in full");
    }
    if bill.incomplete {
        view::print_message(
            "the oldest days are kept only as sums by project and model, which --since leaves out",
        );
    }
    if !bill.unpriced_models.is_empty() {
        let models = &bill.unpriced_models;
        view::print_message(&format!(
            "counted in tokens only, for lack of a price: {models:?}; `stratavore prices set FILE` prices later requests"
        ));
    }
    OK
}
