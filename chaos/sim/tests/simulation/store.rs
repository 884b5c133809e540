//! Tests the simulation of the session store. `make sim` runs five hundred seeds.

use stratavore_sim::store::{Outcome, play};

#[track_caller]
fn holds(seed: u64) -> Outcome {
    let outcome = play(seed, true);
    assert_eq!(outcome.broken, None, "seed {seed}:\n{}", outcome.story.join("\n"));
    outcome
}

#[test]
fn s4_some_seeds_keep_every_acknowledged_byte_and_a_seed_gives_the_same_result_each_time() {
    let all: Vec<_> = (1..7).map(holds).collect();
    for kind in
        ["acknowledged", "refused as full", "lost message", "emptied store", "death", "removal", "restore"]
    {
        assert!(all.iter().any(|outcome| outcome.tally.contains_key(kind)), "no {kind}");
    }
    assert_eq!(holds(1), all[0]);
}

#[test]
fn s4_a_death_while_another_store_catches_up_locks_the_store_until_the_loss_is_accepted() {
    let is_locked = |seed: &u64| play(*seed, false).broken.is_some_and(|(check, _)| check == "usable");
    // Each locked seed must hold with the flag. In some, the removal then ends up lossless.
    let accepts_loss = |seed| holds(seed).tally.contains_key("accepted loss");
    assert!((1..40).filter(is_locked).any(accepts_loss), "no seed needs the loss to be accepted");
}
