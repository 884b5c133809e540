//! `stratavore-sim mutants`: for each deliberate bug in `MUTANTS.md`, runs seeds until one detects it.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::Args;

use super::command::{cores, play_safely};
use super::{CAN_BE_CHOSEN, Case, MINUTES_DEFAULT, Mutant, spending, steady};

/// The time within which a bug has to be detected.
const TIMEOUT: Duration = Duration::from_secs(600);

/// The command-line arguments.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Only this bug (may be repeated).
    #[arg(long, value_name = "ID", value_parser = mutant)]
    only: Vec<Mutant>,
    /// The first seed.
    #[arg(long, value_name = "N", default_value_t = 1)]
    from: u64,
}

pub(super) fn mutant(id: &str) -> Result<Mutant, String> {
    Mutant::named(id).ok_or_else(|| {
        let known: Vec<&str> = Mutant::ALL.iter().map(|mutant| mutant.id()).collect();
        format!("there is no such mutant; there are {}", known.join(", "))
    })
}

/// Checks that this build can inject bugs.
///
/// # Errors
///
/// When it cannot; the message names the command that makes such a build.
pub(super) fn check_build() -> anyhow::Result<()> {
    anyhow::ensure!(
        CAN_BE_CHOSEN,
        "this build makes no mistakes on purpose\nnext: cargo run --release -p stratavore-sim --features mutants -- mutants"
    );
    Ok(())
}

/// A seed that detected a bug, and the check that failed.
#[derive(Debug, Clone)]
struct Caught {
    seed: u64,
    rule: &'static str,
    what: String,
}

/// Runs the command and returns whether every bug was detected.
///
/// # Errors
///
/// When this build cannot inject bugs.
pub fn run(arguments: &Arguments) -> anyhow::Result<bool> {
    check_build()?;
    let wanted: &[Mutant] = if arguments.only.is_empty() { Mutant::ALL } else { &arguments.only };
    println!("{:<26} {:<8} {:>6} {:>8}  what was noticed", "mutant", "rule", "seed", "after");
    let mut missed = 0;
    for mutant in wanted {
        let began = Instant::now();
        let caught = if mutant.takes_hours() {
            load(*mutant)
        } else if mutant.is_of_spending() {
            spend(*mutant, arguments.from)
        } else {
            hunt(*mutant, arguments.from)
        };
        let took = format!("{:.1} s", began.elapsed().as_secs_f64());
        let id = mutant.id();
        match caught {
            Some(Caught { seed, rule, what }) => println!("{id:<26} {rule:<8} {seed:>6} {took:>8}  {what}"),
            None => {
                missed += 1;
                println!("{id:<26} {:<8} {:>6} {took:>8}  NOBODY NOTICED", "-", "-");
            }
        }
    }
    println!("{} of {} caught", wanted.len() - missed, wanted.len());
    Ok(missed == 0)
}

/// Looks for the bug with the steady-load simulation.
fn load(mutant: Mutant) -> Option<Caught> {
    let what = steady::play(steady::SHORT, Some(mutant)).err()?;
    Some(Caught { seed: 0, rule: "steady", what })
}

/// The first seed of the spending simulation that detects the bug within the time limit.
fn spend(mutant: Mutant, from: u64) -> Option<Caught> {
    let began = Instant::now();
    let (seed, failure) = spending::notices(mutant, (from..).take_while(|_| began.elapsed() < TIMEOUT))?;
    Some(Caught { seed, rule: failure.rule, what: failure.what })
}

/// The first seed from `from` on that detects the bug within the time limit.
fn hunt(mutant: Mutant, from: u64) -> Option<Caught> {
    let (next, done, began) = (AtomicU64::new(from), AtomicBool::new(false), Instant::now());
    let caught: Mutex<Option<Caught>> = Mutex::new(None);
    std::thread::scope(|scope| {
        for _ in 0..cores() {
            scope.spawn(|| {
                while !done.load(Ordering::Relaxed) && began.elapsed() < TIMEOUT {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    let case = Case { mutant: Some(mutant), ..Case::new(seed, MINUTES_DEFAULT) };
                    let Some(broken) = play_safely(&case, false).broken else { continue };
                    // A seed that also fails without the mutant has detected nothing.
                    if play_safely(&Case::new(seed, MINUTES_DEFAULT), false).broken.is_some() {
                        continue;
                    }
                    done.store(true, Ordering::Relaxed);
                    // Every lower seed has already started and runs to its end, so the result is
                    // deterministic.
                    let Ok(mut caught) = caught.lock() else { return };
                    if caught.as_ref().is_none_or(|other| seed < other.seed) {
                        *caught = Some(Caught { seed, rule: broken.rule, what: broken.what });
                    }
                }
            });
        }
    });
    caught.into_inner().ok().flatten()
}

#[cfg(test)]
mod tests {
    use super::super::FaultKind::AllClocks;
    use super::*;

    /// Each bug has to be detected by a seed below this.
    const SOON: u64 = 40;

    #[test]
    fn clock_bugs_are_detected_within_a_few_seeds() {
        for mutant in [Mutant::ReportBringsItsTime, Mutant::ResetHasATime, Mutant::RefusedForGood] {
            let detected = (1..SOON).find_map(|seed| {
                let case = Case { only: vec![AllClocks], mutant: Some(mutant), ..Case::new(seed, 6) };
                play_safely(&case, false).broken.map(|broken| (seed, broken.rule))
            });
            println!("{}: {detected:?}", mutant.id());
            assert!(detected.is_some(), "no seed detects {}", mutant.id());
        }
    }
}
