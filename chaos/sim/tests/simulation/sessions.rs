//! Some seeds of the simulation of a session, and that its judge notices each deliberate mistake.

use stratavore_sim::sessions::{Mistake, play};

#[test]
fn s11_s12_no_seed_loses_a_message_or_a_file_without_a_word() {
    let all: Vec<_> = (1..61)
        .map(|seed| play(seed, None).unwrap_or_else(|failure| panic!("{failure}\nseed {seed}")))
        .collect();
    for kind in [
        "withdrawn",
        "typed",
        "heard during a turn",
        "too late for its turn",
        "interrupted",
        "move refused",
        "host destroyed",
        "disk full",
        "restored",
        "finished",
        "started in place",
    ] {
        assert!(all.iter().any(|tally| tally.contains_key(kind)), "no seed has tried: {kind}");
    }
    assert_eq!(play(1, None).unwrap(), all[0]);
}

#[test]
fn the_judge_of_sessions_notices_each_mistake() {
    for (mistake, words) in [
        (Mistake::ConfirmsWhenTaken, "never reached the model"),
        (Mistake::LeavesUnsavedWork, "left behind"),
        (Mistake::TellsNoModel, "the model's next message"),
        (Mistake::DeliversAgain, "twice"),
        (Mistake::RunsFinishedTask, "m0 twice"),
    ] {
        let is_noticed =
            |seed| play(seed, Some(mistake)).is_err_and(|failure| failure.complaint.contains(words));
        assert!((1..100).any(is_noticed), "{mistake:?}");
    }
}
