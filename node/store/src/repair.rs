//! The repair loop of the session store. The loop polls the other Raft voters for changed streams and fetches the bytes that this
//! node lacks.
//!
//! The loop also decides when a node that is new or has lost its files has *caught up*, which means that it has all data that was
//! acknowledged to writers. Only then does the node count toward majorities (rule S4 in docs/internals/protocol.md).
//!
//! A [`StreamState`] describes one node's copy of a stream. The copy runs from `base` to `end`; the bytes before `base` are in
//! the archive. `archived` is the number of the stream's bytes that the archive has.

use std::collections::BTreeMap;
use std::sync::Arc;

use backon::BackoffBuilder;
use futures::future::{BoxFuture, try_join_all};
use futures::{FutureExt, StreamExt, stream};

use crate::disk::ignore_deleted;
use crate::machine::Task;
use crate::majority::is_majority;
use crate::node::Node;
use crate::wire::{Chunk, Cursor, Entry, PAGE_ENTRIES_MAX, Request, StreamState, Verb};
use crate::{CHUNK_MAX, Error, Key, Result};

/// How far this node has read one peer's list of changes.
#[derive(Default)]
struct PeerProgress {
    cursor: Cursor,
    /// Changes that the peer has reported and this node has not fetched yet.
    pending: BTreeMap<Key, StreamState>,
    /// Whether the peer was the Raft leader in its last reply.
    is_leader: bool,
}

/// The result of one poll of a peer.
struct Poll {
    progress: PeerProgress,
    sets_at_start: Vec<Vec<u64>>,
    /// Whether the peer was caught up.
    outcome: Result<bool>,
}

impl Node {
    /// Runs the loop. Each peer is polled by its own task, so that an unresponsive peer delays no other.
    pub(crate) async fn repair(self: &Arc<Self>) {
        let mut tasks = BTreeMap::<u64, Task<Poll>>::new();
        let mut progress_by_peer = BTreeMap::<u64, PeerProgress>::new();
        // `voter_sets` holds one set of voters, or the old and the new set during a membership change. `fetched_from` holds the
        // peers from which this node has fetched everything since the voters last changed, and whether each peer was caught up.
        let (mut voter_sets, mut fetched_from) = (Vec::new(), BTreeMap::new());
        // The pause between polls, in *rounds*. A round is the normal interval of the store's background loops. A node that is
        // catching up uses this shorter, growing pause instead of a whole round.
        let backoff = self.backoff(0.03, 0.5).with_factor(1.5);
        let mut pauses = backoff.build();
        loop {
            let (current_sets, peers) = (self.cluster.voters(), self.peers());
            if current_sets != voter_sets {
                (voter_sets, fetched_from, pauses) = (current_sets, BTreeMap::new(), backoff.build());
            }
            let finished: Vec<_> =
                tasks.iter_mut().filter_map(|(peer, task)| Some((*peer, task.try_finish()?))).collect();
            for (peer, result) in finished {
                tasks.remove(&peer);
                let Ok(Poll { progress, sets_at_start, outcome }) = result else { continue };
                progress_by_peer.insert(peer, progress);
                match outcome {
                    Ok(peer_is_caught_up) if sets_at_start == voter_sets => {
                        fetched_from.insert(peer, peer_is_caught_up);
                    }
                    Ok(_) => {}
                    Err(error) => {
                        tracing::debug!(peer, %error, "the store could not fetch everything from this peer")
                    }
                }
            }
            progress_by_peer.retain(|peer, _| peers.contains(peer));
            for peer in peers {
                tasks.entry(peer).or_insert_with(|| {
                    let (node, sets_at_start) = (self.clone(), voter_sets.clone());
                    let mut progress = progress_by_peer.remove(&peer).unwrap_or_default();
                    self.machine.start(Box::pin(async move {
                        let outcome = node.fetch_from_peer(peer, &mut progress).await;
                        Poll { progress, sets_at_start, outcome }
                    }))
                });
            }
            if !self.disk.is_caught_up() && self.has_all_acknowledged_data(&voter_sets, &fetched_from) {
                match self.run_disk_job(|node| node.disk.mark_caught_up()).await {
                    // `backup verify` opens such a store, and its output is for a person.
                    Ok(()) if self.peers().is_empty() => {}
                    Ok(()) => tracing::info!("the store has caught up and counts toward majorities"),
                    Err(error) => tracing::warn!(%error, "the store has caught up but cannot record that"),
                }
            }
            if self.disk.is_caught_up() {
                self.sleep_rounds(1.0).await;
            } else {
                self.back_off(&mut pauses).await;
            }
        }
    }

