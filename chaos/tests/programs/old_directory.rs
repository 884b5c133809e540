//! Tests a node whose data directory was rolled back by several launches. Its hosts have seen newer state, so the node
//! must report the problem and the fix.

use std::process::Command;

use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::Plan;
use stratavore_chaos::ran::run;

#[test]
fn a_node_with_an_outdated_data_directory_raises_an_alarm_that_names_the_fix() {
    let mut farm = Plan::default().start();
    farm.project("demo");
    farm.running("demo", &[], &["sleep", "1000000"]);
    farm.kill_node();
    let old = farm.path("old");
    run(Command::new("cp").arg("-a").arg(farm.node_data()).arg(&old)).ok();
    farm.start_node();
    farm.await_host("host-0", "ready");
    for _ in 0..3 {
        farm.running("demo", &[], &["sleep", "1000000"]);
    }
    farm.kill_node();
    std::fs::remove_dir_all(farm.node_data()).expect("remove the newer directory");
    run(Command::new("cp").arg("-a").arg(&old).arg(farm.node_data())).ok();
    farm.start_node();
    eventually("an alarm that names the recovery", SOON, || {
        let status = farm.cli(&["cluster", "status"]);
        let named =
            status.stdout.contains("an older copy") && status.stdout.contains("recover --accept-loss");
        if named { Ok(()) } else { Err(status.to_string()) }
    });
    farm.kill_node();
    run(farm.node_command(0, "recover").arg("--accept-loss")).ok();
    farm.start_node();
    farm.await_host("host-0", "ready");
    let after = farm.cli(&["cluster", "status"]).ok();
    assert!(!after.stdout.contains("an older copy"), "{after}");
    farm.running("demo", &[], &["sleep", "1000000"]);
}
