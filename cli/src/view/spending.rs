//! Prints budgets, the bill, the price list and the rate limits of model providers.
//!
//! Money is stored in millionths of a dollar.

use serde::Serialize;
use serde_json::Value;
use stratavore_proto::v1::{
    Account, BillLine, Budget, BudgetUser, ListBudgetsResponse, RateLimit, RateWindow,
};
use stratavore_settings::amount::format_dollars;

use super::json::{self, Object, non_empty};
use super::style::{BAD, PLAIN};
use super::table::{Cell, Table};
use super::time;
use crate::args::Output;
use crate::errors::Result;

/// The headings of the columns by which the bill can be grouped.
const GROUP_HEADINGS: [&str; 7] = ["PROJECT", "PERSON", "MODEL", "HOST", "ACCOUNT", "DAY", "PR"];
/// The names of the figures in a line of the bill, in the order in which [`bill_figures`] returns them. Estimated tokens have no
/// exact count, and unpriced tokens belong to a model without a price.
const FIGURE_NAMES: [&str; 9] = [
    "requests",
    "input",
    "output",
    "cache_read",
    "cache_write",
    "tokens",
    "estimated_tokens",
    "unpriced_tokens",
    "micro_usd",
];

/// Formats an amount in the budget's unit, which is tokens or dollars.
pub(crate) fn format_amount(budget: &Budget, amount: u64) -> String {
    if budget.unit == "tokens" { amount.to_string() } else { format!("${}", format_dollars(amount)) }
}

#[derive(Debug, Serialize)]
struct BudgetJson {
    /// What the budget applies to: the whole cluster, a project, a user or a session.
    scope: String,
    period: String,
    unit: String,
    amount: u64,
    spent: u64,
    granted: u64,
    exhausted: bool,
    /// What happens when the budget is exhausted.
    action: String,
    time_zone: String,
    /// The start of the current period.
    since: Option<String>,
    /// The end of the current period.
    until: Option<String>,
}

impl From<&Budget> for BudgetJson {
    fn from(budget: &Budget) -> Self {
        Self {
            scope: budget.scope.clone(),
            period: budget.period.clone(),
            unit: budget.unit.clone(),
            amount: budget.amount,
            spent: budget.spent,
            granted: budget.granted,
            exhausted: budget.exhausted,
            action: budget.action.clone(),
            time_zone: budget.time_zone.clone(),
            since: time::format_rfc3339(budget.since_unix_ms),
            until: time::format_rfc3339(budget.until_unix_ms),
        }
    }
}

pub(crate) fn print_budgets(output: Output, budgets: &[Budget]) -> Result<()> {
    if budgets.is_empty() && output == Output::Table {
        super::print_message("no budget; to create one, run `stratavore budget set daily 50 --usd`");
        return Ok(());
    }
    super::print_list(output, "BudgetList", budgets.iter().map(BudgetJson::from).collect(), || {
        let mut table =
            Table::new(&["SCOPE", "PERIOD", "AMOUNT", "SPENT", "GRANTED", "ACTION", "RENEWS IN", "ZONE"])
                .never_truncate(true);
        for budget in budgets {
            let format_in_unit = |n: u64| format_amount(budget, n);
            let percent = budget.spent.saturating_mul(100).checked_div(budget.amount).unwrap_or(100);
            table.add_row(vec![
                budget.scope.as_str().into(),
                budget.period.as_str().into(),
                format_in_unit(budget.amount).into(),
                Cell::styled(
                    if budget.exhausted { BAD } else { PLAIN },
                    format!("{} ({percent} %)", format_in_unit(budget.spent)),
                ),
                format_in_unit(budget.granted).into(),
                budget.action.as_str().into(),
                if budget.period == "total" {
                    "never".into()
                } else {
                    time::format_time_until(budget.until_unix_ms).into()
                },
                budget.time_zone.as_str().into(),
            ]);
        }
        table
    })
}

#[derive(Debug, Serialize)]
struct BudgetExplanationJson {
    budgets: Vec<BudgetJson>,
    sessions: Vec<GrantJson>,
}

/// A session that holds a grant or waits for one.
#[derive(Debug, Serialize)]
struct GrantJson {
    name: String,
    host: String,
    granted: Option<CostJson>,
    /// Why the session has to wait.
    waits: Option<String>,
}

#[derive(Debug, Serialize)]
struct CostJson {
    tokens: u64,
    micro_usd: u64,
}

