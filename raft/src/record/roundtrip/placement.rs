//! Round-trip tests check that a Raft log entry is unchanged after it is encoded and decoded. This file covers placement. It
//! has sample constraints, and a test of the commands that set a host's taints and resources.

use std::sync::Arc;

use stratavore_model::Command;
use stratavore_model::command::{SetResources, TaintHost};
use stratavore_model::constraints::{Constraints, Group};

use super::{decode_entry, encode_entry, entry_for_command};

/// Returns sample constraints for the round-trip tests in other files. Every field is set, so those tests fail if the encoding
/// drops a field. The values are arbitrary.
pub(super) fn sample_constraints() -> Arc<Constraints> {
    let parse_conditions = |list: &str| list.split(' ').map(|text| text.parse().unwrap()).collect();
    Arc::new(Constraints {
        group: Some(Group::named("p/shards".into())),
        spread: "zone".into(),
        resources: [("gpu".into(), 2)].into(),
        shared: [("licence".into(), 1)].into(),
        tolerations: vec!["gpu".into()],
        require: parse_conditions("ssd program:claude>=2.1"),
        forbid: parse_conditions("group:p/shards zone="),
        prefer: parse_conditions("host:a program:git"),
        avoid: parse_conditions("feature:isolation:user"),
    })
}

#[test]
fn taint_and_resource_commands_round_trip() {
    let taint = TaintHost { host: "h".into(), add: vec!["a".into()], remove: vec!["b".into()] };
    let set_resources =
        SetResources { host: "h".into(), amounts: [("gpu".into(), 0), ("tpu".into(), 9)].into() };
    for entry in [Command::TaintHost(taint), Command::SetResources(set_resources)].map(entry_for_command) {
        assert_eq!(decode_entry(encode_entry(&entry)).unwrap(), entry);
    }
}
