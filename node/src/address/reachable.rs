//! Guards against loopback addresses in a cluster of several machines. A node *advertises* the address at which other nodes
//! should connect to it. Other machines cannot reach a loopback address, so either all nodes of a cluster advertise loopback
//! addresses or none does (rule P21 in docs/internals/protocol.md).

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

/// Checks that a joining node and the existing nodes can reach each other's addresses. `source_ip` is the address from which the
/// join request came.
///
/// # Errors
/// `bad_argument`, with a message that says which node has to advertise another address.
pub(crate) fn check_joining_node(
    state: &State,
    joiner: &NodeAddresses,
    source_ip: Option<IpAddr>,
) -> Result<(), Rejected> {
    let joiner_is_loopback = is_loopback(&joiner.raft);
    let reject = |message: String, advice: &str| Rejected::bad_argument("advertise", message, advice);
    // A node that listens on `::` sees IPv4 peers at mapped addresses, such as `::ffff:127.0.0.1`.
    if joiner_is_loopback && source_ip.is_some_and(|source_ip| !source_ip.to_canonical().is_loopback()) {
        let message =
            format!("the joining node advertises {}, which only its own machine reaches", joiner.raft);
        return Err(reject(
            message,
            "join again, and give --advertise an address that the other nodes can reach",
        ));
    }
    let mut members = state.nodes().filter(|node| !node.removed);
    let Some(mismatched_node) = members.find(|node| is_loopback(&node.addresses.raft) != joiner_is_loopback)
    else {
        return Ok(());
    };
    let (id, address) = (mismatched_node.id, &mismatched_node.addresses.raft);
    Err(if joiner_is_loopback {
        reject(
            format!("the joining node advertises {}, which node {id} at {address} cannot reach", joiner.raft),
            "join again, and give --advertise an address that the other nodes can reach",
        )
    } else {
        reject(
            format!("node {id} advertises {address}, which the joining node cannot reach"),
            "restart that node with `stratavored run --advertise HOST` first, then join again",
        )
    })
}

/// Warns if the advertised name `host` resolves only to loopback, as a machine's own name does on Debian and Ubuntu (127.0.1.1).
/// Unless `daemon.listen` is set, the node then listens only on loopback. This is not an error, because loopback is enough for a
/// cluster on a single machine.
pub(crate) fn warn_if_loopback(config: &Config, host: &str) {
    if config.daemon.listen.is_some() || is_loopback(&format!("{host}:0")) {
        return;
    }
    let ips: Vec<_> = (host, 0).to_socket_addrs().into_iter().flatten().map(|socket| socket.ip()).collect();
    if let Some(address) = ips.first().filter(|_| ips.iter().all(IpAddr::is_loopback)) {
        tracing::warn!(
            "{host} is {address} on this machine, so no other machine will reach this node; start the node with \
             --listen 0.0.0.0 (daemon.listen; :: for IPv6), or advertise the machine's network address"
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
