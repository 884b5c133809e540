//! Tests the model proxy, spending reports, budgets and providers' rate limits against a stub of the model APIs.

mod bill;
mod claude_code;
mod grants;
mod limits;
mod proxy;
mod unproxied;

use stratavore_chaos::farm::Plan;
use stratavore_chaos::ran::Ran;
use stratavore_chaos::sessions::SessionFarm;

/// Starts a cluster with the project `web`.
fn farm(plan: Plan, hosts: usize) -> SessionFarm {
    let farm = with_project(SessionFarm::real_when_long(plan, hosts));
    farm.pad_requests();
    farm
}

fn farm_with_real_agents(plan: Plan, hosts: usize) -> SessionFarm {
    with_project(SessionFarm::with_real_agents(plan, hosts))
}

fn with_project(farm: SessionFarm) -> SessionFarm {
    farm.repository();
    farm.project("web");
    farm
}

fn run(farm: &SessionFarm, line: &str) -> Ran {
    farm.cli(&line.split(' ').collect::<Vec<_>>())
}

/// Sets a daily budget, in a time zone where the day does not end during the test.
fn set_budget(farm: &SessionFarm, amount: u64, more: &str) -> Ran {
    let hour = jiff::Timestamp::now().to_zoned_datetime(jiff::tz::TimeZone::UTC).hour();
    let zone = if (4..20).contains(&hour) { "UTC" } else { "Etc/GMT+12" };
    run(farm, format!("budget set daily {amount} --time-zone {zone} {more}").trim()).ok()
}

fn events(farm: &SessionFarm, kind: &str) -> usize {
    farm.events().iter().filter(|event| event["type"] == kind).count()
}
