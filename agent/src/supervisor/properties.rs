//! Property tests of the supervisor, the part of the host agent that decides when to start and stop runners. The tests apply
//! random launches, stops, crashes, power cuts, lagging nodes and full disks. `World` simulates the host and the cluster.
//!
//! A *desired set* is a list that a node sends to the host. Each item is an *order* to run or stop a runner. A *full* set lists
//! all of the host's runners. Before the agent starts an epoch, it creates an empty directory for it, called the *intent*.

use proptest::prelude::*;
use stratavore_proto::v1;
use stratavore_proto::v1::node_message::Message as FromNode;

use super::world::{Dir, World};
use super::{Effect, HaltCause};
use crate::epoch::RunnerKey;

/// One step of a test. In `OrderStop` and `Exit`, the number selects a runner (see [`pick_runner`]).
#[derive(Debug, Clone)]
enum Action {
    Launch,
    /// The cluster orders the host to stop the selected runner (`Want::Stop`), or to stop it and then forget it (`Want::Gone`).
    /// If the flag is set, the runner gets no grace period.
    OrderStop(usize, v1::Want, bool),
    /// Delivers the same orders as `DeliverFullSet`, but with the `full` flag off, so the host treats them as a partial update.
    DeliverChanges,
    DeliverFullSet,
    /// Delivers only the first message of a full set that is split into several. Then either the connection breaks or a complete
    /// set follows. The number decides where the set is cut and which of the two happens.
    DeliverTruncatedSet(usize),
    /// Carries out this many effects: operations that the supervisor has requested, such as starting a process.
    RunEffects(usize),
    /// The selected runner exits by itself.
    Exit(usize),
    /// The host sends its reports about runners, and the node acknowledges them.
    ExchangeReports,
    Connect,
    Disconnect,
    /// Saves the current full set, so that `DeliverSavedSet` can deliver it late, as a lagging node would.
    SaveSet,
    DeliverSavedSet,
    Crash,
    CrashWhileRecordingIntents,
    /// The flag says whether directories that were not synced are lost.
    CutPower(bool),
    /// The flag says whether the disk is full from now on.
    SetDiskFull(bool),
    /// The flag says whether starts fail from now on.
    FailStarts(bool),
    /// One second passes.
    Tick,
}

fn any_action() -> impl Strategy<Value = Action> {
    let want = prop_oneof![Just(v1::Want::Stop), Just(v1::Want::Gone)];
    prop_oneof![
        6 => Just(Action::Launch),
        2 => (any::<usize>(), want, any::<bool>()).prop_map(|(n, want, force)| Action::OrderStop(n, want, force)),
        5 => Just(Action::DeliverChanges),
        2 => Just(Action::DeliverFullSet),
        1 => any::<usize>().prop_map(Action::DeliverTruncatedSet),
        12 => (1..6usize).prop_map(Action::RunEffects),
        3 => any::<usize>().prop_map(Action::Exit),
        4 => Just(Action::ExchangeReports),
        4 => Just(Action::Connect),
        2 => Just(Action::Disconnect),
        1 => Just(Action::SaveSet),
        2 => Just(Action::DeliverSavedSet),
        2 => Just(Action::Crash),
        1 => Just(Action::CrashWhileRecordingIntents),
        1 => any::<bool>().prop_map(Action::CutPower),
        1 => any::<bool>().prop_map(Action::SetDiskFull),
        1 => any::<bool>().prop_map(Action::FailStarts),
        2 => Just(Action::Tick),
    ]
}

/// Uses the random number `n` to select one of the epochs that the cluster has assigned to the host.
fn pick_runner(world: &World, n: usize) -> Option<RunnerKey> {
    let keys: Vec<&RunnerKey> = world.placements.keys().collect();
    (!keys.is_empty()).then(|| keys[n % keys.len()].clone())
}

