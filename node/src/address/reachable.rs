//! Guards against loopback addresses in a cluster of several machines. No other machine can reach a node that
//! advertises loopback, so either all nodes of a cluster do so or none does (rule P21 in docs/protocol.md).

use std::net::{IpAddr, ToSocketAddrs};

use stratavore_model::{NodeAddresses, Rejected, State};

use crate::config::Config;

/// Whether `address` (`HOST:PORT`) leads back to the machine that dials it.
fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let is_localhost = host == "localhost" || host.ends_with(".localhost");
    is_localhost || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Checks that a joining node and the existing nodes can reach each other's addresses. `from` is the source
/// address of the join request.
///
/// # Errors
/// `bad_argument`, with a message that says which node has to advertise another address.
pub(crate) fn check(state: &State, joiner: &NodeAddresses, from: Option<IpAddr>) -> Result<(), Rejected> {
    let joiner_is_loopback = is_loopback(&joiner.raft);
    let reject = |message: String, advice: &str| Rejected::bad_argument("advertise", message, advice);
    if joiner_is_loopback && from.is_some_and(|from| !from.is_loopback()) {
        let message =
            format!("the joining node advertises {}, which only its own machine reaches", joiner.raft);
        return Err(reject(message, "join with --advertise and an address that the other nodes reach"));
    }
    let mut members = state.nodes().filter(|node| !node.removed);
    let Some(other) = members.find(|node| is_loopback(&node.addresses.raft) != joiner_is_loopback) else {
        return Ok(());
    };
    let (id, at) = (other.id, &other.addresses.raft);
    Err(if joiner_is_loopback {
        reject(
            format!("the joining node advertises {}, which node {id} at {at} cannot reach", joiner.raft),
            "join with --advertise and an address that the other nodes reach",
        )
    } else {
        reject(
            format!("node {id} advertises {at}, which the joining node cannot reach"),
            "restart that node with `stratavored run --advertise HOST` first, then join again",
        )
    })
}

/// Warns if the name `host` resolves only to loopback, as a machine's own name does on Debian and Ubuntu
/// (127.0.1.1). It is no error, because a cluster on one machine works that way.
pub(crate) fn warn_of_loopback(config: &Config, host: &str) {
    if config.daemon.listen.is_some() || is_loopback(&format!("{host}:0")) {
        return;
    }
    let ips: Vec<_> = (host, 0).to_socket_addrs().into_iter().flatten().map(|at| at.ip()).collect();
    if let Some(address) = ips.first().filter(|_| ips.iter().all(IpAddr::is_loopback)) {
        tracing::warn!(
            "{host} is {address} on this machine, so no other machine will reach this node; run it with \
             --listen 0.0.0.0 (daemon.listen), or advertise its network address"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p21_loopback_is_recognised_in_every_spelling() {
        for address in ["127.0.0.1:1", "127.9.9.9:1", "[::1]:50053", "localhost:7", "a.localhost:7"] {
            assert!(is_loopback(address), "{address}");
        }
        for address in ["10.0.0.1:1", "[fe80::1]:1", "node-1.example:1", "localhost.example:1"] {
            assert!(!is_loopback(address), "{address}");
        }
    }
}
