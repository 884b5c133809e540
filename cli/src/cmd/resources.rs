//! The `resources` command. It shows how many slots and how much CPU and memory each project has reserved, next to the total
//! capacity of the hosts in the state `ready`.

use std::process::ExitCode;

use stratavore_proto::v1::{HostState, Resources};

use crate::app::App;
use crate::errors::{OK, Result};
use crate::{cluster_reads, view};

/// Prints the reservations and the total capacity.
pub(crate) async fn run(app: &App) -> Result<ExitCode> {
    // An empty `project_name` selects all projects. `allow_stale` would let a node answer from a state that might be out of date.
    let (project_name, include_removed, allow_stale) = ("", false, false);
    let projects = cluster_reads::fetch_projects(app, project_name, allow_stale).await?;
    let hosts = cluster_reads::fetch_hosts(app, include_removed, allow_stale).await?.hosts;
    let ready_hosts = hosts.iter().filter(|host| host.state() == HostState::Ready);
    let capacities = ready_hosts.map(|host| Resources {
        runners: 0,
        slots: host.slots.into(),
        cpu_milli: host.cpu_milli,
        memory_bytes: host.memory_bytes,
    });
    view::quota::print_resources(app.output(), &projects, view::quota::sum_resources(capacities))?;
    OK
}
