//! Computes the *bill*: the sums of the charges, grouped by the columns that the caller asks for. A *charge* records one day's
//! usage of model tokens and its cost. To save space, a project's old charges are merged into totals. A merged charge has the
//! special day number 0.

use std::collections::{BTreeMap, BTreeSet};

use stratavore_model::spending::{self, Bill, BillCopy, Charge, Usage};
use stratavore_model::{Code, DAY_MS, Millis, Rejected, State};
use stratavore_proto::v1::{BillLine, GetBillRequest, GetBillResponse};
use stratavore_raft::Handle;

use crate::convert::{self, id};
use crate::paged::PAGE_ROWS;

/// The most lines in one response.
const LINES_MAX: usize = 20_000;

/// The column with which the bill has only the charges of pulls.
const PULL_COLUMN: &str = "pr";

/// Returns the function that reads the column `name` from a charge and the name of its pull.
fn column_reader(name: &str) -> Result<fn(&Charge, &str) -> String, Rejected> {
    Ok(match name {
        PULL_COLUMN => |_, pull| pull.into(),
        "project" => |charge, _| charge.project.clone(),
        "person" => |charge, _| charge.person.clone(),
        "model" => |charge, _| charge.item.model.clone(),
        "host" => |charge, _| charge.host.clone(),
        // The account at the model provider.
        "account" => |charge, _| charge.item.account.clone(),
        "day" => |charge, _| {
            let start =
                jiff::Timestamp::from_millisecond(id::millis_to_proto(Millis(charge.day * DAY_MS))).ok();
            start.filter(|_| charge.day > 0).map(|start| start.strftime("%F").to_string()).unwrap_or_default()
        },
        _ => return Err(invalid_columns_error()),
    })
}

/// The error for a column that is unknown or repeated.
fn invalid_columns_error() -> Rejected {
    Rejected::bad_argument(
        "by",
        "a column is unknown or repeated",
        "use project, person, model, host, account, day or pr, each once",
    )
}

/// The data for a bill, copied from the cluster's state so that it can be summed without holding the state's lock.
#[derive(Debug)]
pub(crate) struct BillInput {
    /// The charges of the requested days.
    bill: Bill,
    of_pulls: Vec<(String, Charge)>,
    /// The projects that the caller is allowed to see.
    projects: BTreeSet<String>,
    /// Whether the requested period reaches back to days whose charges were merged, so that the bill cannot show those days
    /// separately.
    incomplete: bool,
}

/// Copies the data for `request` from the state. `is_visible` tells whether the caller is allowed to see a project.
pub(crate) fn copy_charges(
    raft: &Handle,
    request: &GetBillRequest,
    is_visible: impl Fn(&State, &str) -> bool,
) -> BillInput {
    let days = request.since_unix_ms / DAY_MS..request.until_unix_ms.unwrap_or(u64::MAX).div_ceil(DAY_MS);
    if request.by.iter().any(|name| name == PULL_COLUMN) {
        let mut of_pulls = super::pulls::charges(raft);
        of_pulls.retain(|(_, charge)| days.contains(&charge.day));
        let mut projects: BTreeSet<_> = of_pulls.iter().map(|(_, charge)| charge.project.clone()).collect();
        raft.read(|state| projects.retain(|project| is_visible(state, project)));
        return BillInput { bill: Bill::default(), of_pulls, projects, incomplete: false };
    }
    let mut copy = BillCopy::new(days.clone());
    let mut read_page = |state: &State| {
        let bill = copy.copy_page(state, PAGE_ROWS)?;
        // Merged charges (day 0) come first. Charges are merged oldest first, so the oldest day that still has charges might
        // have lost some to merging. Once any charge is merged, a bill is therefore complete only if it starts after that day.
        let incomplete = spending::charges(state).next().is_some_and(|first| first.day == 0)
            && spending::oldest_daily_charge(state).is_none_or(|oldest| days.start <= oldest.day);
        let projects = state.billed_tokens().map(|(project, _)| project);
        let projects = projects.filter(|project| is_visible(state, project)).map(str::to_owned).collect();
        Some(BillInput { bill, of_pulls: Vec::new(), projects, incomplete })
    };
    loop {
        if let Some(input) = raft.read(&mut read_page) {
            return input;
        }
    }
}

