//! Shares work on many files among the machine's cores.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;

use crate::error::Result;
use crate::git::join_thread;

/// More threads mostly wait for each other in the file system.
const THREADS_MAX: usize = 8;

/// Calls `work` with chunks of `items`, and joins the results in their order. `report` runs on the caller's thread, with the number of
/// items that are done.
pub(crate) fn map_chunks<T: Sync, R: Send>(
    items: &[T],
    chunk_size: usize,
    report: &dyn Fn(usize),
    work: impl Fn(&[T]) -> Result<Vec<R>> + Sync,
) -> Result<Vec<R>> {
    let chunks = Vec::from_iter(items.chunks(chunk_size));
    let next = AtomicUsize::new(0);
    let done = AtomicUsize::new(0);
    let run = |report: &dyn Fn(usize)| {
        let mut results = Vec::new();
        while let number = next.fetch_add(1, Relaxed)
            && let Some(chunk) = chunks.get(number)
        {
            results.push((number, work(chunk).inspect_err(|_| next.store(chunks.len(), Relaxed))));
            report(done.fetch_add(chunk.len(), Relaxed) + chunk.len());
        }
        results
    };
    let threads = thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX).min(chunks.len());
    let mut results = thread::scope(|scope| {
        let start = |_| thread::Builder::new().spawn_scoped(scope, || run(&|_| ())).ok();
        let others = Vec::from_iter((1..threads).filter_map(start));
        Vec::from_iter(run(report).into_iter().chain(others.into_iter().flat_map(join_thread)))
    });
    results.sort_by_key(|(number, _)| *number);
    let mut all = Vec::new();
    for (_, result) in results {
        all.append(&mut result?);
    }
    Ok(all)
}

/// Runs `second` on another thread.
pub(crate) fn both<A, B: Send>(first: impl FnOnce() -> A, second: impl FnOnce() -> B + Send) -> (A, B) {
    thread::scope(|scope| {
        let other = scope.spawn(second);
        (first(), join_thread(other))
    })
}
