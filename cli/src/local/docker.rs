//! Remembers whether the hosts of the local cluster offer Docker engines, so that the setting survives `down` and `up`.

use std::path::PathBuf;
use std::time::Duration;

use super::Layout;
use super::record::{LocalClusterRecord, current_members};
use crate::errors::Result;
use crate::session::failed_to;

const VARIABLE: &str = "STRATAVORE_AGENT__SANDBOX_DOCKER";
const STOP_GRACE: Duration = Duration::from_secs(10);

fn marker(layout: &Layout) -> PathBuf {
    layout.root().join("docker")
}

/// For a host agent. A variable that was given to `up` takes precedence.
pub(super) fn environment(layout: &Layout) -> Option<(&'static str, &'static str)> {
    (marker(layout).exists() && std::env::var_os(VARIABLE).is_none()).then_some((VARIABLE, "true"))
}

/// Restarts the host agents if the setting changes.
pub(crate) async fn set(layout: &Layout, is_on: bool) -> Result<()> {
    if store(layout, is_on)? { stop_host_agents(layout).await } else { Ok(()) }
}

/// Returns whether the setting has changed.
pub(crate) fn store(layout: &Layout, is_on: bool) -> Result<bool> {
    let marker = marker(layout);
    if marker.exists() == is_on {
        return Ok(false);
    }
    let stored = if is_on { std::fs::write(&marker, "") } else { std::fs::remove_file(&marker) };
    stored.map(|()| true).map_err(failed_to("store the Docker setting"))
}

/// The supervisor starts them again, and their runners keep running.
pub(crate) async fn stop_host_agents(layout: &Layout) -> Result<()> {
    let agents = LocalClusterRecord::load(layout)?.map(|record| record.agents).unwrap_or_default();
    for process in current_members(&agents).filter_map(|agent| agent.running_process()) {
        process.stop(STOP_GRACE).await.map_err(failed_to("restart a host agent"))?;
    }
    Ok(())
}