    /// Whether this node can be sure that it has all acknowledged data. `fetched_from` holds the peers from which it has fetched
    /// everything, and whether each peer was caught up.
    fn has_all_acknowledged_data(&self, voter_sets: &[Vec<u64>], fetched_from: &BTreeMap<u64, bool>) -> bool {
        let me = self.cluster.own_node_id();
        // A learner never counts as caught up. Appends are acknowledged without it, so it might lack data by the time it becomes
        // a voter.
        if !voter_sets.iter().any(|set| set.contains(&me)) {
            return false;
        }
        let has_caught_up_majority =
            |set: &Vec<u64>| is_majority(set, |node| fetched_from.get(node) == Some(&true));
        let has_fetched_from_all =
            |set: &Vec<u64>| set.iter().all(|node| *node == me || fetched_from.contains_key(node));
        if voter_sets.iter().all(has_caught_up_majority) {
            return true;
        }
        // Without a caught-up majority, this node must have fetched from every other voter. Even then the archive might have more
        // data, so this node must also *adopt* the archive's streams, which means adding them to its own list of streams.
        // `request_adoption` starts that, and returns whether it is done. If the archive is unavailable, one caught-up peer is
        // accepted instead of the adoption.
        voter_sets.iter().all(|set| has_caught_up_majority(set) || has_fetched_from_all(set))
            && self.archive.as_ref().is_none_or(|archive| {
                archive.request_adoption()
                    || (archive.is_unavailable(self.pace)
                        && fetched_from.values().any(|peer_is_caught_up| *peer_is_caught_up))
            })
    }

    /// Fetches all that `sources` have or, if there are none, all data that was acknowledged before this call.
    pub(crate) fn catch_up<'a>(self: &'a Arc<Self>, sources: &'a [u64]) -> BoxFuture<'a, Result<()>> {
        let fetch_from = move |peer| async move {
            let is_this_node = peer == self.cluster.own_node_id();
            let is_caught_up = if is_this_node {
                self.disk.is_caught_up()
            } else {
                self.fetch_from_peer(peer, &mut PeerProgress::default()).await?
            };
            match is_caught_up || !sources.is_empty() {
                true => Ok(()),
                false => Err(Error::Unavailable(format!("node {peer} has not caught up"))),
            }
        };
        match sources {
            [] => async move { self.run_until_majority(fetch_from).await.map(drop) }.boxed(),
            _ => try_join_all(sources.iter().copied().map(fetch_from)).map(|all| all.map(drop)).boxed(),
        }
    }

    /// Fetches everything that `peer` has now, and returns whether the peer was caught up. If nothing has changed, this takes
    /// only one request.
    async fn fetch_from_peer(self: &Arc<Self>, peer: u64, progress: &mut PeerProgress) -> Result<bool> {
        let (peer_is_caught_up, mut outcome) = (self.read_changes(peer, progress).await?, Ok(()));
        let (pending, peer_is_leader) = (std::mem::take(&mut progress.pending), progress.is_leader);
        if pending.is_empty() {
            return Ok(peer_is_caught_up);
        }
        progress.pending.clone_from(&pending);
        let apply = |(key, state): (Key, StreamState)| async move {
            (self.machine.now(), self.apply_change(peer, &key, state, peer_is_leader).await, key)
        };
        let mut results = stream::iter(pending).map(apply).buffer_unordered(4);
        while let Some((started_at, result, key)) = results.next().await {
            match ignore_deleted(result) {
                Ok(()) => drop(progress.pending.remove(&key)),
                // Stop if the fetch took as long as the time limit of a call. Each fetch locks its stream, so continuing with an
                // unresponsive peer would block one stream after another from being fetched from other peers.
                Err(timeout_error @ Error::Unavailable(_))
                    if self.machine.elapsed(started_at) >= self.pace.call_timeout =>
                {
                    return Err(timeout_error);
                }
                Err(error) => outcome = Err(error),
            }
        }
        self.run_disk_job(|node| node.disk.sync()).await?;
        outcome.map(|()| peer_is_caught_up)
    }

