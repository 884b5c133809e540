//! Tests what an operator sees and can do when the nodes' session stores are in trouble.

use std::fs;

use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::Plan;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_chaos::tmpfs::Tmpfs;

const IDLE: [&str; 2] = ["sleep", "100000"];

fn status(farm: &SessionFarm) -> String {
    farm.cli(&["cluster", "status"]).stdout
}

#[track_caller]
fn prints(farm: &SessionFarm, command: &str, words: &[&str]) {
    let ran = farm.cli(&[command]);
    let text = ran.stdout.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(words.iter().all(|word| text.contains(word)), "not all of {words:?}: {ran}");
}

#[test]
fn s4_a_node_that_dies_while_another_store_catches_up_is_removed_once_the_loss_is_accepted() {
    let mut farm = SessionFarm::start(Plan::default().nodes(3), 1);
    farm.repository();
    farm.running("web", &["--from", "."], &IDLE);
    farm.await_session("web-1", "running", |session| session["state"] == "running");
    farm.beside("web-1", "echo kept >work");
    farm.rest("web-1");
    farm.destroy(0);
    let stored = |at| farm.metric(at, "stratavore_store_bytes");
    eventually_true("three copies", SOON, || stored(0) == stored(1) && stored(0) == stored(2));
    let dead = farm.node_id(1);
    farm.kill_node_at(2);
    fs::remove_dir_all(farm.nodes[2].data.join("store")).unwrap();
    farm.kill_node_at(1);
    farm.start_node_at(2);
    let new = farm.add_node();
    farm.await_equal_states(&[0, 2, new]);

    let advice = format!("cluster remove {dead} --accept-loss");
    eventually_true("the status to name the way out", SOON, || status(&farm).contains(&advice));
    prints(&farm, "doctor", &["the session store has no majority", &advice]);
    farm.cli(&["cluster", "remove", &dead]).refused(5, &[&format!("only on node {dead}"), "--accept-loss"]);
    farm.cli_until_ok(&["cluster", "remove", &dead, "--accept-loss"]).says(&["are given up"]);

    eventually_true("three stores that count", TIMEOUT, || status(&farm).contains("can tolerate"));
    farm.kill_node_at(0);
    farm.cli_until_ok(&["sessions", "export", "web-1", "../exported"]);
    assert_eq!(farm.laptop("cat ../exported/tree/work"), "kept\n");
}

#[test]
fn a_nearly_full_disk_raises_an_alarm_and_a_pack_that_cannot_fit_leaves_nothing() {
    let place = tempfile::tempdir().unwrap();
    let disk = Tmpfs::mount(place.path(), 64).unwrap();
    let farm = SessionFarm::start(Plan::default(), 1);
    std::os::unix::fs::symlink(place.path(), farm.node_data().join("store")).unwrap();
    farm.repository();
    farm.running("web", &["--from", "."], &IDLE);
    farm.await_session("web-1", "running", |session| session["state"] == "running");
    farm.rest("web-1");
    assert!(status(&farm).contains("healthy"), "{}", status(&farm));

    // The node keeps 4.8 MiB of these 64 free, so 2 MiB fit.
    fs::write(place.path().join("other"), vec![0; 57 << 20]).unwrap();
    farm.laptop("head -c 4000000 /dev/urandom >large; git add large; git commit -qm large");
    let before = farm.metric(0, "stratavore_store_bytes").unwrap();
    farm.cli(&["launch", "web", "--from", ".", "--", "true"])
        .refused(6, &["make room there", "cluster prune"]);
    assert!(farm.metric(0, "stratavore_store_bytes").unwrap() < before + 10_000.0);

    disk.fill();
    prints(&farm, "status", &["alarms", "the disk of its session store has", "so it refuses checkpoints"]);
    prints(&farm, "doctor", &["is short of room for checkpoints"]);
    disk.free();
    assert!(status(&farm).contains("healthy"), "{}", status(&farm));
}
