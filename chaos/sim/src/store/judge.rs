//! What a person would ask: is every acknowledged byte still there and unchanged, does a deletion hold, and does the store work again after
//! the faults? A restore excuses every loss. An accepted loss excuses only the bytes that none of the answering voters had.

use std::fs;
use std::time::Duration;

use bytes::{Buf, Bytes};
use stratavore_store::{Error, JOURNAL, Key};

use super::STREAMS;
use super::cluster::World;

/// How long the cluster may take to recover once the faults have ended.
const RECOVERY_MAX: Duration = Duration::from_secs(120);

/// What the store has promised about one stream.
#[derive(Clone)]
pub(super) struct Promise {
    stream: usize,
    pub(super) key: Key,
    length: u64,
    pub(super) is_deletion_asked: bool,
    is_deleted: bool,
    /// How often a loss was excused. An answer to a request from before that proves and promises nothing.
    excuses: u32,
}

impl Promise {
    pub(super) fn new(stream: usize) -> Self {
        let key = Key::new(format!("s{stream}"), 1, if stream.is_multiple_of(2) { JOURNAL } else { "pack" });
        Self { stream, key, length: 0, is_deletion_asked: false, is_deleted: false, excuses: 0 }
    }
}

pub(super) enum Answer {
    Stored(u64),
    Listed(u64),
    Read { from: u64, bytes: Bytes },
    Deleted,
}

/// The bytes that belong at this place of the stream. They do not compress.
pub(super) fn content(stream: usize, from: u64, length: u64) -> Bytes {
    let byte = |offset: u64| {
        let mixed = (offset ^ (stream as u64) << 40).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (mixed ^ mixed >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9).to_be_bytes()[0]
    };
    (from..from + length).map(byte).collect()
}

/// Compares an answer with what had been promised `before` the request.
pub(super) fn check_answer(world: &World, before: &Promise, node: u64, answer: Answer) {
    let Promise { stream, key, length: promised, .. } = before;
    if let Answer::Read { from, bytes } = &answer
        && *bytes != content(*stream, *from, bytes.len() as u64)
    {
        return world.fail("unchanged", format!("node {node} reads other bytes of {key} from {from} on"));
    }
    if world.state().promises[*stream].excuses != before.excuses {
        return;
    }
    let seen = match answer {
        Answer::Deleted => {
            world.state().promises[*stream].is_deleted = true;
            return world.count("deletion");
        }
        Answer::Listed(0) if world.state().promises[*stream].is_deletion_asked => return,
        _ if before.is_deleted => return world.fail("deleted", format!("node {node} still has {key}")),
        Answer::Stored(length) => {
            world.state().promises[*stream].length = length;
            world.count("acknowledged");
            length
        }
        Answer::Listed(length) => length,
        Answer::Read { from, bytes } if bytes.is_empty() => from,
        Answer::Read { .. } => return world.count("read"),
    };
    if seen < *promised {
        world.fail(
            "kept",
            format!("node {node} finds at most {seen} bytes of {key}, but {promised} were acknowledged"),
        );
    }
}

/// How much of a stream a voter has on its disk.
pub(super) struct Copy {
    pub(super) node: u64,
    stream: usize,
    length: u64,
}

/// Reads the voters' files by the format in docs/internals/disk.md, so as not to take the store's word for it.
pub(super) fn copies(world: &World) -> Vec<Copy> {
    let (voters, mut copies) = (world.state().all_voters(), Vec::new());
    for (node, stream) in voters.into_iter().flat_map(|node| (0..STREAMS).map(move |stream| (node, stream))) {
        let file = fs::read(world.dir(node).join("streams").join(Promise::new(stream).key.path()))
            .unwrap_or_default();
        let (mut rest, mut length) = (&file[..], 0);
        while let Some((mut head, tail)) = rest.split_at_checked(28) {
            let offset = head.get_u64_le();
            let [_, piece_bytes, _, frame_bytes] = [(); 4].map(|()| head.get_u32_le());
            (rest, length) =
                (tail.get(frame_bytes as usize..).unwrap_or_default(), offset + u64::from(piece_bytes));
        }
        copies.push(Copy { node, stream, length });
    }
    copies
}

/// Gives up what none of the `surviving` copies has.
pub(super) fn excuse(world: &World, surviving: &[Copy]) {
    let mut lost = Vec::new();
    for promise in &mut world.state().promises {
        let longest =
            surviving.iter().filter(|copy| copy.stream == promise.stream).map(|copy| copy.length).max();
        let length = promise.length.min(longest.unwrap_or(0));
        lost.extend(
            (length < promise.length && !surviving.is_empty() && !promise.is_deletion_asked)
                .then(|| promise.key.clone()),
        );
        (promise.length, promise.is_deleted, promise.excuses) = (length, false, promise.excuses + 1);
    }
    lost.into_iter().for_each(|key| world.tell("tail given up", key));
}

/// Waits for the cluster to settle. Then every stream must be whole and writable through every node, whichever one voter is down.
pub(super) async fn check_recovery(world: &World) {
    let deadline = world.executor.now() + RECOVERY_MAX;
    loop {
        let (voters, is_busy) = {
            let state = world.state();
            (state.all_voters(), state.is_operator_busy || !state.dead.is_empty())
        };
        let behind: Vec<_> = voters.iter().filter(|voter| !world.is_caught_up(**voter)).collect();
        if !is_busy && behind.is_empty() {
            break;
        }
        if world.executor.now() > deadline {
            let task = if is_busy { ", and the operator's removal does not go through" } else { "" };
            return world.fail("usable", format!("of the voters {voters:?}, {behind:?} do not count{task}"));
        }
        world.sleep_ms(500, 501).await;
    }
    world.state().are_writers_stopped = true;
    world.sleep_ms(20_000, 20_001).await;
    let voters = world.state().all_voters();
    for down in &voters {
        if voters.len() > 1 {
            world.kill(*down);
        }
        for stream in 0..STREAMS {
            check_stream(world, stream).await;
        }
        world.start(*down);
    }
}

async fn check_stream(world: &World, stream: usize) {
    let before = world.state().promises[stream].clone();
    let Some(node) = world.any_running_node() else { return };
    let key = before.key.clone();
    let read_and_append = world.at(node, |store| async move {
        let mut all = Vec::new();
        loop {
            match store.read(&key, all.len() as u64, usize::MAX).await? {
                bytes if bytes.is_empty() => break,
                bytes => all.extend_from_slice(&bytes),
            }
        }
        let end = all.len() as u64;
        Ok((store.append(&key, end, content(stream, end, 1)).await?, Bytes::from(all)))
    });
    match read_and_append.await {
        Some(Ok((length, bytes))) => {
            check_answer(world, &before, node, Answer::Listed(bytes.len() as u64));
            check_answer(world, &before, node, Answer::Read { from: 0, bytes });
            check_answer(world, &before, node, Answer::Stored(length));
        }
        Some(Err(Error::Deleted)) if before.is_deletion_asked => {}
        other => world.fail(
            "usable",
            format!("node {node} answers for {}: {:?}", before.key, other.and_then(Result::err)),
        ),
    }
}
