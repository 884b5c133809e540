//! Tests clusters that the previous release runs on recorded data without finalizing it. They keep writing in the record's format.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use stratavore_chaos::binaries::Binaries;
use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::{LocalFarm, text};
use stratavore_chaos::ran::run;
use stratavore_chaos::release::programs::{self, PREVIOUS_CLUSTER_VERSION};
use stratavore_chaos::release::stored::{Stored, needs_migration, recorded_export, version_of};
use stratavore_chaos::release::{self, life};

use super::{copy_of, version};
use crate::releases::migration::assert_opened;

const PROJECT: &str = "burst";
const WRITERS: usize = 4;
/// The number of runners that are acknowledged before the first node is killed, and again before the others are.
const RUNNERS_PER_STEP: usize = 30;

/// Starts the recorded nodes with the previous release's programs.
fn start(release: &Path) -> Stored {
    eprintln!("running {}", release.display());
    let mut stored = Stored::open(release, &programs::previous());
    stored.start_nodes("");
    assert_eq!(version(&stored.farm), version_of(&recorded_export(release)));
    stored
}

/// Launches runners from several threads. Meanwhile it kills node `first`, and soon afterwards everything else. Returns the ids of the
/// acknowledged runners.
fn kill_during_writes(farm: &mut LocalFarm, first: usize) -> BTreeSet<String> {
    let line = format!("--timeout 5s launch {PROJECT} --count 3 --detach -o json -- true");
    let launch = farm.cli_command(&Vec::from_iter(line.split(' ')));
    let (acknowledged, is_over) = (Mutex::new(BTreeSet::new()), AtomicBool::new(false));
    let write = |launch: &Command| {
        while !is_over.load(Ordering::Acquire) {
            let ran = run(&mut copy_of(launch));
            if ran.code == Some(0) {
                acknowledged.lock().extend(ran.items("RunnerList").iter().map(|runner| text(runner, "id")));
            } else {
                std::thread::sleep(Duration::from_millis(50));
            }
        }
    };
    let await_more = || {
        let wanted = acknowledged.lock().len() + RUNNERS_PER_STEP;
        eventually_true("more acknowledged launches", SOON, || acknowledged.lock().len() >= wanted);
    };
    std::thread::scope(|scope| {
        for _ in 0..WRITERS {
            scope.spawn(|| write(&launch));
        }
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            await_more();
            farm.kill_node_at(first);
            await_more();
            farm.cut_power();
        }));
        is_over.store(true, Ordering::Release);
        outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
    acknowledged.into_inner()
}

/// The node that `choose` names is killed first. The upgrade begins with it and one other node, so only one of them has the last writes.
fn assert_no_write_is_lost(choose: fn(&LocalFarm) -> usize) {
    for release in release::all() {
        let mut stored = start(&release);
        let farm = &mut stored.farm;
        farm.cli_until_ok(&["new", PROJECT, "--path", "/tmp"]);
        // A host adds reports of starts and exits to the log.
        let data = farm.path("busy");
        farm.join_agent("busy", &data);
        farm.start_agent(1);
        let first = choose(farm);
        let acknowledged = kill_during_writes(farm, first);

        farm.use_programs(&Binaries::locate());
        let [second, third] = [1, 2].map(|step| (first + step) % 3);
        stored.start_only(&[first, second]);
        assert_all_listed(&stored.farm, first, &acknowledged);
        stored.start_only(&[third]);
        stored.farm.await_voters(3);
        assert_all_listed(&stored.farm, third, &acknowledged);
        assert_opened(&stored.farm, &release);
    }
}

#[track_caller]
fn assert_all_listed(farm: &LocalFarm, through: usize, acknowledged: &BTreeSet<String>) {
    let listed = eventually("the list of runners", SOON, || {
        let ran = farm.cli_through(through, &["runners", "--all", "-o", "json"]);
        if ran.code == Some(0) { Ok(ran.items("RunnerList")) } else { Err(ran.to_string()) }
    });
    let listed = BTreeSet::from_iter(listed.iter().map(|runner| text(runner, "id")));
    let lost = Vec::from_iter(acknowledged.difference(&listed));
    assert!(lost.is_empty(), "of {} acknowledged runners, these are lost: {lost:?}", acknowledged.len());
}

#[test]
fn every_format_keeps_its_acknowledged_writes_if_the_leader_was_killed_first() {
    assert_no_write_is_lost(LocalFarm::leader);
}

#[test]
fn every_format_keeps_its_acknowledged_writes_if_a_follower_was_killed_first() {
    assert_no_write_is_lost(LocalFarm::follower);
}

#[test]
fn a_new_node_exits_beside_old_ones_that_are_not_finalized_and_leaves_its_directory_usable() {
    for release in release::all().into_iter().filter(|release| needs_migration(release)) {
        let mut stored = start(&release);
        let recorded = version(&stored.farm);
        stored.farm.stop_node_at(2);
        stored.farm.use_programs(&Binaries::locate());
        stored.spawn_node(2);
        let node = stored.farm.nodes[2].process.as_mut().unwrap();
        let (status, log) = (node.wait(), node.log());
        assert!(status.code().is_some_and(|code| code != 0), "{status}:\n{log}");
        assert!(log.contains("stop all nodes") && log.contains("cluster finalize"), "{log}");

        stored.farm.use_programs(&programs::previous());
        stored.start_only(&[2]);
        let farm = &stored.farm;
        farm.await_voters(3);
        farm.project("later");
        farm.await_equal_states(&[0, 1, 2]);
        assert_eq!(version(farm), recorded);
    }
}

#[test]
fn the_cli_launches_nothing_until_it_has_finalized_the_cluster_which_then_upgrades_by_rolling() {
    let release = release::all().into_iter().rfind(|release| needs_migration(release)).unwrap();
    let mut stored = start(&release);
    let farm = &mut stored.farm;
    let runners = farm.runners().len();
    let launch = ["launch", life::LIKE_COMMANDS[0], "--detach", "--", "true"];
    farm.use_programs(&Binaries::locate());
    farm.cli(&launch).refused(5, &["was not finalized", "cluster finalize"]);

    // Retried, because a node may not have reported its supported version yet.
    farm.cli_until_ok(&["cluster", "finalize"]);
    assert_eq!(version(farm), PREVIOUS_CLUSTER_VERSION);
    assert_eq!(farm.runners().len(), runners);
    farm.cli(&launch).ok();
    // These nodes would gladly confirm their own version.
    farm.cli(&["cluster", "finalize"]).refused(5, &["too new for these nodes"]);

    farm.await_equal_states(&[0, 1, 2]);
    for at in 0..3 {
        stored.farm.stop_node_at(at);
        stored.start_only(&[at]);
        stored.farm.await_voters(3);
        stored.farm.await_equal_states(&[0, 1, 2]);
    }
    assert_eq!(version(&stored.farm), PREVIOUS_CLUSTER_VERSION);
}
