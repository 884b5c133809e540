//! The person who runs the cluster, and follows the manual. One task at a time is under way.

use std::collections::BTreeSet;

use stratavore_model::NodeId;
use stratavore_node::sans_io::{MemberInfo, MembershipChange, MembershipInputs};
use stratavore_store::Removal;

use super::cluster::World;
use super::judge;

/// Starts a cluster of three or five nodes.
pub(super) async fn found(world: &World) {
    let count = if world.between(0, 4) == 0 { 5 } else { 3 };
    let nodes: Vec<u64> = (0..count).map(|_| join(world)).collect();
    world.state().voters = vec![nodes];
    if world.at(1, |store| async move { store.initialize().await }).await != Some(Ok(())) {
        world.fail("usable", "the store cannot be initialized".into());
    }
}

fn join(world: &World) -> u64 {
    let mut state = world.state();
    state.last_node += 1;
    let node = state.last_node;
    state.registered.insert(node);
    drop(state);
    world.tell("join", node);
    world.start(node);
    node
}

/// Does `task` unless another one is under way.
async fn exclusively(world: &World, task: impl Future<Output = ()>) {
    if !std::mem::replace(&mut world.state().is_operator_busy, true) {
        task.await;
        world.state().is_operator_busy = false;
    }
}

/// Lets a node join and removes another: a dead one if there is one, and otherwise `node`.
pub(super) async fn replace(world: &World, node: u64) {
    exclusively(world, async {
        let leaving = world.state().dead.first().copied().unwrap_or(node);
        // A leader is removed only after another voter has taken over, so the only voter never is.
        if world.state().voters != [[leaving]] && world.state().registered.contains(&leaving) {
            add_learners(world, 1);
            remove(world, leaving).await;
        }
    })
    .await;
}

/// Gives a single voter two more, or removes `node` with `--allow-even`, which takes a second node's vote.
pub(super) async fn resize(world: &World, node: u64) {
    exclusively(world, async {
        let (voters, has_dead) = {
            let state = world.state();
            (state.all_voters(), !state.dead.is_empty())
        };
        if voters.len() == 1 {
            add_learners(world, 2);
            change_voters(world).await;
        } else if !has_dead {
            remove(world, node).await;
        }
    })
    .await;
}

/// All nodes are lost, and a backup is restored on a new one. It has no store, so the writers send everything again.
pub(super) async fn restore(world: &World) {
    exclusively(world, async {
        let old = std::mem::take(&mut world.state().registered);
        world.tell("restore", format_args!("{old:?} are gone"));
        old.into_iter().for_each(|node| world.kill(node));
        world.state().dead.clear();
        judge::excuse(world, &[]);
        let node = join(world);
        world.state().voters = vec![vec![node]];
        world.sleep_ms(0, 5000).await;
        add_learners(world, 2);
        change_voters(world).await;
    })
    .await;
}

fn add_learners(world: &World, wanted: usize) {
    let state = world.state();
    let voters = state.all_voters();
    let learners =
        state.registered.iter().filter(|node| !voters.contains(node) && !state.dead.contains(node)).count();
    drop(state);
    for _ in learners..wanted {
        join(world);
    }
}

/// `stratavore cluster remove`, repeated until it goes through. The operator accepts a loss only if a node is dead for good.
async fn remove(world: &World, leaving: u64) {
    let mut accepts_loss = false;
    let survivors = loop {
        world.sleep_ms(100, 2000).await;
        let Some(node) = world.any_running_node() else { continue };
        let copies = judge::copies(world);
        match world.at(node, |store| async move { store.prepare_removal(leaving, accepts_loss).await }).await
        {
            Some(Ok(Removal::Lossless)) => break None,
            Some(Ok(Removal::LossAccepted { silent })) => {
                world.tell("accepted loss", format_args!("{silent:?}"));
                break Some(Vec::from_iter(copies.into_iter().filter(|copy| !silent.contains(&copy.node))));
            }
            Some(Ok(Removal::AtRisk { silent })) => {
                world.count("removal at risk");
                accepts_loss =
                    world.may_accept_loss && silent.iter().any(|node| world.state().dead.contains(node));
            }
            Some(Err(_)) | None => world.count("removal refused"),
        }
    };
    // The proposal takes a moment. Once it is committed, the other nodes refuse the removed node's key.
    world.sleep_ms(0, 500).await;
    world.tell("removal", leaving);
    world.state().registered.remove(&leaving);
    world.state().dead.remove(&leaving);
    world.kill(leaving);
    survivors.iter().for_each(|copies| judge::excuse(world, copies));
    change_voters(world).await;
    survivors.iter().for_each(|copies| judge::excuse(world, copies));
}

/// Lets the product's leader choose the voters, and changes to them through a joint configuration.
async fn change_voters(world: &World) {
    loop {
        world.sleep_ms(0, 500).await;
        let (old, change) = {
            let mut state = world.state();
            let old = state.all_voters();
            let is_running = |node: &u64| state.stores.contains_key(node);
            let running_voters = Vec::from_iter(old.iter().copied().filter(is_running));
            let members = BTreeSet::from_iter(state.registered.iter().chain(&old).copied());
            let members = members
                .into_iter()
                .map(|id| MemberInfo {
                    node: NodeId(id),
                    raft_address: String::new(),
                    is_voter: old.contains(&id),
                })
                .collect();
            let registered = state.registered.iter().map(|id| (NodeId(*id), String::new())).collect();
            let caught_up = state.stores.keys().copied().map(NodeId).collect();
            let Some(leader) = state.pick(running_voters) else {
                continue;
            };
            (
                old,
                MembershipInputs { me: NodeId(leader), members, next_voters: None, registered, caught_up }
                    .next_change(),
            )
        };
        let Some(MembershipChange::SetVoters(new)) = change else {
            if old.iter().all(|voter| world.state().registered.contains(voter)) {
                return;
            }
            continue;
        };
        let new: Vec<u64> = new.into_iter().map(|node| node.0).collect();
        world.tell("new voters", format_args!("{old:?} -> {new:?}"));
        world.state().voters = vec![old, new.clone()];
        world.sleep_ms(0, 500).await;
        world.state().voters = vec![new];
    }
}