/// Prints the budgets, and the sessions that hold a grant or wait for one. Despite its name, a `BudgetUser` stands for one
/// such session. Its field `refusal` says why the session has to wait.
pub(crate) fn print_budgets_and_grants(output: Output, answer: &ListBudgetsResponse) -> Result<()> {
    if output == Output::Json {
        let grant_json = |row: &BudgetUser| GrantJson {
            name: row.session.clone(),
            host: row.host.clone(),
            granted: row.granted.map(|cost| CostJson { tokens: cost.tokens, micro_usd: cost.micro_usd }),
            waits: non_empty(&row.refusal),
        };
        let explanation = BudgetExplanationJson {
            budgets: answer.budgets.iter().map(BudgetJson::from).collect(),
            sessions: answer.sessions.iter().map(grant_json).collect(),
        };
        return json::print(&Object::new("BudgetExplanation", explanation));
    }
    print_budgets(output, &answer.budgets)?;
    if answer.sessions.is_empty() {
        return super::print("no session holds a grant or waits for one\n");
    }
    let mut table =
        Table::new(&["SESSION", "HOST", "GRANTED TOKENS", "GRANTED USD", "WAITS BECAUSE"]).wrap_last_column();
    for BudgetUser { session, host, granted, refusal } in answer.sessions.iter().cloned() {
        let granted = granted.unwrap_or_default();
        table.add_row(
            [session, host, granted.tokens.to_string(), format_dollars(granted.micro_usd), refusal]
                .map(Cell::from)
                .into(),
        );
    }
    super::print(&format!("\n{}", table.render(None)))
}

/// Returns the figures of a line of the bill, in the order of [`FIGURE_NAMES`].
pub(super) fn bill_figures(line: &BillLine) -> [u64; 9] {
    let usage = line.usage.unwrap_or_default();
    let other_tokens = [usage.output, usage.cache_read, usage.cache_write];
    let tokens = other_tokens.into_iter().fold(usage.input, u64::saturating_add);
    [
        usage.requests,
        usage.input,
        usage.output,
        usage.cache_read,
        usage.cache_write,
        tokens,
        line.estimated_tokens,
        line.unpriced_tokens,
        usage.micro_usd,
    ]
}

/// Usage is either covered by a subscription to the model provider, or paid per token through the provider's API.
const fn billing_kind(is_subscription: bool) -> &'static str {
    if is_subscription { "subscription" } else { "api" }
}

/// Returns the cells of one row of the bill: first `group` (the row's project, model or other values by which the bill is
/// grouped), then the kind of billing, then the figures.
fn bill_row(group: Vec<String>, is_subscription: bool, [counts @ .., micro_usd]: [u64; 9]) -> Vec<String> {
    let mut row = group;
    row.push(billing_kind(is_subscription).into());
    row.extend(counts.map(|count| count.to_string()));
    row.push(format_dollars(micro_usd));
    row
}

/// Prints the bill. `group_by` lists the columns by which it is grouped, and each line's `group` has one value per listed column.
pub(crate) fn print_bill(output: Output, group_by: &[String], lines: &[BillLine]) -> Result<()> {
    // The keys depend on `group_by`, so no struct describes a line.
    let line_json = |line: &BillLine| -> Value {
        let group = group_by
            .iter()
            .map(String::as_str)
            .zip(line.group.iter().map(|name| Value::from(non_empty(name))));
        let figures = FIGURE_NAMES.into_iter().zip(bill_figures(line).map(Value::from));
        group.chain([("billing", billing_kind(line.subscription).into())]).chain(figures).collect()
    };
    super::print_list(output, "UsageList", lines.iter().map(line_json).collect(), || {
        let group_heading = |name: &String| {
            GROUP_HEADINGS.into_iter().find(|heading| heading.eq_ignore_ascii_case(name)).unwrap_or_default()
        };
        let other_headings =
            "BILLING,REQUESTS,INPUT,OUTPUT,CACHE READ,CACHE WRITE,TOKENS,ESTIMATED,UNPRICED,USD".split(',');
        // The optional columns are dropped when the terminal is too narrow.
        let mut table =
            Table::new(&group_by.iter().map(group_heading).chain(other_headings).collect::<Vec<_>>())
                .optional_columns(&["REQUESTS", "CACHE WRITE", "CACHE READ", "INPUT", "OUTPUT"]);
        // Usage under a subscription and usage through the API each get their own total. The lines arrive sorted by `subscription`.
        for same_billing in lines.chunk_by(|line, next| line.subscription == next.subscription) {
            let mut add_row = |group, figures| {
                table.add_row(
                    bill_row(group, same_billing[0].subscription, figures)
                        .into_iter()
                        .map(Cell::from)
                        .collect(),
                )
            };
            same_billing.iter().for_each(|line| add_row(line.group.clone(), bill_figures(line)));
            if same_billing.len() > 1 {
                let sum = std::array::from_fn(|column| {
                    same_billing.iter().map(|line| bill_figures(line)[column]).fold(0, u64::saturating_add)
                });
                add_row(vec!["(all)".into(); group_by.len()], sum);
            }
        }
        table
    })
}

