//! Sample placement constraints for the round-trip tests, and a test of the commands that set a host's taints and resources.

use std::sync::Arc;

use stratavore_model::Command;
use stratavore_model::command::{SetResources, TaintHost};
use stratavore_model::constraints::{Constraints, Group};

use super::{decode_entry, encode_entry, entry};

pub(super) fn constraints() -> Arc<Constraints> {
    let conditions = |texts: &str| texts.split(' ').map(|text| text.parse().unwrap()).collect();
    Arc::new(Constraints {
        group: Some(Group::named("p/shards".into())),
        spread: "zone".into(),
        resources: [("gpu".into(), 2)].into(),
        shared: [("licence".into(), 1)].into(),
        tolerations: vec!["gpu".into()],
        require: conditions("ssd program:claude>=2.1"),
        forbid: conditions("group:p/shards zone="),
        prefer: conditions("host:a program:git"),
        avoid: conditions("feature:isolation:user"),
    })
}

#[test]
fn taint_and_resource_commands_round_trip() {
    let taint = TaintHost { host: "h".into(), add: vec!["a".into()], remove: vec!["b".into()] };
    let set = SetResources { host: "h".into(), amounts: [("gpu".into(), 0), ("tpu".into(), 9)].into() };
    for entry in [Command::TaintHost(taint), Command::SetResources(set)].map(entry) {
        assert_eq!(decode_entry(encode_entry(&entry)).unwrap(), entry);
    }
}
