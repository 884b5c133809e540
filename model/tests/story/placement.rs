//! The part of the fixed history (see `mod.rs`) about placement: taints, countable resources and groups.

use std::sync::Arc;

use stratavore_model::command::{SetResources, TaintHost};
use stratavore_model::constraints::{Constraints, Group};
use stratavore_model::{Command, Epoch};

use super::Lab;
use super::ends::connect_seen;
use super::time::joined;

pub(super) fn placement(lab: &mut Lab) {
    let host = joined(lab, "tainted");
    let seen = Epoch { incarnation: lab.state.incarnation(), index: lab.index };
    connect_seen(lab, host, "boot-tainted", seen, vec![]);
    lab.create_project("placed", 9).unwrap();
    let taint = TaintHost { host: "tainted".into(), add: vec!["gpu".into()], remove: vec![] };
    lab.apply_as_admin(Command::TaintHost(taint)).unwrap();
    for (host, name, amount) in [("tainted", "gpu", 4), ("", "licence", 1)] {
        let set = SetResources { host: host.into(), amounts: [(name.into(), amount)].into() };
        lab.apply_as_admin(Command::SetResources(set)).unwrap();
    }
    let mut launch = lab.launch_command("placed", 2);
    launch.spec.constraints = Some(Arc::new(Constraints {
        group: Some(Group::named("shards".into())),
        resources: [("gpu".into(), 1), ("licence".into(), 1)].into(),
        tolerations: vec!["gpu".into()],
        forbid: vec!["group:other".parse().unwrap(), "program:claude<2".parse().unwrap()],
        ..Constraints::default()
    }));
    let runners = launch.ids.clone();
    lab.apply_as_admin(Command::Launch(launch)).unwrap();
    lab.assign(runners[0], host).unwrap();
    assert_eq!(lab.assign(runners[1], host).unwrap_err(), "a shared resource is used up");
}
