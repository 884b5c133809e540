//! Measures what outages cost tasks, on a cluster with the default leases and holds.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::thread::{Scope, scope, sleep};
use std::time::Duration;

use clap::ValueEnum;

use super::evidence::Part;
use super::schedule::{Fault, Kind, PARTITION, REST, Random};
use super::steps::{BRIEF_WORK, Job};
use super::world::{World, lock};
use super::{Options, faults, guarded};

/// So many hosts have a fault at the same time.
const AT_ONCE_MAX: usize = 11;
const LINK_FAULTS: [Kind; 3] = [Kind::CutHost, Kind::MuteHost, Kind::DeafenHost];
/// One suspended host agent is added for so many partitions.
const PARTITIONS_PER_SUSPENSION: usize = 10;
const OUTAGE_TASKS: usize = 10;
const OUTAGE: Duration = Duration::from_secs(120);
const DEAD_HOSTS: usize = 3;
/// A dead host comes back only when its task should long have left.
const DEATH: Duration = Duration::from_secs(70);
const STEP_COUNT: usize = 6;
/// A fault comes at some moment of about two steps.
const MOMENTS_MS: usize = 6000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Measure {
    /// Each partition cuts off the host of a task, for 20 to 120 seconds.
    Partitions,
    /// Ten tasks are without the nodes for two minutes.
    Outage,
    /// Three tasks lose their hosts.
    DeadHost,
}

/// The leader postpones its fences if most hosts fall silent, so more hosts are left alone than have a fault.
pub(super) fn hosts(options: &Options) -> usize {
    let at_once = |measure: &Measure| match measure {
        Measure::Partitions => partitions(options).len().min(AT_ONCE_MAX),
        Measure::Outage => 2,
        Measure::DeadHost => DEAD_HOSTS,
    };
    2 * options.measure.iter().map(at_once).max().unwrap_or(1) + 1
}

/// Its slot is chosen when it is played.
fn fault(kind: Kind, lasts: Duration, random: &mut Random) -> Fault {
    Fault { kind, at: Duration::ZERO, lasts, slot: 0, seed: random.next() }
}

/// The longest come last, and are played first, so that none is left to go on alone.
fn partitions(options: &Options) -> Vec<Fault> {
    let (mut random, count) = (Random(options.seed), usize::from(options.partitions));
    let suspensions = std::iter::repeat_n(Kind::FreezeAgent, count / PARTITIONS_PER_SUSPENSION);
    let kinds = LINK_FAULTS.into_iter().cycle().take(count).chain(suspensions);
    let mut faults = Vec::from_iter(kinds.map(|kind| fault(kind, random.seconds(PARTITION), &mut random)));
    faults.sort_by_key(|fault| fault.lasts);
    faults
}

pub(super) fn play(world: &World, options: &Options) -> Option<()> {
    world.await_deadlines()?;
    let mut random = Random(!options.seed);
    for &measure in &options.measure {
        world.note(&format!("MEASURE {measure:?}"));
        match measure {
            Measure::Partitions => strike_hosts(world, measure, partitions(options)),
            Measure::Outage => {
                // A step that fails has been recorded.
                lose_nodes(world, &mut random);
            }
            Measure::DeadHost => {
                let deaths = (0..DEAD_HOSTS).map(|_| fault(Kind::PowerOffHost, DEATH, &mut random));
                strike_hosts(world, measure, deaths.collect());
            }
        }
        // A host that returns must not let a replaced task go on.
        if world.await_hosts().is_none() {
            break;
        }
        sleep(REST);
    }
    Some(())
}

/// Plays each fault on the host of a task of its own.
fn strike_hosts(world: &World, measure: Measure, faults: Vec<Fault>) {
    let lanes = faults.len().min(AT_ONCE_MAX);
    let (waiting, struck) = (&Mutex::new(faults), &Mutex::default());
    let next = move || lock(waiting).pop();
    scope(|scope| {
        for _ in 0..lanes {
            scope.spawn(move || {
                guarded(world, || {
                    std::iter::from_fn(next)
                        .try_for_each(|fault| strike(world, scope, measure, &fault, struck))
                })
            });
        }
    });
}

/// Starts tasks until the fault finds one at its steps, on a host whose slot is not among the `struck`. Returns `None` if a task
/// does not begin.
fn strike<'scope>(
    world: &'scope World,
    scope: &'scope Scope<'scope, '_>,
    measure: Measure,
    fault: &Fault,
    struck: &Mutex<BTreeSet<usize>>,
) -> Option<()> {
    let mut random = Random(fault.seed);
    loop {
        let job = Job::plan(world, Some(measure), &[BRIEF_WORK; STEP_COUNT], BRIEF_WORK);
        job.start(world)?;
        sleep(Duration::from_millis(random.below(MOMENTS_MS) as u64));
        let last = job.task(world).executions.pop().filter(|last| last.part != Part::Check);
        let slot = last.and_then(|last| world.host_names().iter().position(|host| *host == last.host));
        let slot = slot.filter(|slot| lock(struck).insert(*slot));
        if let Some(slot) = slot {
            faults::play(world, &[], &Fault { slot, ..*fault });
            lock(struck).remove(&slot);
        }
        scope.spawn(move || guarded(world, || job.conclude(world)));
        if slot.is_some() {
            return Some(());
        }
    }
}

/// When the nodes go, four tasks are taking steps, three are in a long command and three in a long check.
fn lose_nodes(world: &World, random: &mut Random) -> Option<()> {
    let server = &world.receiver.server;
    let (until_all_are_ready, until_nodes_return) = (server.gate("ready"), server.gate("returned"));
    let mut jobs = Vec::new();
    for number in 0..OUTAGE_TASKS {
        let (mut steps, mut check) = (vec![BRIEF_WORK; STEP_COUNT], BRIEF_WORK);
        let waits_in = match number % 3 {
            0 => {
                steps[0] = &until_all_are_ready;
                Part::Step(1)
            }
            1 => {
                steps[1] = &until_nodes_return;
                Part::Step(2)
            }
            _ => {
                steps.truncate(1);
                check = &until_nodes_return;
                Part::Check
            }
        };
        jobs.push((Job::plan(world, Some(Measure::Outage), &steps, check), waits_in));
    }
    let for_each_job = |work: &(dyn Fn(&Job) + Sync)| {
        scope(|scope| {
            for (job, _) in &jobs {
                scope.spawn(move || guarded(world, || work(job)));
            }
        });
    };
    for_each_job(&|job| job.start(world).unwrap_or_default());
    let is_ready = |(job, part): &(Job, Part)| job.task(world).executions.iter().any(|one| one.part == *part);
    world.insist("bringing ten tasks to their work", || jobs.iter().all(is_ready).then_some(()))?;
    server.set("ready", 200);
    sleep(Duration::from_millis(random.below(MOMENTS_MS) as u64));
    faults::play(world, &[], &fault(Kind::CutAllNodes, OUTAGE, random));
    server.set("returned", 200);
    for_each_job(&|job| job.conclude(world));
    Some(())
}
