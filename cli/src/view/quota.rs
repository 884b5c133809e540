//! Prints the output of `quotas` (limits and their use) and of `resources` (what each project has reserved), as tables or as
//! JSON.

use serde::Serialize;
use serde_json::{Value, json};
use stratavore_proto::v1::{self, Resources};

use super::json::{self, List};
use super::project::ProjectJson;
use super::style::{CAUTION, PLAIN};
use super::table::{self, Cell, Table};
use crate::args::Output;
use crate::errors::Result;

/// A JSON list with additional top-level fields.
#[derive(Serialize)]
struct ListWithExtra<T> {
    #[serde(flatten)]
    list: List<T>,
    #[serde(flatten)]
    rest: Value,
}

pub(super) fn quota_json(quota: &v1::Quota) -> Value {
    json!({"name": quota.name, "scope": quota.scope, "limit": quota.limit, "used": quota.used})
}

/// Formats thousandths of a CPU core as a number of cores, without trailing zeros.
pub(super) fn cores(milli: u64) -> String {
    format!("{}.{:03}", milli / 1000, milli % 1000).trim_end_matches('0').trim_end_matches('.').to_owned()
}

pub(super) fn memory(bytes: u64) -> String {
    match bytes.div_ceil(1 << 20) {
        0 => "0".into(),
        mib if mib.is_multiple_of(1024) => format!("{} GiB", mib / 1024),
        mib if mib > 10 * 1024 => format!("{}.{} GiB", mib / 1024, mib % 1024 * 10 / 1024),
        mib => format!("{mib} MiB"),
    }
}

/// Prints the global quotas and those of each project.
///
/// # Errors
/// Fails when stdout is closed.
pub(crate) fn print(output: Output, answer: &v1::ListProjectsResponse) -> Result<()> {
    if output == Output::Json {
        let list = List::new("ProjectList", answer.projects.iter().map(ProjectJson::from).collect());
        let global: Vec<_> = answer.global_quotas.iter().map(quota_json).collect();
        return json::print(&ListWithExtra { list, rest: json!({"global_quotas": global}) });
    }
    // A complete table never truncates cells or drops columns.
    let mut table = Table::new(&["PROJECT", "QUOTA", "USED", "LIMIT"]).complete(true);
    answer.global_quotas.iter().for_each(|quota| table.row(row("(global)", quota)));
    for project in &answer.projects {
        // Nodes of the first release send no list of quotas, only `max_runners`.
        if project.quotas.is_empty() {
            let (limit, used) = (project.max_runners.into(), project.runners.into());
            table.row(row(
                &project.name,
                &v1::Quota { name: "max-runners".into(), limit, used, scope: String::new() },
            ));
        }
        project.quotas.iter().for_each(|quota| table.row(row(&project.name, quota)));
    }
    super::print(&table.render(table::stdout_columns()))
}

fn row(project: &str, quota: &v1::Quota) -> Vec<Cell> {
    let format_amount = |amount: u64| match quota.name.as_str() {
        "max-cpu" => cores(amount),
        "max-memory" => memory(amount),
        _ => amount.to_string(),
    };
    let style = if quota.used >= quota.limit { CAUTION } else { PLAIN };
    let used = Cell::styled(style, format_amount(quota.used));
    let source = if quota.scope == "file" { " (.stratavore.yaml)" } else { "" };
    vec![project.into(), quota.name.as_str().into(), used, (format_amount(quota.limit) + source).into()]
}

pub(crate) fn sum(all: impl Iterator<Item = Resources>) -> Resources {
    all.fold(Resources::default(), |sum, one| Resources {
        runners: sum.runners.saturating_add(one.runners),
        slots: sum.slots.saturating_add(one.slots),
        cpu_milli: sum.cpu_milli.saturating_add(one.cpu_milli),
        memory_bytes: sum.memory_bytes.saturating_add(one.memory_bytes),
    })
}

/// Prints what each project has reserved, and the total that the ready hosts offer.
///
/// # Errors
/// Fails when stdout is closed.
pub(crate) fn print_resources(output: Output, projects: &[v1::Project], offered: Resources) -> Result<()> {
    let reserved = |project: &v1::Project| project.reserved.unwrap_or_default();
    // Only runners that are placed on a host reserve anything; the others are waiting.
    let waiting =
        |project: &v1::Project| u64::from(project.runners).saturating_sub(reserved(project).runners);
    if output == Output::Json {
        let item = |project: &v1::Project| {
            let Resources { runners, slots, cpu_milli, memory_bytes } = reserved(project);
            json!({
                "project": project.name, "placed": runners, "waiting": waiting(project), "slots": slots,
                "cpu_milli": cpu_milli, "memory_bytes": memory_bytes,
            })
        };
        let Resources { slots, cpu_milli, memory_bytes, .. } = offered;
        let rest = json!({"hosts": {"slots": slots, "cpu_milli": cpu_milli, "memory_bytes": memory_bytes}});
        return json::print(&ListWithExtra {
            list: List::new("ResourceList", projects.iter().map(item).collect()),
            rest,
        });
    }
    let mut table = Table::new(&["PROJECT", "PLACED", "WAITING", "SLOTS", "CPU", "MEMORY"]).complete(true);
    // Without `waiting`, the columns PLACED and WAITING stay empty.
    let mut add_row = |name: &str, waiting: Option<u64>, resources: Resources| {
        let [placed, waiting] =
            waiting.map(|waiting| [resources.runners, waiting].map(|n| n.to_string())).unwrap_or_default();
        let cells = [
            name.into(),
            placed,
            waiting,
            resources.slots.to_string(),
            cores(resources.cpu_milli),
            memory(resources.memory_bytes),
        ];
        table.row(cells.into_iter().map(Cell::from).collect());
    };
    projects.iter().for_each(|project| add_row(&project.name, Some(waiting(project)), reserved(project)));
    add_row("(total)", Some(projects.iter().map(waiting).sum()), sum(projects.iter().map(reserved)));
    add_row("(ready hosts)", None, offered);
    super::print(&table.render(table::stdout_columns()))
}
