//! Prints pools and their orders.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use stratavore_proto::v1::{Pool, PoolOrder, PoolTrouble};

use super::json::non_empty;
use super::runner::command_line;
use super::table::Table;
use super::time;
use crate::args::Output;
use crate::errors::Result;
use crate::filter::one_line;

#[derive(Debug, Serialize)]
struct PoolJson<'a> {
    name: &'a str,
    /// How many of its orders are in each state.
    ordered: usize,
    serving: usize,
    removing: usize,
    min: u32,
    max: u32,
    slots: u32,
    labels: &'a BTreeMap<String, String>,
    idle_ms: u64,
    join_timeout_ms: u64,
    command: &'a [String],
    webhook: Option<String>,
    closing: bool,
    trouble: Option<TroubleJson<'a>>,
}

#[derive(Debug, Serialize)]
struct OrderJson<'a> {
    id: &'a str,
    pool: &'a str,
    state: &'a str,
    host: Option<String>,
    ordered_at: Option<String>,
    detail: &'a str,
    trouble: Option<TroubleJson<'a>>,
}

#[derive(Debug, Serialize)]
struct TroubleJson<'a> {
    problem: &'a str,
    output: Option<String>,
    failures: u32,
    retry_at: Option<String>,
}

fn trouble_json(trouble: &PoolTrouble) -> TroubleJson<'_> {
    TroubleJson {
        problem: &trouble.problem,
        output: non_empty(&trouble.output),
        failures: trouble.failures,
        retry_at: time::format_rfc3339(trouble.retry_at_unix_ms),
    }
}

fn count(pool: &Pool, state: &str) -> usize {
    pool.orders.iter().filter(|order| order.state == state).count()
}

fn or_dash(text: String) -> String {
    if text.is_empty() { "-".into() } else { text }
}

pub(crate) fn print(output: Output, pools: &[Pool]) -> Result<()> {
    let items = pools.iter().map(|pool| PoolJson {
        name: &pool.name,
        ordered: count(pool, "ordered"),
        serving: count(pool, "serving"),
        removing: count(pool, "removing"),
        min: pool.min,
        max: pool.max,
        slots: pool.slots,
        labels: &pool.labels,
        idle_ms: pool.idle_ms,
        join_timeout_ms: pool.join_timeout_ms,
        command: &pool.command,
        webhook: non_empty(&pool.webhook_origin),
        closing: pool.closing,
        trouble: pool.trouble.as_ref().map(trouble_json),
    });
    super::print_list(output, "PoolList", items.collect(), || {
        let headers = [
            "POOL",
            "STATE",
            "ORDERED",
            "SERVING",
            "REMOVING",
            "MIN",
            "MAX",
            "SLOTS",
            "IDLE",
            "JOIN TIMEOUT",
            "LABELS",
            "PROVIDER",
        ];
        let mut table = Table::new(&headers).with_wide_only_columns(&["JOIN TIMEOUT", "PROVIDER"]);
        for pool in pools {
            let state = match pool {
                Pool { closing: true, .. } => "closing",
                Pool { trouble: Some(_), .. } => "failing",
                _ => "ready",
            };
            let labels: Vec<_> = pool.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
            let provider = if pool.command.is_empty() {
                pool.webhook_origin.clone()
            } else {
                command_line(&pool.command)
            };
            let cells = [pool.name.clone(), state.into()]
                .into_iter()
                .chain(["ordered", "serving", "removing"].map(|state| count(pool, state).to_string()))
                .chain([pool.min, pool.max, pool.slots].map(|number| number.to_string()))
                .chain(
                    [pool.idle_ms, pool.join_timeout_ms]
                        .map(|ms| humantime::format_duration(Duration::from_millis(ms)).to_string()),
                )
                .chain([labels.join(","), provider].map(or_dash));
            table.add_row(cells.map(Into::into).collect());
        }
        table
    })?;
    print_troubles(output, pools);
    Ok(())
}

pub(crate) fn print_orders(output: Output, pools: &[Pool]) -> Result<()> {
    let all = || pools.iter().flat_map(|pool| pool.orders.iter().map(move |order| (pool, order)));
    let items = all().map(|(pool, order)| OrderJson {
        id: &order.id,
        pool: &pool.name,
        state: &order.state,
        host: non_empty(&order.host),
        ordered_at: time::format_rfc3339(order.ordered_at_unix_ms),
        detail: &order.detail,
        trouble: order.trouble.as_ref().map(trouble_json),
    });
    super::print_list(output, "OrderList", items.collect(), || {
        let mut table = Table::new(&["ORDER", "POOL", "STATE", "HOST", "AGE", "DETAIL"]);
        for (pool, PoolOrder { id, state, host, ordered_at_unix_ms, detail, .. }) in all() {
            let cells = [id, &pool.name, state, host, &time::format_age(*ordered_at_unix_ms), detail];
            table.add_row(cells.map(|text| or_dash(text.clone()).into()).into());
        }
        table
    })?;
    print_troubles(output, pools);
    Ok(())
}

/// They are too long for a column.
fn print_troubles(output: Output, pools: &[Pool]) {
    let print = |subject: String, trouble: &PoolTrouble| {
        let printed = non_empty(&trouble.output).map(|text| format!("; it printed: {}", one_line(&text)));
        super::print_message(&format!("{subject}: {}{}", trouble.problem, printed.unwrap_or_default()));
    };
    for pool in pools.iter().filter(|_| output == Output::Table) {
        pool.trouble
            .iter()
            .for_each(|trouble| print(format!("the last order of pool {} was given up", pool.name), trouble));
        for order in &pool.orders {
            order.trouble.iter().for_each(|trouble| {
                print(format!("the machine of order {} is not removed", order.id), trouble)
            });
        }
    }
}
