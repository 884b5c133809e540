//! The `resources` command, which compares the slots, CPU and memory that each project has reserved with the total of the ready
//! hosts. A slot is a unit of a host's capacity; a runner takes one by default.

use std::process::ExitCode;

use stratavore_proto::v1::{HostState, Resources};

use super::OK;
use crate::app::App;
use crate::errors::Result;
use crate::{read, view};

/// Prints the reservations and the hosts' total.
///
/// # Errors
/// Fails when the cluster refuses the request or cannot be reached.
pub(crate) async fn run(app: &App) -> Result<ExitCode> {
    let (any_name, include_removed, allow_stale) = ("", false, false);
    let projects = read::projects(app, any_name, allow_stale).await?;
    let hosts = read::hosts(app, include_removed, allow_stale).await?.hosts;
    let ready = hosts.iter().filter(|host| host.state() == HostState::Ready);
    let offered = ready.map(|host| Resources {
        runners: 0,
        slots: host.slots.into(),
        cpu_milli: host.cpu_milli,
        memory_bytes: host.memory_bytes,
    });
    view::quota::print_resources(app.output(), &projects, view::quota::sum(offered))?;
    OK
}
