//! Prints budgets, the bill, the price list and the providers' rate limits. A budget limits the model tokens or dollars that
//! sessions may spend. A grant is a part of a budget that a host may spend without asking the cluster again. Dollars are stored
//! in millionths.

use serde_json::{Value, json};
use stratavore_proto::v1::{
    Account, BillLine, Budget, BudgetUser, ListBudgetsResponse, Price, PriceList, RateLimit, RateWindow,
};

use super::json::{self, Object, non_empty};
use super::style::{BAD, PLAIN};
use super::table::{Cell, Table};
use super::time;
use crate::args::Output;
use crate::errors::Result;

/// The headings of the columns by which the bill can be grouped.
const GROUPS: [&str; 6] = ["PROJECT", "PERSON", "MODEL", "HOST", "ACCOUNT", "DAY"];
/// The names of the numbers in a line of the bill, in the order in which [`figures`] returns them.
const FIGURES: [&str; 9] = [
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

/// Formats millionths of a dollar exactly, with at least two decimals.
pub(super) fn dollars(micro: u64) -> String {
    format!("{}.{:0<2}", micro / 1_000_000, format!("{:06}", micro % 1_000_000).trim_end_matches('0'))
}

/// Formats an amount in the budget's unit, which is tokens or dollars.
pub(crate) fn amount(budget: &Budget, amount: u64) -> String {
    if budget.unit == "tokens" { amount.to_string() } else { format!("${}", dollars(amount)) }
}

fn budget_json(budget: &Budget) -> Value {
    json!({
        "scope": budget.scope, "period": budget.period, "unit": budget.unit, "amount": budget.amount,
        "spent": budget.spent, "granted": budget.granted, "exhausted": budget.exhausted, "action": budget.action,
        "time_zone": budget.time_zone,
        "since": time::rfc3339(budget.since_unix_ms), "until": time::rfc3339(budget.until_unix_ms),
    })
}

pub(crate) fn budgets(output: Output, budgets: &[Budget]) -> Result<()> {
    if budgets.is_empty() && output == Output::Table {
        super::print_message("no budget; `stratavore budget set daily 50 --usd` makes one");
        return Ok(());
    }
    super::list(output, "BudgetList", budgets.iter().map(budget_json).collect(), || {
        let mut table =
            Table::new(&["SCOPE", "PERIOD", "AMOUNT", "SPENT", "GRANTED", "ACTION", "RENEWS IN", "ZONE"])
                // A complete table never cuts or drops a column.
                .complete(true);
        for budget in budgets {
            let in_unit = |n: u64| amount(budget, n);
            let percent = budget.spent.saturating_mul(100).checked_div(budget.amount).unwrap_or(100);
            table.row(vec![
                budget.scope.as_str().into(),
                budget.period.as_str().into(),
                in_unit(budget.amount).into(),
                Cell::styled(
                    if budget.exhausted { BAD } else { PLAIN },
                    format!("{} ({percent} %)", in_unit(budget.spent)),
                ),
                in_unit(budget.granted).into(),
                budget.action.as_str().into(),
                if budget.period == "total" {
                    "never".into()
                } else {
                    time::until(budget.until_unix_ms).into()
                },
                budget.time_zone.as_str().into(),
            ]);
        }
        table
    })
}

/// Prints the budgets, and the sessions that hold a grant or wait for one.
pub(crate) fn explanation(output: Output, answer: &ListBudgetsResponse) -> Result<()> {
    if output == Output::Json {
        let session = |row: &BudgetUser| {
            let granted = row.granted.map(|cost| json!({"tokens": cost.tokens, "micro_usd": cost.micro_usd}));
            let waits = non_empty(&row.refusal);
            json!({"name": row.session, "host": row.host, "granted": granted, "waits": waits})
        };
        let budgets: Value = answer.budgets.iter().map(budget_json).collect();
        let sessions: Value = answer.sessions.iter().map(session).collect();
        return json::print(&Object::new(
            "BudgetExplanation",
            json!({"budgets": budgets, "sessions": sessions}),
        ));
    }
    budgets(output, &answer.budgets)?;
    if answer.sessions.is_empty() {
        return super::print("no session holds a grant or waits for one\n");
    }
    let mut table =
        Table::new(&["SESSION", "HOST", "GRANTED TOKENS", "GRANTED USD", "WAITS BECAUSE"]).wrapping();
    for BudgetUser { session, host, granted, refusal } in answer.sessions.iter().cloned() {
        let granted = granted.unwrap_or_default();
        table.row(
            [session, host, granted.tokens.to_string(), dollars(granted.micro_usd), refusal]
                .map(Cell::from)
                .into(),
        );
    }
    super::print(&format!("\n{}", table.render(None)))
}

/// Returns the numbers of a line of the bill, as [`FIGURES`] names them.
pub(super) fn figures(line: &BillLine) -> [u64; 9] {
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

const fn billing(subscription: bool) -> &'static str {
    if subscription { "subscription" } else { "api" }
}

/// Returns one row of the bill: the names of its group, its kind of billing, and its figures.
fn cells(mut group: Vec<String>, subscription: bool, [counts @ .., micro_usd]: [u64; 9]) -> Vec<String> {
    group.push(billing(subscription).into());
    group.extend(counts.map(|count| count.to_string()));
    group.push(dollars(micro_usd));
    group
}

/// Prints the bill. `by` names what it is grouped by, and each line's `group` has one value for each of these names.
pub(crate) fn bill(output: Output, by: &[String], lines: &[BillLine]) -> Result<()> {
    let item = |line: &BillLine| -> Value {
        let group = by.iter().map(String::as_str).zip(line.group.iter().map(|name| json!(non_empty(name))));
        let figures = FIGURES.into_iter().zip(figures(line).map(Value::from));
        group.chain([("billing", billing(line.subscription).into())]).chain(figures).collect()
    };
    super::list(output, "UsageList", lines.iter().map(item).collect(), || {
        let head = |name: &String| {
            GROUPS.into_iter().find(|head| head.eq_ignore_ascii_case(name)).unwrap_or_default()
        };
        let rest =
            "BILLING,REQUESTS,INPUT,OUTPUT,CACHE READ,CACHE WRITE,TOKENS,ESTIMATED,UNPRICED,USD".split(',');
        let mut table = Table::new(&by.iter().map(head).chain(rest).collect::<Vec<_>>()).optional_columns(&[
            "REQUESTS",
            "CACHE WRITE",
            "CACHE READ",
            "INPUT",
            "OUTPUT",
        ]);
        // Usage under a subscription and usage through the API each get their own total.
        for part in lines.chunk_by(|one, next| one.subscription == next.subscription) {
            let mut row = |group, figures| {
                table.row(cells(group, part[0].subscription, figures).into_iter().map(Cell::from).collect())
            };
            part.iter().for_each(|line| row(line.group.clone(), figures(line)));
            if part.len() > 1 {
                let sum = std::array::from_fn(|at| {
                    part.iter().map(|line| figures(line)[at]).fold(0, u64::saturating_add)
                });
                row(vec!["(all)".into(); by.len()], sum);
            }
        }
        table
    })
}

/// Returns the bill as CSV. The last figure, `micro_usd`, is replaced by dollars.
pub(crate) fn csv(by: &[String], lines: &[BillLine]) -> String {
    let head = format!("{},billing,{},usd\r\n", by.join(","), FIGURES[..8].join(","));
    let row = |line: &BillLine| {
        cells(
            line.group.iter().map(|text| super::format::csv::text(text)).collect(),
            line.subscription,
            figures(line),
        )
    };
    lines.iter().fold(head, |text, line| text + &row(line).join(",") + "\r\n")
}

pub(crate) fn prices(output: Output, list: &PriceList) -> Result<()> {
    let kinds = |price: &Price| {
        [
            ("input", price.input),
            ("output", price.output),
            ("cache_read", price.cache_read),
            ("cache_write", price.cache_write),
            ("cache_write_1h", price.cache_write_1h),
        ]
    };
    if output == Output::Json {
        let models: Value =
            list.models.iter().map(|(name, price)| (name, Value::from_iter(kinds(price)))).collect();
        return json::print(&Object::new(
            "Prices",
            json!({"date": list.date, "micro_usd_per_million_tokens": models}),
        ));
    }
    let mut text = format!("# US dollars for a million tokens\ndate: {}\nmodels:\n", list.date);
    for (name, price) in &list.models {
        let fields = kinds(price).map(|(kind, micro)| format!("{kind}: {}", dollars(micro)));
        text += &format!("  {}: {{{}}}\n", json!(name.replace(char::is_control, " ")), fields.join(", "));
    }
    super::print(&text)
}

/// Prints the rate limits of the accounts at model providers. Each window is one of a provider's usage limits.
pub(crate) fn limits(output: Output, accounts: &[Account]) -> Result<()> {
    let date = |ms: u64| time::rfc3339(ms.cast_signed());
    let window = |it: &RateWindow| json!({"name": it.name, "percent_left": it.percent_left, "resets_at": date(it.resets_ms)});
    let limit = |it: &RateLimit| {
        let windows: Value = it.windows.iter().map(window).collect();
        json!({"model": it.model, "throttled_until": date(it.until_ms), "windows": windows, "seen_at": date(it.seen_ms)})
    };
    let item = |it: &Account| json!({"name": it.name, "sessions": it.sessions, "limits": Value::from_iter(it.limits.iter().map(limit))});
    super::list(output, "AccountList", accounts.iter().map(item).collect(), || {
        let mut table =
            Table::new(&["ACCOUNT", "MODEL", "THROTTLED UNTIL", "LEFT", "SEEN", "SESSIONS"]).complete(true);
        let left = |it: &RateWindow| match it.resets_ms {
            0 => format!("{} {} %", it.name, it.percent_left),
            ms => format!("{} {} % for {}", it.name, it.percent_left, time::until(ms.cast_signed())),
        };
        for account in accounts {
            // An account without any reported limit still gets one row.
            let placeholder = account.limits.is_empty().then(RateLimit::default);
            for limit in account.limits.iter().chain(&placeholder) {
                let row = [
                    account.name.clone(),
                    limit.model.clone(),
                    date(limit.until_ms).unwrap_or_default(),
                    limit.windows.iter().map(left).collect::<Vec<_>>().join(", "),
                    time::age(limit.seen_ms.cast_signed()),
                    account.sessions.join(" "),
                ];
                table.row(row.map(|text| non_empty(&text).unwrap_or_else(|| "-".into()).into()).into());
            }
        }
        table
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_in_csv_is_one_cell_and_no_formula() {
        let line = BillLine { group: vec![" =A1,\"x\"\n".into()], subscription: true, ..BillLine::default() };
        let text = csv(&["model".into()], &[line]);
        assert_eq!(text.lines().nth(1), Some(r#""' =A1,""x""",subscription,0,0,0,0,0,0,0,0,0.00"#));
    }
}
