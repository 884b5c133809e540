//! Property tests of the supervisor under random launches, stops, crashes, power cuts, lagging nodes and full disks. `World`
//! simulates the host and the cluster.
//!
//! A *set* is a node's list of the runners that should run or stop on this host, and each item is an *order*. A *full* set lists all
//! of the host's runners. An *epoch* is one start of a runner, and its *intent* is the directory that the agent creates for it first.

use proptest::prelude::*;
use stratavore_proto::v1;
use stratavore_proto::v1::node_message::Message as FromNode;

use super::world::{Dir, World};
use super::{Effect, HaltCause};
use crate::epoch::RunnerKey;

/// One step of a test. A `usize` selects a runner, or gives a count. `Push` delivers a set, and `Exchange` delivers the host's reports
/// and their acknowledgements.
#[derive(Debug, Clone)]
enum Action {
    Launch,
    Want(usize, v1::Want, bool),
    Push,
    PushFull,
    PushPart(usize),
    Step(usize),
    Exit(usize),
    Exchange,
    Connect,
    Disconnect,
    SaveSet,
    PushSavedSet,
    Crash,
    CrashWhileRecordingIntents,
    CutPower(bool),
    Disk(bool),
    FailStarts(bool),
    Tick,
}

fn action() -> impl Strategy<Value = Action> {
    let want = prop_oneof![Just(v1::Want::Stop), Just(v1::Want::Gone)];
    prop_oneof![
        6 => Just(Action::Launch),
        2 => (any::<usize>(), want, any::<bool>()).prop_map(|(n, want, force)| Action::Want(n, want, force)),
        5 => Just(Action::Push),
        2 => Just(Action::PushFull),
        1 => any::<usize>().prop_map(Action::PushPart),
        12 => (1..6usize).prop_map(Action::Step),
        3 => any::<usize>().prop_map(Action::Exit),
        4 => Just(Action::Exchange),
        4 => Just(Action::Connect),
        2 => Just(Action::Disconnect),
        1 => Just(Action::SaveSet),
        2 => Just(Action::PushSavedSet),
        2 => Just(Action::Crash),
        1 => Just(Action::CrashWhileRecordingIntents),
        1 => any::<bool>().prop_map(Action::CutPower),
        1 => any::<bool>().prop_map(Action::Disk),
        1 => any::<bool>().prop_map(Action::FailStarts),
        2 => Just(Action::Tick),
    ]
}

fn pick(world: &World, n: usize) -> Option<RunnerKey> {
    let keys: Vec<&RunnerKey> = world.cluster.keys().collect();
    (!keys.is_empty()).then(|| keys[n % keys.len()].clone())
}

fn play(world: &mut World, action: Action) {
    match action {
        Action::Launch => drop(world.launch()),
        Action::Want(n, want, force) => {
            if let Some(key) = pick(world, n) {
                world.want(&key, want, force);
            }
        }
        Action::Push | Action::PushFull => {
            let desired = world.desired(matches!(action, Action::PushFull));
            world.deliver(FromNode::Desired(desired));
        }
        Action::PushPart(n) => {
            let mut part = world.desired(true);
            part.runners.truncate(n % (part.runners.len() + 1));
            part.more = true;
            world.deliver(FromNode::Desired(part));
            let whole = world.desired(true);
            if n % 3 == 0 {
                world.disconnect();
            } else {
                world.deliver(FromNode::Desired(whole));
            }
        }
        Action::Step(n) => {
            for _ in 0..n {
                world.step();
            }
        }
        Action::Exit(n) => {
            if let Some(key) = pick(world, n) {
                world.exit(&key, "exited");
            }
        }
        Action::Exchange => world.exchange(),
        Action::Connect => world.connect(),
        Action::Disconnect => world.disconnect(),
        Action::SaveSet => world.stale = Some(world.desired(true)),
        Action::PushSavedSet => {
            if let Some(stale) = world.stale.clone() {
                world.deliver(FromNode::Desired(stale));
            }
        }
        Action::Crash => world.crash(),
        Action::CrashWhileRecordingIntents => {
            let record_intents = world.effects.iter().find_map(|effect| match effect {
                Effect::RecordIntents { keys, seen } => Some((keys.clone(), *seen)),
                _ => None,
            });
            if let Some((keys, seen)) = record_intents {
                world.record_intents(keys, seen, false);
                world.crash();
            }
        }
        Action::CutPower(lost) => world.cut_power(lost),
        Action::Disk(full) => world.set_disk(full),
        Action::FailStarts(on) => world.start_failure = on.then(|| "no processes".to_owned()),
        Action::Tick => world.tick(1_000_000_000),
    }
    for (key, times) in &world.executed {
        assert_eq!(*times, 1, "{key} was executed {times} times");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 768, ..ProptestConfig::default() })]

    /// No start is executed twice or forgotten, and the cluster and the host agree once the faults are over.
    #[test]
    fn p2_every_order_is_carried_out_once(actions in proptest::collection::vec(action(), 1..120)) {
        let mut world = World::new();
        for action in actions {
            play(&mut world, action);
        }
        world.converge();
        for (key, placed) in &world.cluster {
            let is_live = world.live().contains(key);
            if placed.absent {
                // Only a power cut can make an epoch vanish.
                prop_assert!(world.power_was_cut, "{key} vanished");
                prop_assert!(!is_live);
                continue;
            }
            let wanted = placed.ended.is_none() && placed.want == v1::Want::Run;
            let lost = world.power_was_cut && !world.dirs.contains_key(key);
            prop_assert!(is_live == wanted || lost, "{key}: wanted {wanted}, lives {is_live}, {placed:?}");
        }
        for (key, dir) in &world.dirs {
            let open = matches!(dir, Dir::Empty | Dir::Ended { acknowledged: false, .. });
            prop_assert!(!open, "{key} is left open: {dir:?}");
        }
        prop_assert_eq!(world.core.live() as usize, world.live().len());
    }

    /// A halt stops every runner without a connection to a node, whatever happened before.
    #[test]
    fn a_halt_leaves_nothing_alive(actions in proptest::collection::vec(action(), 1..60)) {
        let mut world = World::new();
        for action in actions {
            play(&mut world, action);
        }
        world.disconnect();
        world.start_failure = None;
        world.halt(HaltCause::HostStopped);
        while world.step() {}
        prop_assert_eq!(world.finished, Some(HaltCause::HostStopped));
        prop_assert!(world.live().is_empty());
    }
}
