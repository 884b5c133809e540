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

/// One step of a test.
#[derive(Debug, Clone)]
enum Action {
    Launch,
    /// The cluster wants the selected runner stopped or gone. The flag forces the stop.
    Want(usize, v1::Want, bool),
    /// Delivers a set that is not full.
    Push,
    PushFull,
    /// Delivers the first frame of a full set. Then either the connection breaks or a complete set follows.
    PushPart(usize),
    /// Carries out this many of the supervisor's pending effects.
    Step(usize),
    /// The selected runner exits by itself.
    Exit(usize),
    /// Delivers the host's reports and their acknowledgements.
    Exchange,
    Connect,
    Disconnect,
    /// Saves the current full set, so that `PushSavedSet` can deliver it late, as a lagging node would.
    SaveSet,
    PushSavedSet,
    Crash,
    CrashWhileRecordingIntents,
    /// The flag says whether directories that were not synced are lost.
    CutPower(bool),
    /// The flag says whether the disk is full from now on.
    Disk(bool),
    /// The flag says whether starts fail from now on.
    FailStarts(bool),
    /// One second passes.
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
            let full = true;
            let mut part = world.desired(full);
            part.runners.truncate(n % (part.runners.len() + 1));
            part.more = true;
            world.deliver(FromNode::Desired(part));
            let whole = world.desired(full);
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
                let synced = false;
                world.record_intents(keys, seen, synced);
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
