//! Tests which host the advice of `explain` is about.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "../../model/tests/lab/mod.rs"]
mod lab;

use lab::Lab;
use stratavore_model::Command;
use stratavore_model::command::DrainHost;
use stratavore_scheduler::{View, explain};

#[test]
fn a_healthy_cordoned_host_is_advised_before_a_dead_or_draining_one() {
    let mut lab = Lab::new();
    lab.create_project("web", 9).unwrap();
    let [dead, ..] = ["dead", "draining", "healthy"].map(|name| lab.add_connected_host(name, 4));
    lab.mark_unreachable(dead).unwrap();
    lab.apply_as_admin(Command::DrainHost(DrainHost { host: "draining".into(), accept_loss: false }))
        .unwrap();
    lab.cordon("healthy", true).unwrap();
    let runner = lab.launch("web", 1)[0];
    let advice = explain(&View::of(&lab.state), runner, lab.now).unwrap().advice;
    assert_eq!(advice, "for healthy: run `stratavore hosts uncordon healthy`");
}
