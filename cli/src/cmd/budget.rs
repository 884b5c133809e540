//! The `budget` command.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use stratavore_proto::v1::{ListBudgetsRequest, ListBudgetsResponse, ResetBudgetRequest, SetBudgetRequest};

use super::prices;
use crate::app::App;
use crate::errors::{Failure, OK, Result};
use crate::{client, view};

const PERIODS: [&str; 5] = ["hourly", "daily", "weekly", "monthly", "total"];

#[derive(Debug, Clone, Args)]
pub(crate) struct BudgetArgs {
    /// Whose budgets: global, project:NAME, user:NAME or session:NAME; set, reset and remove use global by default.
    #[arg(long, global = true, value_name = "SCOPE")]
    scope: Option<String>,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Clone, Subcommand)]
enum Action {
    /// Create or change a budget; the amount already spent is kept.
    #[command(after_help = "Examples:\n  \
        stratavore budget set daily 50 --usd\n  \
        stratavore budget set monthly 200M --scope project:web --action warn")]
    Set(SetArgs),
    /// Show the budgets, and how much of each is spent.
    #[command(after_help = "Example:\n  stratavore budget status --scope project:web")]
    Status,
    /// Show the budgets that apply, how much each session has reserved, and which sessions are waiting.
    #[command(after_help = "Example:\n  stratavore budget explain web-1")]
    Explain {
        /// Short for --scope session:SESSION.
        #[arg(add = crate::complete::sessions())]
        session: Option<String>,
    },
    /// Reset the amount spent in this period to zero; the records of past usage are kept.
    #[command(after_help = "Example:\n  stratavore budget reset daily --scope project:web")]
    Reset(BudgetSelection),
    /// Remove budgets.
    #[command(after_help = "Example:\n  stratavore budget remove daily --usd")]
    Remove(BudgetSelection),
}

#[derive(Debug, Clone, Args)]
struct SetArgs {
    /// How often the budget resets; `total` never resets, and is only for sessions.
    #[arg(value_parser = PERIODS)]
    period: String,
    /// The limit in tokens, like 500000 or 2.5M, or in dollars with --usd, like 12.50.
    #[arg(allow_negative_numbers = true)]
    amount: String,
    /// The amount is in US dollars.
    #[arg(long)]
    usd: bool,
    /// Whether a model request that exceeds the budget waits (park, the default), fails (stop) or is sent anyway (warn).
    #[arg(long, value_parser = ["park", "stop", "warn"])]
    action: Option<String>,
    /// Time zone of the periods, like Europe/Berlin; by default that of the scope's project, of a budget in this or a wider scope, or UTC.
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,
}

#[derive(Debug, Clone, Args)]
struct BudgetSelection {
    /// Only the budget for this period; by default all budgets of the scope.
    #[arg(value_parser = PERIODS)]
    period: Option<String>,
    /// Only budgets in dollars.
    #[arg(long)]
    usd: bool,
    /// Only budgets in tokens.
    #[arg(long, conflicts_with = "usd")]
    tokens: bool,
}

pub(crate) async fn run(app: &App, args: BudgetArgs) -> Result<ExitCode> {
    let scope = args.scope.unwrap_or_default();
    let action = args.action.unwrap_or(Action::Status);
    let (remove, explain) = (matches!(action, Action::Remove(_)), matches!(action, Action::Explain { .. }));
    let answer = match action {
        Action::Set(args) => set(app, scope, args).await?,
        Action::Reset(selection) | Action::Remove(selection) => {
            reset_or_remove(app, scope, selection, remove).await?
        }
        Action::Status => list(app, scope, explain).await?,
        Action::Explain { session } => {
            let scope = session.map_or(scope, |session| format!("session:{session}"));
            view::spending::print_budgets_and_grants(app.output(), &list(app, scope, explain).await?)?;
            return OK;
        }
    };
    view::spending::print_budgets(app.output(), &answer.budgets)?;
    let in_dollars = answer.budgets.iter().filter(|budget| budget.unit == unit_name(true));
    if let Some(since) = in_dollars.map(|budget| budget.since_unix_ms.unsigned_abs()).min()
        && let Some(models) = prices::unpriced_models(app, since).await
    {
        view::print_message(&format!("{models}; {}", prices::unpriced_advice()));
    }
    OK
}

