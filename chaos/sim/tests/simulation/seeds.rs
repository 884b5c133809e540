//! Black-box tests of the simulation: bad input gives clear errors, and some seeds pass. `make sim` runs five hundred.

use std::process::{Command, Output};

use stratavore_sim::{Case, FaultKind, Outcome, Situation, play};

fn sim(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_stratavore-sim")).args(arguments).output().unwrap()
}

#[track_caller]
fn refused(arguments: &[&str], words: &[&str]) {
    let output = sim(arguments);
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success(), "{arguments:?} was accepted");
    assert!(words.iter().all(|word| text.contains(word)), "{arguments:?}: {text}");
}

#[test]
fn bad_arguments_are_refused_with_a_reason() {
    refused(&["--fault", "meteor"], &["meteor", "there is no such fault", "one-way"]);
    refused(&["--seeds", "9..9"], &["no seed lies in 9..9"]);
    refused(&["--seeds", "9"], &["FROM..TO"]);
    refused(&["--seed", "1", "--seeds", "1..2"], &["cannot be used with"]);
    refused(&["--minutes", "0"], &["0 is not in 1..="]);
    refused(&["--colour", "red"], &["--colour"]);
    refused(&["--mutant", "ninja"], &["ninja", "there is no such mutant", "hash-order"]);
    refused(&["--replay", "/nonexistent/trace"], &["/nonexistent/trace", "cannot be read"]);
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("old.json");
    std::fs::write(&path, r#"{"format": 0, "seed": 77}"#).unwrap();
    refused(&["--replay", path.to_str().unwrap()], &["another version", "--seed 77"]);
}

/// A build without the feature says which build supports mutants.
#[cfg(not(feature = "mutants"))]
#[test]
fn mutants_need_a_build_with_their_feature() {
    let output = Command::new(env!("CARGO_BIN_EXE_stratavore-sim")).arg("mutants").output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success() && text.contains("--features mutants"), "{text}");
}

#[test]
fn a_run_prints_a_summary() {
    let output = sim(&["--seeds", "1..3", "--minutes", "1"]);
    let summary = String::from_utf8(output.stdout).unwrap();
    for word in [
        "2 played, 0 failed",
        "virtual hours",
        "real time per core",
        "committed entries",
        "held",
        "exempted",
        "reached",
    ] {
        assert!(summary.contains(word), "{word}: {summary}");
    }
    assert!(output.status.success());
}

#[track_caller]
fn holds(case: &Case) -> Outcome {
    let outcome = play(case, true);
    assert_eq!(outcome.broken, None, "{}", outcome.story.join("\n"));
    outcome
}

#[test]
fn some_seeds_pass() {
    for seed in 1..7 {
        let outcome = holds(&Case::new(seed, 3));
        assert!(outcome.entries > 20, "nothing happened: {outcome:?}");
    }
}

#[test]
fn p5_invariants_hold_while_idle_hosts_renew_less_often() {
    let outcome = holds(&Case::new(8, 3));
    assert!(outcome.tally["host.paused"] > 0 && outcome.tally["runner.placed"] > 0, "{:?}", outcome.tally);
}

/// Hosts come back after every kind of reboot, restore and copy.
#[test]
fn hosts_come_back_and_their_work_goes_on() {
    let faults = [
        FaultKind::BootLoop,
        FaultKind::Shutdown,
        FaultKind::OldDirectory,
        FaultKind::Copy,
        FaultKind::SecondCluster,
    ];
    for seed in 1..4 {
        let outcome = holds(&Case { only: faults.to_vec(), ..Case::new(seed, 3) });
        assert!(!outcome.faults.is_empty(), "no fault was injected: {outcome:?}");
    }
}

