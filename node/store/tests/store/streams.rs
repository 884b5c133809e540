//! Tests of the store's streams: legal names, size limits, and the cost of operations.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::{StreamExt, stream};
use stratavore_store::{CHUNK_MAX, Error, Key, Timing};

use crate::farm::{Farm, blob, is_long, journal, noise};

#[tokio::test]
async fn an_unused_store_makes_no_file_and_no_call() {
    let mut farm = Farm::plan(3);
    farm.world().unused = true;
    farm.start(1);
    let store = farm.store(1);
    assert_eq!(store.scopes().await, Ok(vec![]));
    assert_eq!(store.search("x", 1).await, Ok(vec![]));
    assert_eq!(store.replicate_longest_copy(&blob("a")).await, Ok(0));
    assert_unavailable!(store.append(&blob("a"), 0, "x".into()));
    assert!(store.status().is_caught_up && !farm.dir(1).exists());
    assert_eq!(farm.world().calls, 0);
}

#[tokio::test]
async fn odd_names_work_and_bad_input_is_refused() {
    let farm = Farm::plan(1).without_loops().await;
    let (store, long) = (farm.store(1), "x".repeat(128));
    for name in ["", "a/b", "ä", "a b", &format!("{long}x")] {
        assert!(matches!(store.delete_scope(name).await, Err(Error::Invalid(_))));
        assert!(matches!(store.delete_stream(&Key::new("a", 0, name)).await, Err(Error::Invalid(_))));
        assert!(matches!(store.append(&blob(name), 0, "x".into()).await, Err(Error::Invalid(_))));
    }
    assert!(matches!(
        store.append(&blob("a"), 0, vec![0; CHUNK_MAX + 1].into()).await,
        Err(Error::Invalid(_))
    ));
    for name in [".", "..", &long] {
        let key = Key::new(name, u64::MAX, name);
        farm.put(1, &key, 0, "abc").await;
        assert_eq!(retrying!(store.read(&key, 1, 1)).unwrap(), "b");
        assert_eq!(retrying!(store.read(&key, u64::MAX, 1)).unwrap(), "");
        assert_eq!(retrying!(store.append(&key, u64::MAX, "x".into())), Ok(3));
    }
    for message in [&b""[..], b"\x02", b"\x01\xff", b"\x01\x08\x63"] {
        assert!(
            String::from_utf8_lossy(&store.handle_request(message.into()).await).contains("not understood")
        );
    }
    assert_eq!(retrying!(store.scopes()).unwrap(), [".", "..", &long]);
}

#[tokio::test]
async fn futures_are_small_and_implement_send() {
    fn check(future: impl Future + Send) {
        assert!(size_of_val(&future) <= 1024, "{}", size_of_val(&future));
    }
    let (farm, key) = (Farm::plan(1).without_loops().await, blob("a"));
    let store = farm.store(1);
    check(store.run());
    check(store.handle_request(Bytes::new()));
    check(store.replicate_longest_copy(&key));
    check(store.read(&key, 0, 1));
    check(store.scopes());
    check(store.delete_scope("a"));
    check(store.search("a", 1));
    check(store.initialize());
    check(store.replicate_to_majority_of(&[1]));
}

#[tokio::test]
async fn a_frozen_node_does_not_block_appends_or_reads() {
    let mut farm = Farm::plan(3);
    farm.pace.call_timeout = Duration::from_secs(3600);
    let farm = farm.running().await;
    farm.world().frozen.insert(1);
    let (key, bytes) = (blob("a"), noise(1, 2_500_000));
    let work = async {
        for (number, piece) in bytes.chunks(50_000).enumerate() {
            farm.put(2, &key, number as u64 * 50_000, piece).await;
        }
        assert!(farm.get(3, &key).await == bytes);
    };
    tokio::time::timeout(Duration::from_secs(120), work).await.unwrap();
}

#[tokio::test]
async fn blobs_are_refused_before_journals_and_deleting_makes_room() {
    let mut farm = Farm::plan(1);
    farm.bytes_max = 80_000;
    let farm = farm.without_loops().await;
    let (store, more) = (farm.store(1), Bytes::from(noise(2, 6000)));
    farm.put(1, &blob("a"), 0, noise(1, 79_000)).await;
    let refusal = retrying!(store.append(&blob("b"), 0, more.clone()));
    assert!(matches!(refusal, Err(Error::Full(why)) if why.contains("sessions.bytes_max")));
    farm.put(1, &journal("b"), 0, &more).await;
    assert!(matches!(retrying!(store.append(&journal("b"), 6000, more.clone())), Err(Error::Full(_))));
    assert_eq!(retrying!(store.replicate_longest_copy(&blob("a"))), Ok(79_000));
    retrying!(store.delete_scope("a")).unwrap();
    farm.put(1, &blob("b"), 0, &more).await;
}

#[tokio::test]
async fn many_streams_are_listed_in_pages_and_cause_no_extra_calls_when_idle() {
    let count = if is_long() { 2500 } else { 1010 };
    let mut farm = Farm::plan(1).in_memory().without_loops().await;
    let keys = (0..count).flat_map(|number| [blob(&format!("s{number}")), Key::new("big", number, "pack")]);
    let shared = &farm;
    let put = |key| async move { assert_eq!(shared.put(1, &key, 0, "x").await, 1) };
    stream::iter(keys).for_each_concurrent(32, put).await;
    farm.pace.round_interval = Duration::from_millis(200);
    farm.world().voters = vec![vec![1, 2]];
    farm.start(2);
    farm.whole().await;
    farm.rounds(1).await;
    let (calls, began) = (farm.world().calls, Instant::now());
    farm.rounds(3).await;
    assert!(farm.world().calls - calls <= began.elapsed().as_millis() as usize / 200 + 2);
    farm.world().voters = vec![vec![2]];
    assert_eq!(retrying!(farm.store(2).list("big")).unwrap().len() as u64, count);
    assert_eq!(retrying!(farm.store(2).scopes()).unwrap().len() as u64, count + 1);
}

/// Prints the append times; they are not asserted.
#[tokio::test]
async fn twenty_writers_and_a_large_blob_with_default_timing() {
    let mut farm = Farm::plan(3);
    farm.pace = Timing::default();
    let farm = &farm.running().await;
    let (lines, mebibytes) = if is_long() { (200, 256) } else { (3, 2) };
    let write = |number: u64| async move {
        let (key, mut times) = (journal(&format!("s{number}")), Vec::new());
        for line in 0..lines {
            let began = Instant::now();
            farm.put(1 + number % 3, &key, line * 200, format!("{line:199}\n")).await;
            times.push(began.elapsed());
        }
        times
    };
    let mut times = futures::future::join_all((0..20).map(write)).await.concat();
    times.sort();
    println!("append: p50 {:?}, p99 {:?}", times[times.len() / 2], times[times.len() * 99 / 100]);
    let (bytes, began) = (noise(1, mebibytes << 20), Instant::now());
    farm.put(1, &blob("a"), 0, &bytes).await;
    println!("{mebibytes} MiB: {:?}", began.elapsed());
    assert!(farm.get(2, &blob("a")).await == bytes);
}
