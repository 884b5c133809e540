//! The faults. They overlap freely, with two limits that the store has never claimed to survive: Raft keeps enough living voters for a
//! quorum, and a disk is emptied only while all other living voters have caught up.

use std::fs;
use std::time::Duration;

use super::cluster::World;
use super::operator;
use crate::executor::OUTSIDE;

/// Injects faults for `duration`, and then ends all of them.
pub(super) async fn inject(world: &World, duration: Duration) {
    let end = world.executor.now() + duration;
    while world.executor.now() < end {
        world.sleep_ms(0, 4000).await;
        let Some(node) = world.any_running_node() else { continue };
        let (owned, kind) = (world.clone(), world.between(0, 100));
        world.executor.spawn(OUTSIDE, async move {
            let world = &owned;
            match kind {
                0..18 => crash(world, node).await,
                18..34 => cut(world, node).await,
                34..46 => lose_messages(world).await,
                46..60 => fill_disk(world, node).await,
                60..74 => empty_disk(world, node).await,
                74..79 => die(world, node),
                79..91 => operator::replace(world, node).await,
                91..97 => operator::resize(world, node).await,
                _ => operator::restore(world).await,
            }
        });
    }
    // Every fault ends by itself within this time.
    world.executor.sleep(Duration::from_millis(FAULT_MS_MAX)).await;
    let has_size_limit = std::mem::replace(&mut world.state().bytes_max, u64::MAX) < 1 << 30;
    let nodes = world.state().registered.clone();
    for node in nodes.into_iter().filter(|_| has_size_limit) {
        world.tell("size limit raised", node);
        world.kill(node);
        world.start(node);
    }
}

const FAULT_MS_MAX: u64 = 15_000;

async fn crash(world: &World, node: u64) {
    world.tell("crash", node);
    world.kill(node);
    world.sleep_ms(0, FAULT_MS_MAX / 2).await;
    world.start(node);
}

/// Cuts a node off from all others, or from one of them in one direction.
async fn cut(world: &World, node: u64) {
    let links: Vec<(u64, u64)> = match world.any_running_node().filter(|other| *other != node) {
        Some(other) if world.between(0, 2) == 0 => vec![(other, node)],
        _ => world.state().registered.iter().flat_map(|other| [(node, *other), (*other, node)]).collect(),
    };
    world.tell("cut", format_args!("{links:?}"));
    world.state().cuts.extend(&links);
    world.sleep_ms(0, FAULT_MS_MAX).await;
    world.state().cuts.retain(|link| !links.contains(link));
}

async fn lose_messages(world: &World) {
    let per_mille = world.between(20, 300);
    world.tell("lossy network", format_args!("{per_mille} of 1000"));
    world.state().loss_per_mille = per_mille;
    world.sleep_ms(0, FAULT_MS_MAX).await;
    world.state().loss_per_mille = 0;
}

async fn fill_disk(world: &World, node: u64) {
    world.tell("full disk", node);
    world.state().full_disks.insert(node);
    world.sleep_ms(0, FAULT_MS_MAX).await;
    world.state().full_disks.remove(&node);
}

/// Empties a node's store while it is down or while it runs. Sometimes another node dies before the first has caught up.
async fn empty_disk(world: &World, node: u64) {
    let (mut others, is_operator_busy) = {
        let state = world.state();
        (
            Vec::from_iter(
                state.all_voters().into_iter().filter(|voter| *voter != node && !state.dead.contains(voter)),
            ),
            state.is_operator_busy,
        )
    };
    // A store that was emptied while it ran takes a moment to notice, so its ledger is the better witness.
    others.retain(|other| !world.is_caught_up(*other) || !world.dir(*other).join("ledger").exists());
    if is_operator_busy || !others.is_empty() || world.state().all_voters().len() < 3 {
        return;
    }
    let is_stopped = world.between(0, 2) == 0;
    world.tell("emptied store", format_args!("{node}{}", if is_stopped { ", stopped" } else { "" }));
    if is_stopped {
        world.kill(node);
    }
    fs::remove_dir_all(world.dir(node)).ok();
    world.start(node);
    if world.between(0, 3) == 0 {
        world.sleep_ms(0, 300).await;
        world.any_running_node().into_iter().for_each(|other| die(world, other));
    }
}

/// Ends a node for good. The operator notices that some time later.
fn die(world: &World, node: u64) {
    let mut state = world.state();
    if state.is_operator_busy || state.dead.len() + 1 > state.all_voters().len().saturating_sub(1) / 2 {
        return;
    }
    state.dead.insert(node);
    drop(state);
    world.tell("death", node);
    world.kill(node);
    let owned = world.clone();
    world.executor.spawn(OUTSIDE, async move {
        while owned.state().dead.contains(&node) {
            owned.sleep_ms(0, 10_000).await;
            operator::replace(&owned, node).await;
        }
    });
}
