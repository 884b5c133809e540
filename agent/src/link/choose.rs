//! Decides in which order the agent dials the nodes. A [`Gateway`] is a node's id and address.

use crate::membership::Gateway;

/// Keeps the order that the cluster assigned to this host, but puts the node with the id `avoid` last, so that a retry goes to
/// another node first.
pub(super) fn order(nodes: &[Gateway], avoid: Option<u64>) -> Vec<Gateway> {
    let mut order: Vec<Gateway> = nodes.to_vec();
    // The sort is stable, and `false` sorts first.
    order.sort_by_key(|node| avoid == Some(node.id));
    order
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(n: u64) -> Vec<Gateway> {
        (1..=n).map(|id| Gateway { id, quic: format!("127.0.0.1:{id}") }).collect()
    }

    #[test]
    fn the_assigned_order_is_kept_but_the_node_that_failed_comes_last() {
        let ids = |order: Vec<Gateway>| order.iter().map(|node| node.id).collect::<Vec<_>>();
        let mut nodes = nodes(3);
        nodes.reverse();
        assert_eq!(ids(order(&nodes, None)), [3, 2, 1]);
        assert_eq!(ids(order(&nodes, Some(3))), [2, 1, 3]);
        assert_eq!(ids(order(&nodes[..1], Some(3))), [3]);
    }
}