    /// Reads the peer's new changes into `progress.pending`, and returns whether the peer is caught up.
    async fn read_changes(self: &Arc<Self>, peer: u64, progress: &mut PeerProgress) -> Result<bool> {
        loop {
            let request = Request { cursor: progress.cursor, ..Request::new(Verb::Changes, &Key::default()) };
            let reply = self.ask(peer, request).await?;
            // A peer gets a new `instance_id` whenever it opens its store, and then renumbers its changes and reports them again.
            if reply.cursor.instance_id != progress.cursor.instance_id {
                progress.pending.clear();
            }
            let was_leader = std::mem::replace(&mut progress.is_leader, reply.is_leader);
            if let (Some(archive), true) = (&self.archive, reply.is_leader) {
                // Remember whether the leader has trouble using the archive.
                archive.set_leader_error(reply.archive_error);
                // How much of a stream is archived is taken only from the leader. If this peer has just become the leader, its
                // earlier reports of that were ignored, so read its changes again from the start.
                if !was_leader {
                    progress.cursor = Cursor::default();
                    continue;
                }
            }
            progress.cursor = reply.cursor;
            let is_last_page = reply.entries.len() < PAGE_ENTRIES_MAX;
            for Entry { key, state } in reply.entries {
                let differs = |local: StreamState| {
                    local.end != state.end || (reply.is_leader && local.archived != state.archived)
                };
                // `state()` fails if this node has already deleted the stream. A key can also name a *scope*, a group of streams.
                // A scope has no bytes of its own, so only its deletion matters.
                if self
                    .disk
                    .state(&key)
                    .is_ok_and(|local| state.deleted || (!key.is_scope() && differs(local)))
                {
                    progress.pending.insert(key, state);
                } else {
                    progress.pending.remove(&key);
                }
            }
            if is_last_page {
                return Ok(reply.is_caught_up);
            }
        }
    }

    /// Applies a change that `peer` has reported for one stream: a deletion, a new archived length, or new bytes.
    async fn apply_change(
        self: &Arc<Self>,
        peer: u64,
        key: &Key,
        peer_state: StreamState,
        peer_is_leader: bool,
    ) -> Result<()> {
        let owned_key = key.clone();
        if peer_state.deleted {
            return self.run_disk_job(move |node| node.disk.set_tombstone(&owned_key)).await;
        }
        if peer_is_leader && self.disk.state(key)?.archived != peer_state.archived {
            self.run_disk_job(move |node| node.disk.set_archived(&owned_key, peer_state.archived)).await?;
        }
        match self.fetch_missing_bytes(peer, key, peer_state).await {
            Err(Error::Conflict(_)) => self.resolve_conflict(key, peer_state).await,
            other => other,
        }
    }

    /// Fetches the bytes of a stream that this node lacks. They are requested by their offset in the stream, because the peer
    /// might have split the stream into different pieces in its file (rule S5).
    async fn fetch_missing_bytes(
        self: &Arc<Self>,
        peer: u64,
        key: &Key,
        peer_state: StreamState,
    ) -> Result<()> {
        let _fetch_guard = self.fetch_locks
            [crc32fast::hash(key.path().as_bytes()) as usize % self.fetch_locks.len()]
        .lock()
        .await;
        // The first write is empty. It reveals where this node's copy ends, and can detect a conflict with the peer's copy.
        let mut chunk = Chunk::empty(peer_state.end);
        loop {
            let owned_key = key.clone();
            let write = self.run_disk_job(move |node| {
                let local_end = node.disk.write(&owned_key, peer_state.base, &chunk)?.end.offset;
                let next_length = peer_state.end.offset.saturating_sub(local_end).min(CHUNK_MAX as u64);
                if next_length > 0 {
                    node.disk.check_capacity(&owned_key, next_length)?;
                }
                Ok((local_end, next_length))
            });
            let (local_end, next_length @ 1..) = write.await? else { return Ok(()) };
            chunk = self.ask(peer, Request::read(key, local_end, next_length)).await?.chunk;
            if chunk.bytes.is_empty() {
                return Err(Error::Unavailable(format!(
                    "node {peer} no longer has {key} at byte {local_end}"
                )));
            }
        }
    }

    /// Handles a stream whose bytes differ between this node and a peer. If a majority agrees with the peer, this node's copy is
    /// discarded. Copies can differ if an append reached only a minority, and the writer then sent different bytes for the same
    /// offset.
    async fn resolve_conflict(self: &Arc<Self>, key: &Key, peer_state: StreamState) -> Result<()> {
        // Ask each voter whether it agrees with the peer, by sending it an empty write. Such a write changes no bytes, but fails
        // with a conflict if the voter's checksum differs from the one in `peer_state`.
        let agrees = |voter| async move {
            let reply = self
                .ask_caught_up(voter, Request::write(key, peer_state.base, Chunk::empty(peer_state.end)))
                .await?;
            match reply.state.end.offset >= peer_state.end.offset {
                true => Ok(()),
                false => Err(Error::Unavailable(format!("node {voter} has a shorter copy of {key}"))),
            }
        };
        let key = key.clone();
        match self.run_until_majority(agrees).await {
            Ok(_) => self.run_disk_job(move |node| node.disk.discard_diverged(&key, peer_state)).await,
            // The majority does not confirm the peer's copy. A node that is still catching up ignores the conflict, so that it
            // can finish. A caught-up node returns the error, and so tries again until one of the two copies has been discarded.
            Err(Error::Conflict(_)) if !self.disk.is_caught_up() => Ok(()),
            Err(error) => Err(error),
        }
    }
}
