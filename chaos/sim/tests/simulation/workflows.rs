//! Some seeds of the simulation of workflows, and that its judge notices each deliberate mistake.

use stratavore_sim::workflows::{Mistake, play};

#[test]
fn w1_to_w5_successors_begin_once_from_true_successes_whatever_people_and_hosts_do() {
    let passes = |seed| play(seed, None).unwrap_or_else(|failure| panic!("{failure}\nseed {seed}"));
    let all = Vec::from_iter((1..41).map(passes));
    for kind in [
        "released",
        "skipped",
        "waits again",
        "chosen by the rule",
        "choose",
        "kill --force",
        "restart",
        "resume in a sandbox",
        "delete",
        "accept",
        "unpause",
        "fenced while paused",
        "files lost",
    ] {
        assert!(all.iter().any(|tally| tally.contains_key(kind)), "no seed has tried: {kind}");
    }
    assert_eq!(passes(1), all[0]);
}

#[test]
fn the_judge_of_workflows_notices_each_mistake() {
    for (mistake, words) in [
        (Mistake::HidesFailure, "counts as a success"),
        (Mistake::TakesStopForExit, "counts as a success"),
        (Mistake::ReportsOldCheckpoint, "early-"),
        (Mistake::NeverCloses, "never ends"),
        (Mistake::ForgetsPredecessors, "should get None"),
        (Mistake::IgnoresRule, "should not be chosen"),
        (Mistake::MiscountsFiles, "be chosen"),
        (Mistake::HidesEditedTests, "be chosen"),
        (Mistake::ChoosesAgain, "should not be chosen"),
        (Mistake::RepeatsFinished, "nobody has asked"),
        (Mistake::SkipsForGood, "stays skipped"),
        (Mistake::ForgetsSandbox, "is not skipped"),
        (Mistake::PauseLiftsDeadline, "runs twice"),
        (Mistake::FenceUnpauses, "although it is paused"),
    ] {
        let is_noticed =
            |seed| play(seed, Some(mistake)).is_err_and(|failure| failure.complaint.contains(words));
        assert!((1..200).any(is_noticed), "{mistake:?}");
    }
}
