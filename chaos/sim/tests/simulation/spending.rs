//! Tests the simulation of budgets and schedules, and that it detects each deliberate bug (mutant). `make
//! sim` runs five hundred seeds.

use stratavore_sim::Mutant;
use stratavore_sim::spending::{Failure, Tally, notices, play, play_year};

#[track_caller]
fn holds(outcome: Result<Tally, Failure>) -> Tally {
    outcome.unwrap_or_else(|failure| panic!("{}\n{failure}", failure.story.join("\n")))
}

#[test]
fn some_seeds_pass_and_a_seed_gives_the_same_result_each_time() {
    let all: Vec<_> = (1..7).map(|seed| holds(play(seed, None))).collect();
    for kind in ["request", "fence", "budget.exhausted", "budget.renewed", "schedule.fired", "proxy killed"] {
        assert!(all.iter().any(|tally| tally.contains_key(kind)), "no {kind}: {all:?}");
    }
    assert_eq!(holds(play(1, None)), all[0]);
}

#[test]
fn s10_budgets_and_a_schedule_keep_to_the_calendar_over_both_clock_changes_of_a_year() {
    let tally = holds(play_year(None));
    assert_eq!(tally["schedule.fired"] + tally.get("schedule.skipped").unwrap_or(&0), 365);
}

/// Asserts that the simulation detects every selected mutant. An I/O error (`files`) or a rejected command
/// (`refused`) does not count as detection.
fn all_are_noticed(is_selected: impl Fn(&Mutant) -> bool) {
    let is_missed = |mutant: &&Mutant| {
        let noticed = notices(**mutant, 1..120).map(|(seed, failure)| (seed, failure.rule));
        println!("{}: {noticed:?}", mutant.id());
        noticed.is_none_or(|(_, rule)| ["files", "refused"].contains(&rule))
    };
    let missed: Vec<_> = Mutant::ALL.iter().filter(|mutant| is_selected(mutant)).filter(is_missed).collect();
    assert!(missed.is_empty(), "undetected mutants: {missed:?}");
}

/// Positions in the list of mutants, where those of one kind are adjacent.
const PERIODS_FROM: usize = Mutant::GrantOutlivesPeriod as usize;
const WAITING_FROM: usize = Mutant::NoRecall as usize;

#[test]
fn each_mutant_of_ledgers_and_grants_is_detected() {
    all_are_noticed(|mutant| mutant.is_of_spending() && (*mutant as usize) < PERIODS_FROM);
}

#[test]
fn each_mutant_of_grant_expiry_is_detected() {
    all_are_noticed(|mutant| (PERIODS_FROM..WAITING_FROM).contains(&(*mutant as usize)));
}

#[test]
fn each_mutant_of_waiting_and_schedules_is_detected() {
    all_are_noticed(|mutant| *mutant as usize >= WAITING_FROM && !mutant.takes_months());
}

#[test]
fn each_calendar_mutant_is_detected_within_a_simulated_year() {
    all_are_noticed(|mutant| mutant.takes_months());
}
