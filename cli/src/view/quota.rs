//! Prints the output of `stratavore quotas` (limits and their use) and of `stratavore resources` (what each project has
//! reserved), as tables or as JSON.

use serde::Serialize;
use stratavore_proto::v1::{self, Resources};
use stratavore_settings::quotas::Quota;

use super::json::{self, List};
use super::project::ProjectJson;
use super::style::{CAUTION, PLAIN};
use super::table::{self, Cell, Table};
use crate::args::Output;
use crate::errors::Result;

/// The scope of a quota that the project's `.stratavore.yaml` sets.
const PROJECT_FILE_SCOPE: &str = "file";

#[derive(Debug, Serialize)]
pub(super) struct QuotaJson {
    name: String,
    scope: String,
    limit: u64,
    used: u64,
}

impl From<&v1::Quota> for QuotaJson {
    fn from(quota: &v1::Quota) -> Self {
        Self { name: quota.name.clone(), scope: quota.scope.clone(), limit: quota.limit, used: quota.used }
    }
}

#[derive(Debug, Serialize)]
struct QuotaListJson {
    #[serde(flatten)]
    list: List<ProjectJson>,
    global_quotas: Vec<QuotaJson>,
}

#[derive(Debug, Serialize)]
struct ResourceListJson {
    #[serde(flatten)]
    list: List<ReservationJson>,
    /// What the ready hosts offer.
    hosts: CapacityJson,
}

#[derive(Debug, Serialize)]
struct ReservationJson {
    project: String,
    placed: u64,
    waiting: u64,
    #[serde(flatten)]
    reserved: CapacityJson,
}

#[derive(Debug, Serialize)]
struct CapacityJson {
    slots: u64,
    cpu_milli: u64,
    memory_bytes: u64,
}

impl From<Resources> for CapacityJson {
    fn from(Resources { slots, cpu_milli, memory_bytes, .. }: Resources) -> Self {
        Self { slots, cpu_milli, memory_bytes }
    }
}

/// Formats thousandths of a CPU core as a number of cores, without trailing zeros.
pub(super) fn format_cores(milli: u64) -> String {
    format!("{}.{:03}", milli / 1000, milli % 1000).trim_end_matches('0').trim_end_matches('.').to_owned()
}

pub(super) fn format_memory(bytes: u64) -> String {
    match bytes.div_ceil(1 << 20) {
        0 => "0".into(),
        mib if mib.is_multiple_of(1024) => format!("{} GiB", mib / 1024),
        mib if mib > 10 * 1024 => format!("{}.{} GiB", mib / 1024, mib % 1024 * 10 / 1024),
        mib => format!("{mib} MiB"),
    }
}

/// Prints the global quotas and those of each project.
pub(crate) fn print(output: Output, response: &v1::ListProjectsResponse) -> Result<()> {
    if output == Output::Json {
        let list = List::new("ProjectList", response.projects.iter().map(ProjectJson::from).collect());
        let global_quotas = response.global_quotas.iter().map(QuotaJson::from).collect();
        return json::print(&QuotaListJson { list, global_quotas });
    }
    let mut table = Table::new(&["PROJECT", "QUOTA", "USED", "LIMIT"]).never_truncate(true);
    response.global_quotas.iter().for_each(|quota| table.add_row(quota_row("(global)", quota)));
    for project in &response.projects {
        // Old server versions send no list of quotas, only `max_runners`.
        if project.quotas.is_empty() {
            let (limit, used) = (project.max_runners.into(), project.runners.into());
            table.add_row(quota_row(
                &project.name,
                &v1::Quota { name: Quota::Runners.name().into(), limit, used, scope: String::new() },
            ));
        }
        project.quotas.iter().for_each(|quota| table.add_row(quota_row(&project.name, quota)));
    }
    super::print(&table.render(table::stdout_width()))
}

fn quota_row(project: &str, quota: &v1::Quota) -> Vec<Cell> {
    // A newer node can name a quota that this program does not know.
    let kind = Quota::ALL.into_iter().find(|kind| kind.name() == quota.name);
    let format_amount = |amount: u64| match kind {
        Some(Quota::Cpu) => format_cores(amount),
        Some(Quota::Memory) => format_memory(amount),
        Some(Quota::Runners | Quota::TokensPerDay) | None => amount.to_string(),
    };
    let style = if quota.used >= quota.limit { CAUTION } else { PLAIN };
    let used = Cell::styled(style, format_amount(quota.used));
    let source = if quota.scope == PROJECT_FILE_SCOPE { " (.stratavore.yaml)" } else { "" };
    vec![project.into(), quota.name.as_str().into(), used, (format_amount(quota.limit) + source).into()]
}

pub(crate) fn sum_resources(resources: impl Iterator<Item = Resources>) -> Resources {
    resources.fold(Resources::default(), |total, item| Resources {
        runners: total.runners.saturating_add(item.runners),
        slots: total.slots.saturating_add(item.slots),
        cpu_milli: total.cpu_milli.saturating_add(item.cpu_milli),
        memory_bytes: total.memory_bytes.saturating_add(item.memory_bytes),
    })
}

/// Prints what each project has reserved. `offered` is the total capacity of the hosts that are ready to take runners.
pub(crate) fn print_resources(output: Output, projects: &[v1::Project], offered: Resources) -> Result<()> {
    let reserved = |project: &v1::Project| project.reserved.unwrap_or_default();
    // `project.runners` counts all of the project's runners that have not ended. `reserved(project).runners` counts only those
    // that are placed on a host. The rest are waiting.
    let waiting =
        |project: &v1::Project| u64::from(project.runners).saturating_sub(reserved(project).runners);
    if output == Output::Json {
        let item = |project: &v1::Project| ReservationJson {
            project: project.name.clone(),
            placed: reserved(project).runners,
            waiting: waiting(project),
            reserved: reserved(project).into(),
        };
        let list = List::new("ResourceList", projects.iter().map(item).collect());
        return json::print(&ResourceListJson { list, hosts: offered.into() });
    }
    let mut table =
        Table::new(&["PROJECT", "PLACED", "WAITING", "SLOTS", "CPU", "MEMORY"]).never_truncate(true);
    // If `waiting` is `None`, the columns PLACED and WAITING stay empty.
    let mut add_row = |name: &str, waiting: Option<u64>, resources: Resources| {
        let [placed, waiting] =
            waiting.map(|waiting| [resources.runners, waiting].map(|n| n.to_string())).unwrap_or_default();
        let cells = [
            name.into(),
            placed,
            waiting,
            resources.slots.to_string(),
            format_cores(resources.cpu_milli),
            format_memory(resources.memory_bytes),
        ];
        table.add_row(cells.into_iter().map(Cell::from).collect());
    };
    projects.iter().for_each(|project| add_row(&project.name, Some(waiting(project)), reserved(project)));
    add_row(
        "(total)",
        Some(projects.iter().map(waiting).sum()),
        sum_resources(projects.iter().map(reserved)),
    );
    add_row("(ready hosts)", None, offered);
    super::print(&table.render(table::stdout_width()))
}
