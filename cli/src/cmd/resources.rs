//! The `resources` command, which compares the slots, CPU and memory that each project has reserved with the total of the ready
//! hosts.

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
    let (projects, hosts) =
        (read::projects(app, "", false).await?, read::hosts(app, false, false).await?.hosts);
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
