//! Decides in which order the host agent tries to connect to the nodes. A [`Gateway`] holds a node's id and address.

use crate::data_dir::membership::Gateway;

/// Returns `nodes` in the order in which to try them. The caller passes them in the order that the cluster assigned to this host.
/// That order is kept, except that the node with the id `try_last` moves to the end, so that a retry goes to another node first.
pub(super) fn connection_order(nodes: &[Gateway], try_last: Option<u64>) -> Vec<Gateway> {
    let mut ordered: Vec<Gateway> = nodes.to_vec();
    // The sort is stable, and `false` sorts first.
    ordered.sort_by_key(|node| try_last == Some(node.id));
    ordered
}

/// Returns `advertised`, followed by those of `others` that have another address.
pub(super) fn with_others(advertised: &[Gateway], others: &[Gateway]) -> Vec<Gateway> {
    let others = others.iter().filter(|other| advertised.iter().all(|node| node.quic != other.quic));
    advertised.iter().chain(others).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_nodes(count: u64) -> Vec<Gateway> {
        (1..=count).map(|id| Gateway { id, quic: format!("127.0.0.1:{id}") }).collect()
    }

    #[test]
    fn the_assigned_order_is_kept_but_the_node_that_failed_comes_last() {
        let ids = |nodes: Vec<Gateway>| nodes.iter().map(|node| node.id).collect::<Vec<_>>();
        let mut nodes = sample_nodes(3);
        nodes.reverse();
        assert_eq!(ids(connection_order(&nodes, None)), [3, 2, 1]);
        assert_eq!(ids(connection_order(&nodes, Some(3))), [2, 1, 3]);
        assert_eq!(ids(connection_order(&nodes[..1], Some(3))), [3]);
    }
}
