//! Joins members to the cluster that `stratavore up` starts on this machine. The members are the agents and every node but the first.
//! Each joins with its own token, exactly as a remote machine would. The supervisor, a background process of `up`, then starts it.

use tokio::process::Command;

use super::programs::Programs;
use super::record::{Member, Record};
use super::supervisor::wake_supervisor;
use super::{Layout, ports, tool};
use crate::app::App;
use crate::errors::Result;
use crate::token::{self, TokenRole, TokenSpec};
use crate::view;

/// Joins every member that has not joined yet, nodes first. They join one at a time, since each takes only a few milliseconds.
/// `record` lists the members, `layout` has the paths of their files, and `programs` has those of the executables.
///
/// # Errors
/// Returns the error of the `join` command that failed.
pub(crate) async fn join_members(
    app: &App,
    layout: &Layout,
    programs: &Programs,
    record: &Record,
) -> Result<()> {
    let servers = join_addresses(layout, record);
    for node in record.nodes.iter().filter(|node| !layout.is_initialised(&node.name)) {
        let mut command = Command::new(&programs.node);
        command.arg("join").arg("--advertise").arg(record.listen.to_string());
        command.args(node.ports.map(ports::Ports::flags).unwrap_or_default());
        join(app, layout, command, TokenRole::Node, node, &servers).await?;
        // Have the node started at once, because a node that has joined but is not running delays the joins of the others.
        wake_supervisor(layout)?;
    }
    for agent in record.agents.iter().filter(|agent| !layout.has_joined(&agent.name)) {
        let mut command = Command::new(&programs.agent);
        command.arg("join").arg("--name").arg(&agent.name);
        join(app, layout, command, TokenRole::Host, agent, &servers).await?;
        wake_supervisor(layout)?;
    }
    Ok(())
}

/// Returns the join addresses of the nodes that are already in the cluster, separated by commas.
fn join_addresses(layout: &Layout, record: &Record) -> String {
    let nodes = record.nodes.iter().filter(|node| layout.is_initialised(&node.name));
    let ports = nodes.filter_map(|node| node.ports);
    let addresses = ports.map(|ports| std::net::SocketAddr::from((record.listen, ports.join)).to_string());
    addresses.collect::<Vec<_>>().join(",")
}

/// Creates a join token, and runs the member's `join` command with that token on its stdin.
async fn join(
    app: &App,
    layout: &Layout,
    mut command: Command,
    role: TokenRole,
    member: &Member,
    servers: &str,
) -> Result<()> {
    let spec = TokenSpec { role, roles: None, ttl: None, labels: Vec::new(), request_id: None };
    let (token, _) = token::create(app, spec).await?;
    command.arg("--data-dir").arg(&member.data_dir).arg("--server").arg(servers).args(["--token-file", "-"]);
    let operation = format!("let {} join", member.name);
    tool::run(command, Some(&token.reveal()), &layout.log(&member.name), &operation).await?;
    view::print_message(&format!("{} has joined", member.name));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nodes_that_have_joined_are_asked_to_let_others_join() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::at(dir.path());
        let ports = |join| ports::Ports { grpc: 1, quic: 2, raft: 3, join, metrics: 5 };
        let record = Record::new(&layout, [127, 0, 0, 1].into(), &[ports(4), ports(14), ports(24)], 1);
        for name in ["node-1", "node-3"] {
            std::fs::create_dir(layout.data(name)).unwrap();
            std::fs::write(layout.data(name).join("node.json"), "{}").unwrap();
        }
        assert_eq!(join_addresses(&layout, &record), "127.0.0.1:4,127.0.0.1:24");
    }
}