/// The sums for one line of a bill.
#[derive(Debug, Default)]
pub(crate) struct LineSums {
    total: Usage,
    /// The parts of `total` that have the flag of the same name in [`spending::Item`].
    estimated: Usage,
    unpriced: Usage,
    extrapolated: Usage,
}

impl LineSums {
    pub(crate) fn add(&mut self, item: &spending::Item, usage: Usage) {
        for (sum, applies) in [
            (&mut self.total, true),
            (&mut self.estimated, item.estimated),
            (&mut self.unpriced, item.unpriced),
            (&mut self.extrapolated, item.extrapolated),
        ] {
            if applies {
                *sum = sum.plus(usage);
            }
        }
    }

    pub(crate) fn into_line(self, group: Vec<String>, subscription: bool) -> BillLine {
        BillLine {
            group,
            subscription,
            usage: Some(convert::spending::usage_to_proto(self.total)),
            estimated_tokens: self.estimated.tokens(),
            unpriced_tokens: self.unpriced.tokens(),
            extrapolated_tokens: self.extrapolated.tokens(),
            margin_micro_usd: stratavore_proto::price_list::margin_in(self.extrapolated.micro_usd),
        }
    }
}

/// Sums the charges into one line for each combination of the requested columns.
pub(crate) fn summarize(
    BillInput { bill, of_pulls, projects, incomplete }: BillInput,
    request: &GetBillRequest,
) -> Result<GetBillResponse, Rejected> {
    let columns = request.by.iter().map(|name| column_reader(name)).collect::<Result<Vec<_>, _>>()?;
    if request.by.iter().collect::<BTreeSet<_>>().len() < columns.len() {
        return Err(invalid_columns_error());
    }
    let until = request.until_unix_ms.unwrap_or(u64::MAX);
    if until <= request.since_unix_ms {
        return Err(Rejected::bad_argument(
            "until",
            "the span ends before it begins",
            "make --until later than --since",
        ));
    }
    let mut sums = BTreeMap::<_, LineSums>::new();
    let mut unpriced_models = BTreeSet::new();
    let charges = bill
        .charges()
        .map(|charge| ("", charge))
        .chain(of_pulls.iter().map(|(pull, charge)| (pull.as_str(), charge)));
    for (pull, charge) in charges.filter(|(_, charge)| projects.contains(&charge.project)) {
        let group: Vec<_> = columns.iter().map(|read_column| read_column(charge, pull)).collect();
        // Usage that is paid for by a subscription at the model provider gets separate lines.
        sums.entry((charge.item.subscription, group)).or_default().add(&charge.item, charge.usage);
        unpriced_models.extend(charge.item.unpriced.then_some(&charge.item.model));
        if sums.len() > LINES_MAX {
            let message = format!("this bill has more than {LINES_MAX} lines");
            return Err(Rejected::new(Code::TooMany, message, "ask for fewer days or columns"));
        }
    }
    let lines = sums.into_iter().map(|((subscription, group), sums)| sums.into_line(group, subscription));
    Ok(GetBillResponse {
        lines: lines.collect(),
        unpriced_models: unpriced_models.into_iter().cloned().collect(),
        incomplete,
    })
}

/// Token totals for the metrics, keyed by scope and name. There is a total for the cluster, for each project, and for each live
/// runner. A runner's total counts from its last start.
pub(crate) fn token_totals(state: &State) -> BTreeMap<(&'static str, &str), u64> {
    let mut sums = BTreeMap::from([(("global", ""), 0_u64)]);
    let mut add = |key, tokens| {
        let sum = sums.entry(key).or_default();
        *sum = sum.saturating_add(tokens);
    };
    for (project, tokens) in state.billed_tokens() {
        add(("global", ""), tokens);
        add(("project", project), tokens);
    }
    // A meter holds the usage of one epoch of a runner.
    let current_meters = state
        .owned_sessions()
        .filter_map(|session| spending::find_meter(state, session.id, session.owning_runner(state)?.epoch?));
    for meter in current_meters.filter(|meter| meter.is_live(state)) {
        let Some(runner) = &meter.runner else { continue };
        meter.readings.iter().for_each(|reading| add(("runner", runner.as_str()), reading.usage.tokens()));
    }
    sums
}
