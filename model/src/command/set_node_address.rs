//! The replicated command `SetNodeAddress` records where a node listens (`stratavored run --advertise`) and which version it
//! runs.

use std::net::IpAddr;

use super::finalize::check_supports_cluster_version;
use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::cluster::{NodeAddresses, NodeRecord};
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::id::NodeId;
use crate::identity::Actor;
use crate::limits::truncate_text;
use crate::state::row::Row;

/// Records a node's addresses and version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetNodeAddress {
    pub node: NodeId,
    pub addresses: NodeAddresses,
    /// The release of the node's program.
    pub version: String,
    /// The newest cluster version that the node's program supports (rule P22 in docs/internals/protocol.md).
    pub max_version: u32,
}

impl CommandHandler for SetNodeAddress {
    const NAME: &'static str = "set_node_address";
    const ALLOWED_SENDERS: Senders = Senders::Custom; // `is_allowed_for` decides.

    fn is_allowed_for(&self, actor: &Actor) -> bool {
        *actor == Actor::Node(self.node) || Senders::Users.includes(actor)
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let node = tx.state().node(self.node).filter(|node| !node.removed);
        let Some(node) = node.cloned() else {
            let message = format!("there is no node {}", self.node);
            return Err(Rejected::new(Code::NodeNotFound, message, "see `stratavore cluster status`"));
        };
        check_addresses(&self.addresses)?;
        check_supports_cluster_version(
            tx.state().cluster().map_or(1, |cluster| cluster.version),
            self.max_version,
        )?;
        self.check_reachable_by_peers(tx)?;
        let max_version = self.max_version;
        let (addresses, version) = (self.addresses.clone(), truncate_text(&self.version));
        tx.put(Row::from(NodeRecord { addresses, version, max_version, ..node }));
        Ok(Success::done(Reply::Node(self.node)))
    }
}

impl SetNodeAddress {
    /// Refuses a loopback address if another node has a remote address, because that node could not connect to this one. A
    /// remote address is always accepted. Nodes can therefore switch from loopback to remote addresses one at a time, but cannot
    /// switch back (rule P21).
    fn check_reachable_by_peers(&self, tx: &Tx<'_>) -> Result<(), Rejected> {
        let remote_node = find_node_with_other_reach(tx, Reach::Loopback, Some(self.node));
        let Some(other) = remote_node.filter(|_| Reach::of(&self.addresses) == Reach::Loopback) else {
            return Ok(());
        };
        let (address, other_address) = (&self.addresses.raft, &other.addresses.raft);
        let message =
            format!("{address} is loopback, and node {} at {other_address} could not dial it", other.id);
        let next_step = "start the node with `--advertise HOST`, a name or address that the others reach";
        Err(Rejected::new(Code::LoopbackAddress, message, next_step).with_field("addresses"))
    }
}

/// From where a node's address can be reached (rule P21).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    /// From this machine only.
    Loopback,
    /// From other machines too.
    Remote,
}

impl Reach {
    /// Classifies the node's Raft address, which its peers connect to. Any name but `localhost` counts as remote.
    pub(super) fn of(addresses: &NodeAddresses) -> Self {
        let host = addresses.raft.rsplit_once(':').map_or(addresses.raft.as_str(), |(host, _)| host);
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let is_local = match host.parse::<IpAddr>() {
            // Connecting to an unspecified address, such as 0.0.0.0, reaches the caller's own machine.
            Ok(ip) => ip.is_loopback() || ip.is_unspecified(),
            Err(_) => host.is_empty() || host.eq_ignore_ascii_case("localhost"),
        };
        if is_local { Self::Loopback } else { Self::Remote }
    }
}

/// Finds a node whose reach differs from `reach`. Ignores removed nodes and the node `except`.
pub(super) fn find_node_with_other_reach(
    tx: &Tx<'_>,
    reach: Reach,
    except: Option<NodeId>,
) -> Option<NodeRecord> {
    let differs =
        |node: &&NodeRecord| !node.removed && Some(node.id) != except && Reach::of(&node.addresses) != reach;
    tx.state().nodes().find(differs).cloned()
}

/// Longest HOST:PORT: a DNS name of 253 bytes, a colon and a port.
const ADDRESS_BYTES_MAX: usize = 260;

pub(super) fn check_addresses(addresses: &NodeAddresses) -> Result<(), Rejected> {
    let all = [&addresses.grpc, &addresses.quic, &addresses.raft, &addresses.join];
    match all.into_iter().find(|address| address.len() > ADDRESS_BYTES_MAX) {
        None => Ok(()),
        Some(_) => {
            let message = format!("an address is longer than {ADDRESS_BYTES_MAX} bytes");
            Err(Rejected::bad_argument("addresses", message, "give HOST:PORT"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::lab::Lab;

    #[test]
    fn a_node_is_allowed_to_change_only_its_own_address() {
        // `Lab` applies commands to a test state. Its `as_node` sends a command as node 1.
        let mut lab = Lab::new();
        let addresses = NodeAddresses { grpc: "10.0.0.1:50051".into(), ..NodeAddresses::default() };
        let set_address = |node| {
            let addresses = addresses.clone();
            Command::SetNodeAddress(SetNodeAddress {
                node: NodeId(node),
                addresses,
                version: "2".into(),
                max_version: crate::NEWEST_CLUSTER_VERSION,
            })
        };
        lab.as_node(set_address(1)).unwrap();
        assert_eq!(lab.state.node(NodeId(1)).unwrap().addresses.grpc, "10.0.0.1:50051");
        assert_eq!(lab.as_node(set_address(2)).unwrap_err().code, Code::NotAllowed);
        assert_eq!(lab.apply_as_admin(set_address(2)).unwrap_err().code, Code::NodeNotFound);
    }
}
