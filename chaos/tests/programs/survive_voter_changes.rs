//! Tests membership changes during continuous launches: voters are added, removed and replaced by one with an empty
//! disk, and one is down for longer than the log is kept. No acknowledged change is lost, and every launch runs once.

use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::survival;

fn remove(farm: &LocalFarm, id: &str, flags: &[&str]) {
    let mut arguments = vec!["cluster", "remove", id];
    arguments.extend_from_slice(flags);
    farm.cli(&arguments).ok();
}

#[test]
fn p21_voters_come_go_and_are_replaced_under_launches() {
    survival::each_round(voters_change);
}

fn voters_change() {
    let mut farm = Plan::default().nodes(1).agents(1).start();
    farm.cli(&["new", "demo", "--path", "/tmp", "--max-runners", "10000"]).ok();
    let mut acknowledged = farm.under_launches(|farm| {
        let second = farm.add_node();
        let shown = farm.cli(&["cluster", "status"]).ok();
        assert!(shown.stdout.contains("adds no availability"), "{shown}");
        farm.await_voters(1);
        farm.add_node();
        farm.await_voters(3);
        assert_eq!(second, 1);
    });

    // One voter loses its disk, and a new node with an empty disk replaces it in one step.
    let lost = farm.follower();
    let lost_id = farm.node_id(lost);
    acknowledged.extend(farm.under_launches(|farm| {
        farm.kill_node_at(lost);
        std::fs::remove_dir_all(&farm.nodes[lost].data).expect("lose a disk");
        farm.cli(&["cluster", "remove", &lost_id]).refused(2, &["--allow-even", "join"]);
        farm.add_node();
        remove(farm, &lost_id, &[]);
        farm.await_voters(3);
    }));

    // The leader itself is removed, and exits with an error.
    let leader = farm.leader();
    let leader_id = farm.node_id(leader);
    acknowledged.extend(farm.under_launches(|farm| {
        farm.add_node();
        remove(farm, &leader_id, &[]);
        farm.await_voters(3);
        let status = farm.nodes[leader].process.as_mut().expect("a started node").wait();
        assert!(!status.success(), "a removed node must say so: {status}");
        farm.run_node_at_to_end(leader).says(&["removed"]);
    }));

    farm.all_ran(&acknowledged);
}

/// The fewest entries that a log may keep.
const KEPT: u64 = 1_000;

#[test]
fn p19_p20_a_follower_that_was_away_for_longer_than_the_log_is_kept_gets_a_snapshot_under_launches() {
    survival::each_round(a_follower_is_away);
}

fn a_follower_is_away() {
    let mut farm = Plan::default().nodes(3).agents(1).kept_log_entries(KEPT).start();
    farm.cli(&["new", "demo", "--path", "/tmp", "--max-runners", "10000"]).ok();
    let leader = farm.leader();
    // Not node 0, because `write_entries` sends its requests there.
    let away = (1..3).find(|at| *at != leader).expect("a follower");
    let metric = |farm: &LocalFarm, at: usize, name: &str| farm.metric(at, name).expect("a metric");
    let acknowledged = farm.under_launches(|farm| {
        let known = metric(farm, away, "stratavore_raft_last_log_index");
        farm.kill_node_at(away);
        // Write until both other nodes have purged the entries that the follower needs, since either may lead on its return.
        let present: Vec<usize> = (0..3).filter(|at| *at != away).collect();
        farm.write_entries(|| {
            present.iter().all(|at| metric(farm, *at, "stratavore_raft_purged_index") > known + 1.0)
        });
        farm.start_node_at(away);
        farm.await_voters(3);
        let written = metric(farm, leader, "stratavore_raft_last_log_index");
        eventually("the follower to catch up", SOON, || {
            let applied = farm.metric(away, "stratavore_raft_last_applied_index")?;
            if applied >= written { Ok(()) } else { Err(format!("{applied} of {written}")) }
        });
    });
    assert!(metric(&farm, away, "stratavore_raft_snapshots_installed_total") >= 1.0);
    for at in (0..3).filter(|at| *at != away) {
        assert_eq!(
            metric(&farm, at, "stratavore_raft_snapshots_installed_total"),
            0.0,
            "node {at} was not away"
        );
    }
    farm.all_ran(&acknowledged);
    farm.await_equal_states(&[0, 1, 2]);
}