/// Lists the scope's budgets. With `explain`, the response also has the details that `budget explain` shows.
async fn list(app: &App, scope: String, explain: bool) -> Result<ListBudgetsResponse> {
    let call = async |channel| {
        client::budgets(channel).list_budgets(ListBudgetsRequest { scope: scope.clone(), explain }).await
    };
    app.client()?.read("list the budgets", call).await
}

/// Sets a budget, and tells the user if the amount spent already exceeds the new limit.
async fn set(app: &App, scope: String, args: SetArgs) -> Result<ListBudgetsResponse> {
    let amount = parse_amount(&args.amount, args.usd).ok_or_else(|| {
        Failure::usage(format!("{:?} is not a valid amount for a budget", args.amount))
            .cause(why_no_amount(&args.amount, args.usd))
            .advise("write it like 500000 or 2.5M, or like 12.50 with --usd")
    })?;
    let request = SetBudgetRequest {
        // A placeholder. `mutate` below generates the request id, by which the cluster recognises a retry, and passes it to `call`.
        request_id: String::new(),
        scope,
        period: args.period,
        unit: unit_name(args.usd),
        amount,
        action: args.action.unwrap_or_default(),
        time_zone: args.time_zone.unwrap_or_default(),
    };
    let call = async |channel, request_id| {
        client::budgets(channel).set_budget(SetBudgetRequest { request_id, ..request.clone() }).await
    };
    let answer = app.client()?.mutate("set the budget", None, call).await?;
    if answer
        .budgets
        .iter()
        .any(|budget| budget.period == request.period && budget.unit == request.unit && budget.spent > amount)
    {
        view::print_message(
            "more than the new limit was spent already in this period; to count from zero, run `stratavore budget reset`",
        );
    }
    Ok(answer)
}

async fn reset_or_remove(
    app: &App,
    scope: String,
    selection: BudgetSelection,
    remove: bool,
) -> Result<ListBudgetsResponse> {
    // An empty unit or period selects budgets of every unit or period.
    let unit = if selection.usd || selection.tokens { unit_name(selection.usd) } else { String::new() };
    let request = ResetBudgetRequest {
        request_id: String::new(),
        scope,
        period: selection.period.unwrap_or_default(),
        unit,
        remove,
    };
    let call = async |channel, request_id| {
        client::budgets(channel).reset_budget(ResetBudgetRequest { request_id, ..request.clone() }).await
    };
    app.client()?.mutate("change the budget", None, call).await
}

/// The name of the unit in the API.
fn unit_name(usd: bool) -> String {
    if usd { "micro_usd" } else { "tokens" }.into()
}

/// Parses an amount into whole tokens or, with `usd`, into millionths of a dollar.
pub(super) fn parse_amount(text: &str, usd: bool) -> Option<u64> {
    let decimals = if usd { 6 } else { 0 };
    stratavore_settings::amount::parse_scaled(
        if usd { text.trim().trim_matches('$') } else { text },
        decimals,
    )
}

fn why_no_amount(text: &str, usd: bool) -> &'static str {
    if text.contains(',') {
        "a comma can separate thousands or decimals, so it is not accepted"
    } else if text.contains('$') && !usd {
        "an amount in dollars needs --usd"
    } else if !text.trim_start_matches(['-', '$']).starts_with(|first: char| first.is_ascii_digit()) {
        "it is not a number; a shell removes an unquoted $ with the digit after it"
    } else {
        "it is below zero, too large, or more precise than one token or one millionth of a dollar"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_parsed_exactly_or_refused() {
        assert_eq!(["0", "17", "2.5M"].map(|text| parse_amount(text, false)), [0, 17, 2_500_000].map(Some));
        assert_eq!(
            ["0.000001", "19.99", "1k"].map(|text| parse_amount(text, true)),
            [1, 19_990_000, 1_000_000_000].map(Some)
        );
        assert_eq!((parse_amount("$50", true), parse_amount("$50", false)), (Some(50_000_000), None));
        let reasons = [why_no_amount("12,50", true), why_no_amount("$50", false)];
        insta::assert_snapshot!("refused_amounts", reasons.join("\n"));
        for text in ["", "k", "-1", "1.5", "100.000", "1,000", "1e3", "18446744073709551616"] {
            assert_eq!(parse_amount(text, false), None, "{text}");
        }
    }
}