fn apply_action(world: &mut World, action: Action) {
    match action {
        Action::Launch => drop(world.launch()),
        Action::OrderStop(n, want, force) => {
            if let Some(key) = pick_runner(world, n) {
                world.set_want(&key, want, force);
            }
        }
        Action::DeliverChanges | Action::DeliverFullSet => {
            let desired = world.desired_set(matches!(action, Action::DeliverFullSet));
            world.deliver(FromNode::Desired(desired));
        }
        Action::DeliverTruncatedSet(n) => {
            let full = true;
            let mut part = world.desired_set(full);
            part.runners.truncate(n % (part.runners.len() + 1));
            // `more` announces that further messages of this set follow.
            part.more = true;
            world.deliver(FromNode::Desired(part));
            let whole = world.desired_set(full);
            if n % 3 == 0 {
                world.disconnect();
            } else {
                world.deliver(FromNode::Desired(whole));
            }
        }
        Action::RunEffects(n) => {
            for _ in 0..n {
                world.step();
            }
        }
        Action::Exit(n) => {
            if let Some(key) = pick_runner(world, n) {
                world.end_runner(&key, "exited");
            }
        }
        Action::ExchangeReports => world.exchange_reports(),
        Action::Connect => world.connect(),
        Action::Disconnect => world.disconnect(),
        Action::SaveSet => world.saved_set = Some(world.desired_set(true)),
        Action::DeliverSavedSet => {
            if let Some(saved_set) = world.saved_set.clone() {
                world.deliver(FromNode::Desired(saved_set));
            }
        }
        Action::Crash => world.crash(),
        Action::CrashWhileRecordingIntents => {
            let record_intents = world.effects.iter().find_map(|effect| match effect {
                Effect::RecordIntents { keys, seen } => Some((keys.clone(), *seen)),
                _ => None,
            });
            if let Some((keys, seen)) = record_intents {
                // Recording intents has two steps: create the directories, and then sync `seen` to disk. `seen` is the Raft
                // position of the newest desired set that the host has received. Crash between the two steps.
                let synced = false;
                world.record_intents(keys, seen, synced);
                world.crash();
            }
        }
        Action::CutPower(lose_unsynced) => world.cut_power(lose_unsynced),
        Action::SetDiskFull(full) => world.set_disk_full(full),
        Action::FailStarts(should_fail) => {
            world.start_failure = should_fail.then(|| "no processes".to_owned())
        }
        Action::Tick => world.tick(1_000_000_000),
    }
    for (key, times) in &world.execution_counts {
        assert_eq!(*times, 1, "{key} was executed {times} times");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 768, ..ProptestConfig::default() })]

    /// No start is executed twice (rule P2 in docs/internals/protocol.md) or forgotten, and the cluster and the host agree once the faults
    /// are over.
    #[test]
    fn p2_every_order_is_carried_out_once(actions in proptest::collection::vec(any_action(), 1..120)) {
        let mut world = World::new();
        for action in actions {
            apply_action(&mut world, action);
        }
        // Run without faults until nothing changes any more.
        world.converge();
        // `placements` is the cluster's view of each epoch, and `dirs` holds the epochs' directories on the host.
        for (key, placed) in &world.placements {
            let is_running = world.running_epochs().contains(key);
            if placed.absent {
                // `absent` means that the host received the order, but later did not list the epoch among its runners. Only a
                // power cut can cause that.
                prop_assert!(world.power_was_cut, "{key} vanished");
                prop_assert!(!is_running);
                continue;
            }
            let should_run = placed.ended.is_none() && placed.want == v1::Want::Run;
            let lost_in_power_cut = world.power_was_cut && !world.dirs.contains_key(key);
            prop_assert!(
                is_running == should_run || lost_in_power_cut,
                "{key}: should run: {should_run}, is running: {is_running}, {placed:?}"
            );
        }
        for (key, dir) in &world.dirs {
            let is_unfinished = matches!(dir, Dir::Empty | Dir::Ended { acknowledged: false, .. });
            prop_assert!(!is_unfinished, "{key} was never started, or its end was never acknowledged: {dir:?}");
        }
        // The supervisor (`core`) counts as many runners as are really running.
        prop_assert_eq!(world.core.live_runner_count() as usize, world.running_epochs().len());
    }

    /// A halt (an order to the agent to stop all runners and exit) succeeds after any history, even if no node is connected.
    #[test]
    fn a_halt_leaves_nothing_alive(actions in proptest::collection::vec(any_action(), 1..60)) {
        let mut world = World::new();
        for action in actions {
            apply_action(&mut world, action);
        }
        world.disconnect();
        world.start_failure = None;
        world.halt(HaltCause::StopCommand);
        while world.step() {}
        prop_assert_eq!(world.exit_cause, Some(HaltCause::StopCommand));
        prop_assert!(world.running_epochs().is_empty());
    }
}
