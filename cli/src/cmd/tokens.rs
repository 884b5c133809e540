//! The `tokens` command, which prints the bill.

use std::process::ExitCode;

use clap::Args;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use stratavore_proto::price_list::ESTIMATE_MARGIN_PERCENT;
use stratavore_proto::v1::GetBillRequest;

use crate::app::App;
use crate::args::value;
use crate::errors::{OK, Result};
use crate::{client, view};

const DAY_MS: i64 = 86_400_000;

#[derive(Debug, Clone, Args)]
pub(crate) struct TokensArgs {
    /// Group the bill by this comma-separated list of fields. Each group is printed as one line. With pr, the bill has only the
    /// work on pull requests.
    #[arg(long, value_delimiter = ',', default_value = "project")]
    #[arg(value_parser = field_parser())]
    by: Vec<String>,
    /// Start with this day (UTC): a date such as 2026-01-01, or 7d for seven days ago.
    #[arg(long, value_name = "TIME", value_parser = parse_day)]
    since: Option<i64>,
    /// End before this day (UTC), written as for --since.
    #[arg(long, value_name = "TIME", value_parser = parse_day)]
    until: Option<i64>,
}

fn field_parser() -> impl TypedValueParser<Value = String> {
    let fields = ["project", "person", "model", "host", "account", "day", "pr"].map(PossibleValue::new);
    let fields = fields.map(|field| if field.get_name() == "person" { field.alias("user") } else { field });
    PossibleValuesParser::new(fields).map(|name| if name == "user" { "person".into() } else { name })
}

/// Parses a date, an RFC 3339 time, or a duration. A date means the start of that day in UTC. A duration counts back from now, so
/// `7d` means seven days ago. Returns milliseconds since the Unix epoch.
fn parse_day(text: &str) -> std::result::Result<i64, String> {
    let time =
        value::parse_point_in_time(&format!("{text}T00:00Z")).or_else(|_| value::parse_point_in_time(text));
    time.map_err(|_| "write a date such as 2026-01-31, or 7d for seven days ago".into())
}

pub(crate) async fn run(app: &App, args: TokensArgs) -> Result<ExitCode> {
    let request = GetBillRequest {
        by: args.by,
        // In the request, a missing start is 0, but a missing end is `None`.
        since_unix_ms: value::to_request_time(args.since),
        until_unix_ms: args.until.map(|until| value::to_request_time(Some(until))),
    };
    let get_bill = async |channel| client::budgets(channel).get_bill(request.clone()).await;
    let bill = app.client()?.read("read the bill", get_bill).await?;
    if app.globals.wants_csv() {
        view::print(&view::spending::format_bill_as_csv(&request.by, &bill.lines))?;
    } else {
        view::spending::print_bill(app.output(), &request.by, &bill.lines)?;
    }
    if args.since.into_iter().chain(args.until).any(|time| time % DAY_MS != 0) {
        view::print_message("the bill is kept per UTC day: every day that the range touches counts in full");
    }
    if request.by.iter().any(|name| name == "pr") {
        view::print_message(
            "by pull request, a run counts on its last day, and is kept for 32 days after that",
        );
    }
    if bill.incomplete {
        view::print_message(
            "the oldest days are kept only as totals by project and model; with --since, those totals are left out",
        );
    }
    if !bill.unpriced_models.is_empty() {
        let models = &bill.unpriced_models;
        let how = match bill.lines.iter().any(|line| line.extrapolated_tokens > 0) {
            false => "at their provider's highest".into(),
            true if bill.lines.iter().any(|line| line.unpriced_tokens > line.extrapolated_tokens) => format!(
                "at an estimate plus {ESTIMATE_MARGIN_PERCENT}% if an earlier version has a price, and otherwise at their provider's highest"
            ),
            true => {
                format!("at an estimate, which is an earlier version's price plus {ESTIMATE_MARGIN_PERCENT}%")
            }
        };
        view::print_message(&format!(
            "these models had no price, and were charged {how}: {models:?}; unless they have one now, {}",
            super::prices::unpriced_advice()
        ));
    }
    OK
}
