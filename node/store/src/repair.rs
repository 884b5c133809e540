//! The session store's repair loop: it polls the other voters for changed streams (append-only files) and fetches the bytes that
//! this node lacks. It also decides when a new or emptied node is caught up, which means that it has all acknowledged data and
//! may count towards majorities (rule S4 in docs/protocol.md).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::disk::unless_deleted;
use crate::majority::is_majority;
use crate::node::Node;
use crate::wire::{Chunk, Cursor, Entry, PAGE, Request, State, Verb};
use crate::{CHUNK_MAX, Error, Key, Result};

/// How far this node has read one peer's list of changes.
#[derive(Default)]
struct PeerProgress {
    cursor: Cursor,
    /// Changes that the peer has reported and this node has not fetched yet.
    wanted: BTreeMap<Key, State>,
    leads: bool,
}

impl Node {
    /// Runs the loop. Each peer is polled by its own task, so that an unresponsive peer delays no other.
    pub(crate) async fn repair(self: &Arc<Self>) {
        let (mut rounds, mut busy) = (JoinSet::new(), BTreeSet::new());
        let mut progress_by_peer = BTreeMap::<u64, PeerProgress>::new();
        // The peers that this node has caught up with under these voters, and whether they were caught up themselves.
        let (mut voters, mut reached) = (Vec::new(), BTreeMap::new());
        let mut pause = 0.02;
        loop {
            let (now, peers) = (self.cluster.voters(), self.peers());
            if now != voters {
                (voters, reached, pause) = (now, BTreeMap::new(), 0.02);
            }
            while let Some(Ok((peer, progress, voters_then, outcome))) = rounds.try_join_next() {
                busy.remove(&peer);
                progress_by_peer.insert(peer, progress);
                match outcome {
                    Ok(whole) if voters_then == voters => drop(reached.insert(peer, whole)),
                    Ok(_) => {}
                    Err::<_, Error>(error) => tracing::debug!(peer, %error, "the store's repair is not done"),
                }
            }
            progress_by_peer.retain(|peer, _| peers.contains(peer));
            for peer in peers.into_iter().filter(|peer| busy.insert(*peer)) {
                let (node, voters) = (self.clone(), voters.clone());
                let mut progress = progress_by_peer.remove(&peer).unwrap_or_default();
                rounds.spawn(async move {
                    let outcome = node.round(peer, &mut progress).await;
                    (peer, progress, voters, outcome)
                });
            }
            if !self.disk.is_caught_up() && self.has_all(&voters, &reached) {
                match self.work(|node| node.disk.mark_caught_up()).await {
                    Ok(()) => tracing::info!("the store has caught up and counts toward majorities"),
                    Err(error) => tracing::warn!(%error, "the store has caught up but cannot record that"),
                }
            }
            pause = f64::min(pause * 1.5, 0.5);
            self.rest(if self.disk.is_caught_up() { 1.0 } else { pause }).await;
        }
    }

    /// Whether this node can be sure that it has all acknowledged data. `reached` holds the peers that it has fetched everything
    /// from, and whether each was caught up itself.
    fn has_all(&self, voters: &[Vec<u64>], reached: &BTreeMap<u64, bool>) -> bool {
        let me = self.cluster.me();
        // A learner is never caught up: appends are acknowledged without it, so it may lack data by the time it becomes a voter.
        if !voters.iter().any(|set| set.contains(&me)) {
            return false;
        }
        let has_caught_up_majority =
            |set: &Vec<u64>| is_majority(set, |node| reached.get(node) == Some(&true));
        let all_reached = |set: &Vec<u64>| set.iter().all(|node| *node == me || reached.contains_key(node));
        if voters.iter().all(has_caught_up_majority) {
            return true;
        }
        // No node has more data, but the archive (the copy in object storage) may. An unavailable archive is skipped only if some
        // peer is caught up.
        voters.iter().all(|set| has_caught_up_majority(set) || all_reached(set))
            && self.archive.as_ref().is_none_or(|archive| {
                archive.request_adoption()
                    || (archive.is_unavailable(self.pace) && reached.values().any(|whole| *whole))
            })
    }

