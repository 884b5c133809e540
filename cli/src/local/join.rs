//! Joins *members* to the cluster that `stratavore up` starts on this machine. The members are the nodes and the host agents. The
//! first node creates the cluster. Each other member joins with its own join token, exactly as a remote machine would. The
//! supervisor, a background process of `up`, then starts the member.

use stratavore_proto::v1::RemoveHostRequest;
use tokio::process::Command;

use super::programs::Programs;
use super::record::{LocalClusterRecord, Member};
use super::supervisor::wake_supervisor;
use super::{Layout, ports, setup_commands};
use crate::app::App;
use crate::errors::{Failure, Result};
use crate::token::{self, HolderKind, TokenSpec};
use crate::view;
use crate::{client, cluster_reads};

/// Joins every member that has not joined yet, nodes first. Joining them one at a time is fast enough, since a join takes only a
/// few milliseconds. `record` is the saved description of the local cluster, `layout` has the paths of the members' files, and
/// `programs` has the paths of the executables.
///
/// # Errors
/// Returns the error of the `join` command that failed.
pub(crate) async fn join_members(
    app: &App,
    layout: &Layout,
    programs: &Programs,
    record: &LocalClusterRecord,
) -> Result<()> {
    let servers = join_addresses(layout, record);
    // A node is initialised once it has created the cluster (the first node) or has joined it.
    for node in record.nodes.iter().filter(|node| !layout.is_initialised(&node.name)) {
        let mut command = Command::new(&programs.node);
        command.arg("join").arg("--advertise").arg(record.listen.to_string());
        command.args(node.ports.map(ports::Ports::to_flags).unwrap_or_default());
        run_join_command(app, layout, command, HolderKind::Node, node, &servers).await?;
        // Tell the supervisor to start the node now, because a node that has joined but is not running delays the other members'
        // joins.
        wake_supervisor(layout)?;
    }
    Box::pin(remove_hosts_of_backup(app, layout)).await?;
    for agent in record.agents.iter().filter(|agent| !layout.has_joined(&agent.name)) {
        let mut command = Command::new(&programs.host_agent);
        command.arg("join").arg("--name").arg(&agent.name);
        if let Err(failure) = run_join_command(app, layout, command, HolderKind::Host, agent, &servers).await
        {
            return Err(advise_on_taken_name(app, &agent.name, failure).await);
        }
        wake_supervisor(layout)?;
    }
    Ok(())
}

/// Removes the hosts that `up` had started for the cluster whose backup was restored. Their tasks continue on the new ones.
async fn remove_hosts_of_backup(app: &App, layout: &Layout) -> Result<()> {
    if !layout.restore_marker().exists() {
        return Ok(());
    }
    let include_removed = false;
    let allow_stale = false;
    for host in cluster_reads::fetch_hosts(app, include_removed, allow_stale).await?.hosts {
        let is_local = host.name.strip_prefix("agent-").is_some_and(|number| number.parse::<u32>().is_ok());
        if !is_local || !host.gateway.is_empty() || layout.has_joined(&host.name) {
            continue;
        }
        let remove = async |channel, request_id| {
            let request = RemoveHostRequest { request_id, host: host.id.clone(), force: true };
            client::hosts(channel).remove_host(request).await
        };
        app.client()?.mutate(&format!("remove host {}", host.name), None, remove).await?;
        view::print_message(&format!("removed the earlier host {}, which only the backup had", host.name));
    }
    Ok(std::fs::remove_file(layout.restore_marker())?)
}

/// If an agent's directory was deleted, the cluster still has the earlier host of that name.
async fn advise_on_taken_name(app: &App, name: &str, failure: Failure) -> Failure {
    let include_removed = false;
    let allow_stale = true;
    let listed = cluster_reads::fetch_hosts(app, include_removed, allow_stale).await;
    if listed.is_ok_and(|listed| listed.hosts.iter().any(|host| host.name == name)) {
        failure.advise(format!(
            "to replace the earlier host, run `stratavore hosts remove {name}`, and then `stratavore up` again"
        ))
    } else {
        failure
    }
}

/// Returns the addresses at which the cluster's current nodes accept joins, separated by commas.
fn join_addresses(layout: &Layout, record: &LocalClusterRecord) -> String {
    let nodes = record.nodes.iter().filter(|node| layout.is_initialised(&node.name));
    let ports = nodes.filter_map(|node| node.ports);
    let addresses = ports.map(|ports| std::net::SocketAddr::from((record.listen, ports.join)).to_string());
    addresses.collect::<Vec<_>>().join(",")
}

/// Creates a join token, and runs the member's `join` command with that token on its stdin.
async fn run_join_command(
    app: &App,
    layout: &Layout,
    mut command: Command,
    holder_kind: HolderKind,
    member: &Member,
    servers: &str,
) -> Result<()> {
    let spec =
        TokenSpec { holder_kind, roles: None, ttl: None, uses: None, labels: Vec::new(), request_id: None };
    let (token, _) = token::create_join_token(app, spec).await?;
    command.arg("--data-dir").arg(&member.data_dir).arg("--server").arg(servers).args(["--token-file", "-"]);
    // This names the operation in error messages.
    let operation = format!("join {} to the cluster", member.name);
    setup_commands::run(command, Some(&token.reveal()), &layout.log_file(&member.name), &operation).await?;
    view::print_message(&format!("{} has joined", member.name));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_addresses_include_only_nodes_that_have_joined() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::at(dir.path());
        let ports = |join| ports::Ports { grpc: 1, quic: 2, raft: 3, join, metrics: 5 };
        let record =
            LocalClusterRecord::new(&layout, [127, 0, 0, 1].into(), &[ports(4), ports(14), ports(24)], 1);
        // A node counts as joined once its data directory has a `node.json`.
        for name in ["node-1", "node-3"] {
            std::fs::create_dir(layout.data_dir(name)).unwrap();
            std::fs::write(layout.data_dir(name).join("node.json"), "{}").unwrap();
        }
        assert_eq!(join_addresses(&layout, &record), "127.0.0.1:4,127.0.0.1:24");
    }
}
