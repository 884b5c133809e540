//! Computes the *bill*, which sums the charges by the columns that the caller asks for. A *charge* is a record of one day's token usage
//! and cost. To save space, a project's old charges are merged into one whose day is 0.

use std::collections::{BTreeMap, BTreeSet};

use stratavore_model::spending::{self, Bill, Charge, Usage};
use stratavore_model::{Code, DAY_MS, Millis, Rejected, State};
use stratavore_proto::v1::{BillLine, GetBillRequest, GetBillResponse};

use crate::convert::{self, id};

/// The most lines in one response.
const LINES_MAX: usize = 20_000;

/// Returns the function that reads a charge's value for the column `name`.
fn column(name: &str) -> Result<fn(&Charge) -> String, Rejected> {
    Ok(match name {
        "project" => |charge| charge.project.clone(),
        "person" => |charge| charge.person.clone(),
        "model" => |charge| charge.item.model.clone(),
        "host" => |charge| charge.host.clone(),
        "account" => |charge| charge.item.account.clone(),
        "day" => |charge| {
            let start = jiff::Timestamp::from_millisecond(id::millis(Millis(charge.day * DAY_MS))).ok();
            start.filter(|_| charge.day > 0).map(|start| start.strftime("%F").to_string()).unwrap_or_default()
        },
        _ => return Err(unknown_column_error()),
    })
}

fn unknown_column_error() -> Rejected {
    Rejected::bad_argument(
        "by",
        "the bill has no such columns",
        "use project, person, model, host, account or day, each once",
    )
}

/// The data for a bill, copied from the state so that it can be summed without holding the state's lock.
#[derive(Debug)]
pub(crate) struct BillInput {
    bill: Bill,
    /// The projects that the caller may see.
    projects: BTreeSet<String>,
    /// Whether the requested span begins among days whose charges were merged.
    incomplete: bool,
}

/// Copies the data for `request` from the state. `is_visible` tells whether the caller may see a project.
pub(crate) fn extract(
    state: &State,
    request: &GetBillRequest,
    is_visible: impl Fn(&str) -> bool,
) -> BillInput {
    let days = request.since_unix_ms / DAY_MS..request.until_unix_ms.unwrap_or(u64::MAX).div_ceil(DAY_MS);
    // The oldest day comes first, so merged charges are at the front.
    let mut kept_days = spending::charges(state).map(|charge| charge.day);
    let incomplete =
        kept_days.next() == Some(0) && kept_days.find(|day| *day > 0).is_none_or(|first| days.start <= first);
    let projects = state.billed_tokens().map(|(project, _)| project).filter(|project| is_visible(project));
    BillInput { bill: Bill::of(state, days), projects: projects.map(str::to_owned).collect(), incomplete }
}

/// Sums the charges into one line for each combination of the requested columns.
pub(crate) fn summarize(
    BillInput { bill, projects, incomplete }: BillInput,
    request: &GetBillRequest,
) -> Result<GetBillResponse, Rejected> {
    let columns = request.by.iter().map(|name| column(name)).collect::<Result<Vec<_>, _>>()?;
    if request.by.iter().collect::<BTreeSet<_>>().len() < columns.len() {
        return Err(unknown_column_error());
    }
    let until = request.until_unix_ms.unwrap_or(u64::MAX);
    if until <= request.since_unix_ms {
        return Err(Rejected::bad_argument(
            "until",
            "the span ends before it begins",
            "make --until later than --since",
        ));
    }
    // Each line has three sums: all usage, the part that is only estimated, and the part whose model has no price.
    let (mut sums, mut unpriced) = (BTreeMap::<_, [Usage; 3]>::new(), BTreeSet::new());
    for charge in bill.charges().filter(|charge| projects.contains(&charge.project)) {
        let group: Vec<_> = columns.iter().map(|column| column(charge)).collect();
        let sum = sums.entry((charge.item.subscription, group)).or_default();
        for (sum, applies) in sum.iter_mut().zip([true, charge.item.estimated, charge.item.unpriced]) {
            if applies {
                *sum = sum.plus(charge.usage);
            }
        }
        unpriced.extend(charge.item.unpriced.then_some(&charge.item.model));
        if sums.len() > LINES_MAX {
            let message = format!("this bill has more than {LINES_MAX} lines");
            return Err(Rejected::new(Code::TooMany, message, "ask for fewer days or columns"));
        }
    }
    let lines = sums.into_iter().map(|((subscription, group), [all, estimated, unpriced])| BillLine {
        group,
        subscription,
        usage: Some(convert::spending::usage(all)),
        estimated_tokens: estimated.tokens(),
        unpriced_tokens: unpriced.tokens(),
    });
    Ok(GetBillResponse {
        lines: lines.collect(),
        unpriced_models: unpriced.into_iter().cloned().collect(),
        incomplete,
    })
}

/// Token totals for the metrics, keyed by scope and name: for the cluster, for each project, and for each
/// live runner since its last start.
pub(crate) fn counters(state: &State) -> BTreeMap<(&'static str, &str), u64> {
    let mut sums = BTreeMap::from([(("global", ""), 0_u64)]);
    let mut add = |key, tokens| {
        let sum = sums.entry(key).or_default();
        *sum = sum.saturating_add(tokens);
    };
    for (project, tokens) in state.billed_tokens() {
        add(("global", ""), tokens);
        add(("project", project), tokens);
    }
    // A meter holds the usage of one start of a session's runner.
    let current_meters = state
        .sessions()
        .filter_map(|session| spending::meter(state, session.id, session.owner(state)?.epoch?));
    for meter in current_meters.filter(|meter| meter.is_live(state)) {
        let Some(runner) = &meter.runner else { continue };
        meter.readings.iter().for_each(|reading| add(("runner", runner.as_str()), reading.usage.tokens()));
    }
    sums
}