/// Returns the bill as CSV. The last figure, `micro_usd`, is replaced by dollars.
pub(crate) fn format_bill_as_csv(group_by: &[String], lines: &[BillLine]) -> String {
    let header_line = format!("{},billing,{},usd\r\n", group_by.join(","), FIGURE_NAMES[..8].join(","));
    let row = |line: &BillLine| {
        bill_row(
            line.group.iter().map(|text| super::format::csv::quote_cell(text)).collect(),
            line.subscription,
            bill_figures(line),
        )
    };
    lines.iter().fold(header_line, |text, line| text + &row(line).join(",") + "\r\n")
}

#[derive(Debug, Serialize)]
struct AccountJson {
    name: String,
    sessions: Vec<String>,
    limits: Vec<RateLimitJson>,
}

#[derive(Debug, Serialize)]
struct RateLimitJson {
    model: String,
    throttled_until: Option<String>,
    windows: Vec<RateWindowJson>,
    seen_at: Option<String>,
}

#[derive(Debug, Serialize)]
struct RateWindowJson {
    name: String,
    percent_left: u32,
    resets_at: Option<String>,
}

/// Prints the rate limits of the accounts at model providers. A `RateLimit` holds what the provider last reported for one
/// model, and `seen_ms` is when a host received that report. Each of its `windows` is one usage limit: it says what percentage is
/// left and when the limit resets. In all these time fields, 0 means "none".
pub(crate) fn print_limits(output: Output, accounts: &[Account]) -> Result<()> {
    let format_time = |ms: u64| time::format_rfc3339(ms.cast_signed());
    let window_json = |window: &RateWindow| RateWindowJson {
        name: window.name.clone(),
        percent_left: window.percent_left,
        resets_at: format_time(window.resets_ms),
    };
    let limit_json = |limit: &RateLimit| RateLimitJson {
        model: limit.model.clone(),
        throttled_until: format_time(limit.until_ms),
        windows: limit.windows.iter().map(window_json).collect(),
        seen_at: format_time(limit.seen_ms),
    };
    let account_json = |account: &Account| AccountJson {
        name: account.name.clone(),
        sessions: account.sessions.clone(),
        limits: account.limits.iter().map(limit_json).collect(),
    };
    super::print_list(output, "AccountList", accounts.iter().map(account_json).collect(), || {
        let mut table = Table::new(&["ACCOUNT", "MODEL", "THROTTLED UNTIL", "LEFT", "SEEN", "SESSIONS"])
            .never_truncate(true);
        let format_remaining = |window: &RateWindow| match window.resets_ms {
            0 => format!("{} {} %", window.name, window.percent_left),
            ms => format!(
                "{} {} % for {}",
                window.name,
                window.percent_left,
                time::format_time_until(ms.cast_signed())
            ),
        };
        for account in accounts {
            // An account without any reported limit still gets one row.
            let placeholder = account.limits.is_empty().then(RateLimit::default);
            for limit in account.limits.iter().chain(&placeholder) {
                let row = [
                    account.name.clone(),
                    limit.model.clone(),
                    format_time(limit.until_ms).unwrap_or_default(),
                    limit.windows.iter().map(format_remaining).collect::<Vec<_>>().join(", "),
                    time::format_age(limit.seen_ms.cast_signed()),
                    account.sessions.join(" "),
                ];
                table.add_row(row.map(|text| non_empty(&text).unwrap_or_else(|| "-".into()).into()).into());
            }
        }
        table
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_in_csv_is_escaped_so_that_it_stays_one_cell_and_is_not_read_as_a_formula() {
        let line = BillLine { group: vec![" =A1,\"x\"\n".into()], subscription: true, ..BillLine::default() };
        let text = format_bill_as_csv(&["model".into()], &[line]);
        assert_eq!(text.lines().nth(1), Some(r#""' =A1,""x""",subscription,0,0,0,0,0,0,0,0,0.00"#));
    }
}
