//! Reads what the local cluster's host agents have reported about this machine. The cluster keeps a host's report while its agent
//! restarts, so a report counts only if it names the process that runs now.

use std::time::{Duration, Instant};

use stratavore_proto::v1::Host;

use super::Layout;
use super::record::{LocalClusterRecord, Member, current_members};
use crate::app::App;
use crate::cluster_reads;
use crate::errors::{Exit, Failure, Result};

const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

fn is_current(host: &Host, agent: &Member) -> bool {
    let reported = host.features.iter().find_map(|feature| feature.strip_prefix("pid:"));
    agent.running_process().is_some_and(|process| reported.is_none_or(|pid| pid == process.pid.to_string()))
}

/// Returns the hosts that `matter`, once their reports are current. `app` has the local context.
pub(crate) async fn current_hosts(
    app: &App,
    layout: &Layout,
    matter: fn(&Host) -> bool,
) -> Result<Vec<Host>> {
    let began = Instant::now();
    loop {
        let (include_removed, stale) = (false, false);
        let mut hosts = cluster_reads::fetch_hosts(app, include_removed, stale).await?.hosts;
        let agents = LocalClusterRecord::load(layout)?.map(|record| record.agents).unwrap_or_default();
        let agent_of = |host: &Host| current_members(&agents).find(|agent| agent.name == host.name);
        hosts.retain(|host| agent_of(host).is_some() && matter(host));
        let Some(late) =
            hosts.iter().find(|host| !agent_of(host).is_some_and(|agent| is_current(host, agent)))
        else {
            return Ok(hosts);
        };
        if began.elapsed() > TIMEOUT {
            return Err(Failure::new(
                Exit::Timeout,
                format!("the host agent {} has not connected", late.name),
            )
            .cause(format!("it has had {} seconds", TIMEOUT.as_secs()))
            .advise(format!("see {}", layout.log_file(&late.name).display())));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
