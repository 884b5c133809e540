//! What the command line says about the session store: whether it has a majority, and what `cluster prune` has freed.

use serde::Serialize;
use stratavore_journal::progress::format_size;
use stratavore_proto::v1::{Node, Pruned};

use super::json;
use super::style::{BAD, CAUTION, paint};
use super::table::Table;
use crate::args::Output;
use crate::errors::Result;
use crate::remedy::{Advice, Remedy};

pub(crate) const NO_MAJORITY: &str =
    "the session store has no majority, so sessions cannot be stored or started";

/// How many more nodes the store can lose, or `None` if it has no majority. A store that is catching up does not count.
pub(crate) fn spare_nodes(nodes: &[Node]) -> Option<usize> {
    let voters = || nodes.iter().filter(|node| node.voter);
    voters()
        .filter(|node| node.reachable && !node.store_catching_up)
        .count()
        .checked_sub(voters().count() / 2 + 1)
}

pub(crate) fn no_majority_advice(nodes: &[Node]) -> Advice {
    match nodes.iter().find(|node| node.voter && !node.reachable) {
        Some(node) => Remedy::ReplaceNode.with("ID", node.id),
        None => Remedy::AwaitNodes.into(),
    }
}

/// What to say in place of Raft's tolerance of `spare_voters` failures, if the store tolerates fewer.
pub(super) fn warning(nodes: &[Node], spare_voters: usize) -> Option<String> {
    let effect = match spare_nodes(nodes) {
        None => return Some(paint(BAD, &format!("{NO_MAJORITY}; next: {}", no_majority_advice(nodes)))),
        Some(spare) if spare == spare_voters => return None,
        Some(0) => "one more node".to_owned(),
        Some(spare) => format!("{} more nodes", spare + 1),
    };
    Some(paint(
        CAUTION,
        &format!("until the session stores have caught up, the loss of {effect} stops all sessions"),
    ))
}

#[derive(Debug, Serialize)]
struct PrunedJson<'a> {
    owner: &'a str,
    kind: &'a str,
    bytes: u64,
    freed: bool,
    kept_because: Option<String>,
}

pub(crate) fn print_pruned(output: Output, items: &[Pruned], dry_run: bool) -> Result<()> {
    if items.is_empty() && output == Output::Table {
        super::print_message("the store has nothing that no session needs");
        return Ok(());
    }
    let rows = items.iter().map(|item| PrunedJson {
        owner: &item.owner,
        kind: &item.kind,
        bytes: item.bytes,
        freed: !dry_run && item.kept_because.is_empty(),
        kept_because: json::non_empty(&item.kept_because),
    });
    super::print_list(output, "PrunedList", rows.collect(), || {
        let mut table = Table::new(&["OWNER", "KIND", "SIZE", "RESULT"]);
        for item in items {
            let result = match item.kept_because.as_str() {
                "" if dry_run => "would be freed".to_owned(),
                "" => "freed".to_owned(),
                reason => format!("kept: {reason}"),
            };
            table.add_row(vec![
                item.owner.as_str().into(),
                item.kind.as_str().into(),
                format_size(item.bytes).into(),
                result.into(),
            ]);
        }
        table
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn s4_only_stores_that_have_caught_up_count_for_the_tolerance() {
        let node = |id, reachable, store_catching_up| Node {
            id,
            voter: true,
            reachable,
            store_catching_up,
            ..Node::default()
        };
        let three =
            |is_behind, is_up| [node(1, true, false), node(2, true, is_behind), node(3, is_up, false)];
        assert_eq!(warning(&three(false, true), 1), None);
        assert_eq!(warning(&three(false, false), 0), None);
        let warnings = [warning(&three(true, true), 1).unwrap(), warning(&three(true, false), 0).unwrap()];
        insta::assert_snapshot!(
            "store_catching_up",
            anstream::adapter::strip_str(&warnings.join("\n")).to_string()
        );
    }
}