    /// Fetches all that was acknowledged before now.
    pub(crate) fn catch_up(self: &Arc<Self>) -> BoxFuture<'_, Result<()>> {
        let each = move |peer| async move {
            let own = peer == self.cluster.me();
            match if own {
                self.disk.is_caught_up()
            } else {
                self.round(peer, &mut PeerProgress::default()).await?
            } {
                true => Ok(()),
                false => Err(Error::Unavailable(format!("node {peer} has not caught up"))),
            }
        };
        async move { self.majority(each).await.map(drop) }.boxed()
    }

    /// Fetches all that `peer` has now, and returns whether the peer was caught up. This takes one message if nothing has
    /// changed.
    async fn round(self: &Arc<Self>, peer: u64, progress: &mut PeerProgress) -> Result<bool> {
        let (whole, mut outcome) = (self.follow(peer, progress).await?, Ok(()));
        let (wanted, leads) = (std::mem::take(&mut progress.wanted), progress.leads);
        if wanted.is_empty() {
            return Ok(whole);
        }
        progress.wanted.clone_from(&wanted);
        let take = |(key, state): (Key, State)| async move {
            (Instant::now(), self.pull(peer, &key, state, leads).await, key)
        };
        let mut pulls = stream::iter(wanted).map(take).buffer_unordered(4);
        while let Some((began, result, key)) = pulls.next().await {
            match unless_deleted(result) {
                Ok(()) => drop(progress.wanted.remove(&key)),
                // Stop after a timeout. Otherwise an unresponsive peer would hold the lock of one stream after another, and block
                // fetches from other peers.
                Err(silent @ Error::Unavailable(_)) if began.elapsed() >= self.pace.call => {
                    return Err(silent);
                }
                Err(error) => outcome = Err(error),
            }
        }
        self.work(|node| node.disk.sync()).await?;
        outcome.map(|()| whole)
    }

    /// Reads the peer's new changes into `progress.wanted`, and returns whether the peer is caught up.
    async fn follow(self: &Arc<Self>, peer: u64, progress: &mut PeerProgress) -> Result<bool> {
        loop {
            let request = Request { cursor: progress.cursor, ..Request::new(Verb::Changes, &Key::default()) };
            let reply = self.ask(peer, request).await?;
            if reply.cursor.life != progress.cursor.life {
                progress.wanted.clear();
            }
            let led = std::mem::replace(&mut progress.leads, reply.leads);
            if let (Some(archive), true) = (&self.archive, reply.leads) {
                archive.set_leader_error(reply.archive_error);
                // Only the leader's archived lengths count. The peer has just become leader, so read its changes again from the
                // start.
                if !led {
                    progress.cursor = Cursor::default();
                    continue;
                }
            }
            progress.cursor = reply.cursor;
            let is_last = reply.entries.len() < PAGE;
            for Entry { key, state } in reply.entries {
                let differs =
                    |own: State| own.end != state.end || (reply.leads && own.archived != state.archived);
                if self.disk.state(&key).is_ok_and(|own| state.deleted || (!key.is_scope() && differs(own))) {
                    progress.wanted.insert(key, state);
                } else {
                    progress.wanted.remove(&key);
                }
            }
            if is_last {
                return Ok(reply.whole);
            }
        }
    }

    async fn pull(self: &Arc<Self>, peer: u64, key: &Key, theirs: State, leads: bool) -> Result<()> {
        let name = key.clone();
        if theirs.deleted {
            return self.work(move |node| node.disk.set_tombstone(&name)).await;
        }
        if leads && self.disk.state(key)?.archived != theirs.archived {
            self.work(move |node| node.disk.set_archived(&name, theirs.archived)).await?;
        }
        match self.copy(peer, key, theirs).await {
            Err(Error::Conflict(_)) => self.resolve_conflict(key, theirs).await,
            other => other,
        }
    }

    /// Fetches the bytes that this node lacks. It asks by offset, since the peer may have split the bytes differently in its file
    /// (rule S5).
    async fn copy(self: &Arc<Self>, peer: u64, key: &Key, theirs: State) -> Result<()> {
        let _turn =
            self.pulls[crc32fast::hash(key.path().as_bytes()) as usize % self.pulls.len()].lock().await;
        let mut chunk = Chunk::empty(theirs.end);
        loop {
            let name = key.clone();
            let write = self.work(move |node| {
                let has = node.disk.write(&name, theirs.base, &chunk)?.end.offset;
                let next = theirs.end.offset.saturating_sub(has).min(CHUNK_MAX as u64);
                if next > 0 {
                    node.disk.check_capacity(&name, next)?;
                }
                Ok((has, next))
            });
            let (has, next @ 1..) = write.await? else { return Ok(()) };
            chunk = self.ask(peer, Request::read(key, has, next)).await?.chunk;
            if chunk.bytes.is_empty() {
                return Err(Error::Unavailable(format!("node {peer} no longer has {key} at byte {has}")));
            }
        }
    }

    /// Discards this node's copy if a majority has the peer's different bytes. Copies can differ if a writer sent other bytes
    /// after an append that reached only a minority.
    async fn resolve_conflict(self: &Arc<Self>, key: &Key, theirs: State) -> Result<()> {
        let agrees = |peer| async move {
            let reply =
                self.ask_caught_up(peer, Request::write(key, theirs.base, Chunk::empty(theirs.end))).await?;
            match reply.state.end.offset >= theirs.end.offset {
                true => Ok(()),
                false => Err(Error::Unavailable(format!("node {peer} has a shorter copy of {key}"))),
            }
        };
        let key = key.clone();
        match self.majority(agrees).await {
            Ok(_) => self.work(move |node| node.disk.discard_diverged(&key, theirs)).await,
            // The conflict is not worth delaying a new node. A caught-up node tries again until one of the two copies has been
            // discarded.
            Err(Error::Conflict(_)) if !self.disk.is_caught_up() => Ok(()),
            Err(error) => Err(error),
        }
    }
}