#[test]
fn p11_paused_runners_are_fenced_like_others_and_follow_their_orders() {
    let faults = [FaultKind::PauseRunner, FaultKind::Partition, FaultKind::CrashAgent];
    let outcomes =
        Vec::from_iter((1..5).map(|seed| holds(&Case { only: faults.to_vec(), ..Case::new(seed, 4) })));
    for event in ["runner.paused", "runner.resumed", "host.fenced"] {
        assert!(outcomes.iter().any(|outcome| outcome.tally.contains_key(event)), "no seed has {event}");
    }
}

/// These seeds have several hosts, holds of at least two leases, and no host that dies or is removed. The leader loses its quorum
/// in the first two, and keeps it in the others.
#[test]
fn p13_a_blackout_of_the_nodes_fences_no_host() {
    for seed in [16, 28, 51, 67] {
        let outcome = holds(&Case { only: vec![FaultKind::Blackout], ..Case::new(seed, 2) });
        assert_eq!(
            (outcome.faults.get("blackout"), outcome.tally.get("host.fenced")),
            (Some(&1), None),
            "{seed}"
        );
    }
}

/// The cluster of this seed is created at the oldest supported cluster version and is never finalized.
#[test]
fn p22_invariants_hold_in_a_cluster_that_is_not_finalized() {
    assert!(!holds(&Case::new(30, 3)).tally.contains_key("cluster.finalized"));
}

/// The nodes of these seeds begin with the previous release.
#[test]
fn p22_invariants_hold_while_a_cluster_is_upgraded_and_finalized() {
    let outcomes = [52, 76, 85].map(|seed| holds(&Case::new(seed, 10)));
    let is_upgraded = |outcome: &Outcome| {
        outcome.faults.contains_key("upgrade") && outcome.tally.contains_key("cluster.finalized")
    };
    assert!(outcomes.iter().any(is_upgraded), "no cluster was upgraded and finalized");
}

#[test]
fn p30_hosts_that_joined_after_the_backup_are_waited_for() {
    let restored = |seed| holds(&Case { only: vec![FaultKind::Restore], ..Case::new(seed, 10) });
    let forgets_a_host = |seed: u64| restored(seed).tally.contains_key("host.forgotten");
    assert!((1..60).any(forgets_a_host), "no cluster was restored from before a host joined");
}

#[test]
fn p4_refused_placements_do_not_loop_while_clocks_differ() {
    let outcome =
        holds(&Case { only: vec![FaultKind::ClockStep, FaultKind::AllClocks], ..Case::new(22, 10) });
    assert!(outcome.tally["runner.restarted"] > 0, "no runner has waited for its back-off");
}

#[test]
fn each_rare_situation_is_reached_and_passed() {
    let misses = |situation: &&Situation| {
        let case = match situation {
            Situation::CopyMeetsUnreportedStart => Case::new(84, 10),
            Situation::NoticedCopyWithoutDeadlines => Case::new(319, 10),
            Situation::OriginalReturns => Case::new(63, 10),

            Situation::RemovedDuringHello => Case::new(971, 10),
            Situation::FenceWithoutRunners => Case::new(18, 10),
            Situation::OrderOfDeletedRunner => Case::new(13127, 10),
            Situation::SupersededStart => Case::new(161, 10),
            Situation::DelayedHello | Situation::WaitEnded => Case::new(31, 10),
            Situation::VanishedHostRetired => Case::new(2, 10),
        };
        !holds(&case).situations.contains(situation)
    };
    let missed = Vec::from_iter(Situation::ALL.iter().filter(misses));
    assert!(missed.is_empty(), "take new seeds for {missed:?} from the summary of `make sim-long`");
}

/// This seed resets a wrong clock while a pool has a silent host.
#[test]
fn a_pool_removes_its_machines_after_a_reset_of_the_clock() {
    let outcome = holds(&Case::new(131, 10));
    assert!(outcome.situations.contains(&Situation::VanishedHostRetired));
    assert!(outcome.story.iter().any(|line| line.contains("reset_clock")), "the clock was not reset");
}
