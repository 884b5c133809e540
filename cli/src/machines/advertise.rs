//! Tries a machine's addresses before it becomes a node, since its address is hard to change afterwards.

use std::io::ErrorKind;
use std::time::Duration;

use futures::future::{join_all, select_ok};
use stratavore_cli::destination::{Destination, without_port};
use stratavore_join::with_default_port;
use tokio::net::TcpStream;

use super::machine::Machine;
use super::{Role, report, ssh};
use crate::errors::{Exit, Failure, Result};

const REACH: &str = include_str!("scripts/reach.sh");
const API_PORT: u16 = 50051;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The address that the person has `given`, or else the machine's own, unless one of `nodes` reaches only its public one.
pub(super) async fn choose(machine: &Machine, given: Option<&str>, nodes: &[Destination]) -> Result<String> {
    let address = match given {
        Some(address) => address.to_owned(),
        None => {
            let own = machine.own_address().await?;
            match machine.public_address().await {
                Some(public) if is_public_needed(machine, &own, public, nodes).await => public.to_owned(),
                _ => own,
            }
        }
    };
    report::progress(machine.name(), &format!("other nodes will reach it at {address}"));
    Ok(address)
}

async fn is_public_needed(machine: &Machine, own: &str, public: &str, nodes: &[Destination]) -> bool {
    let script =
        ssh::assignments(&[("own", own), ("public", public), ("port", &API_PORT.to_string())]) + REACH;
    let with_sudo = false;
    let others = nodes.iter().filter(|node| **node != machine.destination);
    let replies = join_all(others.map(|node| ssh::ask(node, with_sudo, &script))).await;
    replies.into_iter().flatten().any(|reply| reply.has("only_public"))
}

/// Refuses a first node that the person could not reach.
pub(super) async fn check_reachable(machine: &Machine, address: &str) -> Result<()> {
    if machine.facts.sets_port {
        return Ok(());
    }
    let endpoints = machine.endpoints(&with_default_port(address, API_PORT)).await;
    if select_ok(endpoints.iter().map(|endpoint| Box::pin(connect(endpoint)))).await.is_ok() {
        return Ok(());
    }
    Err(Failure::new(Exit::Timeout, "this machine cannot reach the node's port")
        .cause(format!("nothing answers at {}; nothing was installed", endpoints.join(" or ")))
        .advise("open TCP ports 50051 to 50054 and UDP port 50052 in its firewall and the cloud's, or give --advertise"))
}

/// No node listens yet, so a refusal shows that the port is reached.
async fn connect(endpoint: &str) -> std::io::Result<()> {
    match tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(endpoint)).await? {
        Err(error) if error.kind() != ErrorKind::ConnectionRefused => Err(error),
        _ => Ok(()),
    }
}

/// Refuses an `--advertise` for a machine that is a node at another address already.
pub(super) fn check_unchanged(machine: &Machine, given: &str) -> Result<()> {
    let facts = &machine.facts;
    let Some(current) = &facts.installation(facts.scope(Role::Node)).node.endpoint else { return Ok(()) };
    if [current.as_str(), without_port(current)]
        .iter()
        .any(|same| same.trim_matches(['[', ']']).eq_ignore_ascii_case(given.trim_matches(['[', ']'])))
    {
        return Ok(());
    }
    Err(Failure::new(Exit::Conflict, format!("{} cannot advertise {given}", machine.name()))
        .cause(format!("it is a node at {current} already; nothing was changed"))
        .advise("leave out --advertise, which people and hosts do not need behind address translation; or move the node as docs/guides/moved-nodes.md says"))
}
