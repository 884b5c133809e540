//! Offers to turn Docker on for the local cluster. A Docker engine exposes more of the kernel to agents, so `--yes` does not answer.

use std::time::{Duration, Instant};

use stratavore_proto::v1::{Host, HostState};

use super::say;
use crate::app::App;
use crate::cluster_reads;
use crate::cmd::doctor::isolation::{DOCKER_OFF, check_level};
use crate::context::LOCAL;
use crate::errors::Result;
use crate::remedy::Sites;
use crate::term::prompt::{Usually, offer};

const RESTART_TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn ready_hosts(app: &App) -> Result<Vec<Host>> {
    let include_removed = false;
    let stale = false;
    let mut hosts = cluster_reads::fetch_hosts(app, include_removed, stale).await?.hosts;
    hosts.retain(|host| host.state() == HostState::Ready);
    Ok(hosts)
}

pub(super) fn is_offered(hosts: &[Host], feature: &str) -> bool {
    hosts.iter().any(|host| host.features.iter().any(|own| own == feature))
}

/// Returns whether a host has the `feature` afterwards. If none has, it says how to get one. `need` says what needs Docker.
pub(super) async fn provide(app: &App, feature: &str, need: &str) -> Result<bool> {
    let mut hosts = ready_hosts(app).await?;
    if is_offered(&hosts, feature) {
        return Ok(true);
    }
    let is_local = app.target().is_ok_and(|target| target.name == LOCAL);
    let question = format!("{need}. Turn it on for this cluster? That exposes more of the kernel to agents.");
    if is_local && is_offered(&hosts, DOCKER_OFF) && offer(app, &question, Usually::No)? {
        turn_on().await?;
        let began = Instant::now();
        while (hosts.is_empty() || is_offered(&hosts, DOCKER_OFF)) && began.elapsed() < RESTART_TIMEOUT {
            tokio::time::sleep(POLL_INTERVAL).await;
            hosts = ready_hosts(app).await?;
        }
        if is_offered(&hosts, feature) {
            say("Docker is on, and stays on until you run `stratavore up --docker=false`");
            return Ok(true);
        }
    }
    say(&format!("note: {need}, but no host offers Docker"));
    for check in check_level(&Vec::from_iter(&hosts), "docker", &Sites::of(app)) {
        let next = check.next.map(|next| format!("; {next}")).unwrap_or_default();
        say(&format!("note: Docker is {}{next}", check.detail));
    }
    Ok(false)
}

#[cfg(target_os = "linux")]
async fn turn_on() -> Result<()> {
    let is_on = true;
    crate::local::docker::set(&crate::local::Layout::for_current_user()?, is_on).await
}

#[cfg(not(target_os = "linux"))]
async fn turn_on() -> Result<()> {
    Err(crate::errors::Failure::usage("a local cluster needs Linux"))
}
