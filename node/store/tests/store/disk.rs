//! Tests that the store survives crashes and damaged files. The ledger is the file in which a node records the length of each
//! stream.

use crate::farm::{Farm, blob, edit, files, noise};

#[tokio::test]
async fn half_written_appends_lose_no_data() {
    let (mut farm, key) = (Farm::plan(1).without_loops().await, blob("a"));
    for offset in [0, 3] {
        farm.put(1, &key, offset, "abc").await;
        farm.stop(1).await;
        for file in files(&farm.dir(1)) {
            edit(&file, |bytes| bytes.extend_from_within(..12));
        }
        farm.open(1);
        assert!(farm.store(1).status().is_caught_up);
    }
    assert_eq!(farm.get(1, &key).await, b"abcabc");
}

#[tokio::test]
async fn a_damaged_or_lost_ledger_is_rebuilt_from_the_files() {
    let (mut farm, key) = (Farm::plan(1).without_loops().await, blob("a"));
    farm.put(1, &key, 0, "abc").await;
    for lost in [false, true] {
        farm.stop(1).await;
        match lost {
            true => std::fs::remove_file(farm.dir(1).join("ledger")).unwrap(),
            false => edit(&farm.dir(1).join("ledger"), |bytes| bytes[60] ^= 1),
        }
        farm.open(1);
        assert!(!farm.store(1).status().is_caught_up);
        farm.start(1);
        assert_eq!(farm.get(1, &key).await, b"abc");
    }
}

#[tokio::test]
async fn damaged_copies_are_repaired_without_being_read() {
    let (mut farm, key, bytes) = (Farm::plan(2).without_loops().await, blob("a"), noise(1, 2000));
    farm.put(1, &key, 0, &bytes[..1000]).await;
    farm.put(1, &key, 1000, &bytes[1000..]).await;
    for (node, offset) in [(1, 500), (2, 1500)] {
        edit(&farm.file(node, &key), |bytes| bytes[offset] ^= 1);
        farm.start(node);
    }
    farm.holds(1, &key, &bytes).await;
    farm.holds(2, &key, &bytes).await;
}

#[tokio::test]
async fn a_stream_is_truncated_only_when_every_node_reports_the_data_missing() {
    let (mut farm, key, bytes) = (Farm::plan(3).without_loops().await, blob("a"), noise(1, 2000));
    farm.stop(3).await;
    farm.put(1, &key, 0, &bytes[..1000]).await;
    farm.put(1, &key, 1000, &bytes[1000..]).await;
    for node in [1, 2] {
        edit(&farm.file(node, &key), |bytes| bytes[1500] ^= 1);
        farm.start(node);
    }
    assert_unavailable!(farm.store(1).read(&key, 1000, 9));
    assert_eq!(retrying!(farm.store(1).list("a")).unwrap()[0].length, 2000);
    farm.start(3);
    until!(farm.store(1).replicate_longest_copy(&key).await == Ok(1000));
    farm.put(1, &key, 1000, &bytes[1000..]).await;
    assert_eq!(farm.get(2, &key).await, bytes);
    retrying!(farm.store(1).delete_stream(&key)).unwrap();
    until!((1..=3).all(|node| files(&farm.dir(node).join("streams")).is_empty()));
}

#[tokio::test]
async fn the_ledger_does_not_grow_with_appends() {
    let (mut farm, key) = (Farm::plan(1).without_loops().await, blob("a"));
    for offset in 0..220 {
        farm.put(1, &key, offset, "x").await;
    }
    retrying!(farm.store(1).delete_scope("b")).unwrap();
    farm.start(1);
    until!(farm.dir(1).join("ledger").metadata().unwrap().len() < 1000);
    farm.put(1, &key, 220, "x").await;
    farm.stop(1).await;
    farm.open(1);
    assert_eq!(farm.get(1, &key).await, [b'x'; 221]);
    assert!(farm.store(1).is_deleted("b"));
}
