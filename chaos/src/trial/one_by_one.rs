//! Plays each fault by itself on a quiet cluster, and measures the time from its end until every session's model has a new message.

use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use super::faults;
use super::person::Person;
use super::schedule::{Fault, Kind, REST, Random, SLOTS};
use super::world::World;

/// Plays whole rounds, of which each begins without a fault, until `length` has passed.
pub(super) fn play(
    world: &World,
    people: &[Person],
    kinds: &[Kind],
    seed: u64,
    length: Duration,
) -> Option<()> {
    let began = Instant::now();
    let mut random = Random(seed);
    // A restore needs a backup before it, and only workflows use the registry.
    let kinds = kinds.iter().copied().filter(|kind| ![Kind::Restore, Kind::RegistryOutage].contains(kind));
    while began.elapsed() < length {
        for kind in [None].into_iter().chain(kinds.clone().map(Some)) {
            if let Some(kind) = kind {
                let lasts = random.seconds(kind.length());
                let fault =
                    Fault { kind, at: Duration::ZERO, lasts, slot: random.below(SLOTS), seed: random.next() };
                faults::play(world, people, &fault);
            }
            let time = time_until_all_are_heard(world, people)?;
            world.evidence().recoveries.push((kind, time));
            world.await_hosts()?;
            sleep(REST);
        }
    }
    Some(())
}

fn time_until_all_are_heard(world: &World, people: &[Person]) -> Option<Duration> {
    let began = world.now();
    let arrival = |person: &Person| {
        let number = world.insist(&format!("a message to {}", person.name), || person.say(world, 0))?;
        world.insist(&format!("a turn of {}", person.name), || {
            person.has_worked_on(world, number).then_some(())
        })?;
        person.arrival(world, number)
    };
    let arrivals: Option<Vec<_>> = scope(|scope| {
        let threads = Vec::from_iter(people.iter().map(|person| scope.spawn(|| arrival(person))));
        threads.into_iter().map(|thread| thread.join().ok().flatten()).collect()
    });
    Some(arrivals?.into_iter().max()?.saturating_sub(began))
}
