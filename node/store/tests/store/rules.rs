//! Tests of three rules in docs/internals/protocol.md. S3: only an explicit deletion removes a stream, and it is final. S4: every operation
//! needs a majority of nodes that have caught up with all acknowledged data. S5: copies of a stream are compared by their bytes,
//! however those were split into appends.

use stratavore_store::{Error, Removal, StreamInfo};

use crate::farm::{Farm, blob, files, journal, noise};

/// Nodes 1 and 2 have a line; node 3 counts as caught up but has not received it.
async fn with_a_lagging_node() -> Farm {
    let mut farm = Farm::plan(3).without_loops().await;
    farm.stop(3).await;
    farm.put(1, &journal("a"), 0, "line\n").await;
    farm.open(3);
    farm
}

#[tokio::test]
async fn s3_a_node_that_missed_a_deletion_does_not_undo_it() {
    let mut farm = Farm::plan(3).running().await;
    for key in [journal("a"), journal("b"), blob("b")] {
        farm.put(1, &key, 0, "#line\n").await;
        farm.holds(3, &key, "#line\n").await;
    }
    farm.stop(3).await;
    retrying!(farm.store(1).delete_scope("a")).unwrap();
    retrying!(farm.store(1).delete_stream(&blob("b"))).unwrap();
    farm.stop(1).await;
    farm.stop(2).await;
    farm.start(2);
    farm.open(3);
    let store = farm.store(3);
    assert!(!store.is_deleted("a"));
    assert_eq!(retrying!(store.scopes()).unwrap(), ["b"]);
    assert_eq!(retrying!(store.list("a")), Err(Error::Deleted));
    assert_eq!(retrying!(store.list("b")).unwrap(), [StreamInfo { key: journal("b"), length: 6 }]);
    for key in [journal("a"), blob("a"), blob("b")] {
        assert_eq!(retrying!(store.read(&key, 0, 9)), Err(Error::Deleted));
        assert_eq!(retrying!(store.replicate_longest_copy(&key)), Err(Error::Deleted));
        assert_eq!(retrying!(store.append(&key, 0, "#".into())), Err(Error::Deleted));
    }
    for node in 1..=3 {
        farm.start(node);
        until!(files(&farm.dir(node).join("streams")) == [farm.file(node, &journal("b"))]);
        assert!(farm.store(node).is_deleted("a") && !farm.store(node).is_deleted("b"));
    }
    retrying!(store.delete_scope("a")).unwrap();
}

#[tokio::test]
async fn s3_a_stream_that_only_one_node_has_is_not_deleted() {
    let mut farm = with_a_lagging_node().await;
    for node in [2, 3] {
        farm.stop(node).await;
        farm.wipe(node);
    }
    (1..=3).for_each(|node| farm.start(node));
    assert_eq!(farm.get(3, &journal("a")).await, b"line\n");
}

#[tokio::test]
async fn s4_a_minority_acknowledges_nothing() {
    let mut farm = Farm::plan(3).without_loops().await;
    farm.stop(2).await;
    farm.stop(3).await;
    assert_unavailable!(farm.store(1).append(&journal("a"), 0, "line\n".into()));
    assert_unavailable!(farm.store(1).list("a"));
    assert_unavailable!(farm.store(1).delete_scope("a"));
}

#[tokio::test]
async fn s4_reading_asks_a_majority_and_replicate_longest_copy_writes_back() {
    let mut farm = with_a_lagging_node().await;
    farm.stop(1).await;
    assert_eq!(farm.get(3, &journal("a")).await, b"line\n");
    assert_eq!(retrying!(farm.store(3).list("a")).unwrap()[0].length, 5);
    assert_eq!(farm.held(3, &journal("a")), None);
    assert_eq!(retrying!(farm.store(3).replicate_longest_copy(&journal("a"))), Ok(5));
    assert_eq!(farm.held(3, &journal("a")).unwrap(), b"line\n");
}

#[tokio::test]
async fn s4_a_wiped_node_counts_only_after_catching_up() {
    for while_running in [false, true] {
        let mut farm = with_a_lagging_node().await;
        farm.stop(2).await;
        if !while_running {
            farm.stop(1).await;
        }
        farm.wipe(1);
        // The store looks unused while a node replays its Raft log.
        farm.world().unused = true;
        farm.start(1);
        farm.rounds(3).await;
        farm.world().unused = false;
        assert_unavailable!(farm.store(3).list("a"));
        assert_unavailable!(farm.store(3).replicate_longest_copy(&journal("a")));
        assert_unavailable!(farm.store(1).append(&journal("b"), 0, "x".into()));
        until!(!farm.store(1).status().is_caught_up);
        farm.open(2);
        farm.whole().await;
        farm.stop(2).await;
        assert_eq!(farm.get(3, &journal("a")).await, b"line\n");
    }
}

#[tokio::test]
async fn s4_one_voter_grows_to_three_and_learners_do_not_count_as_caught_up() {
    let mut farm = Farm::plan(1);
    (1..=3).for_each(|node| farm.start(node));
    farm.put(2, &blob("a"), 0, "one").await;
    farm.holds(3, &blob("a"), "one").await;
    farm.rounds(5).await;
    assert!(!farm.store(3).status().is_caught_up);
    farm.stop(2).await;
    farm.stop(3).await;
    farm.put(1, &blob("a"), 3, "two").await;
    farm.world().voters = vec![vec![1], vec![1, 2, 3]];
    assert_unavailable!(farm.store(1).append(&blob("a"), 6, "three".into()));
    (2..=3).for_each(|node| farm.start(node));
    farm.whole().await;
    farm.world().voters.remove(0);
    farm.stop(1).await;
    assert_eq!(farm.get(3, &blob("a")).await, b"onetwo");
}

#[tokio::test]
async fn s4_remaining_voters_get_all_data_before_others_are_removed() {
    let farm = with_a_lagging_node().await;
    retrying!(farm.store(1).replicate_to_majority_of(&[3])).unwrap();
    farm.world().voters = vec![vec![3]];
    assert_eq!(farm.get(3, &journal("a")).await, b"line\n");
}

#[tokio::test]
async fn s4_writes_pause_from_the_check_of_a_removal_until_the_voters_change() {
    let mut farm = Farm::plan(3);
    farm.pace.max_wait *= 25;
    let mut farm = farm.without_loops().await;
    assert_eq!(retrying!(farm.store(1).prepare_removal(3, false)), Ok(Removal::Lossless));
    farm.stop(1).await;
    assert_unavailable!(farm.store(2).append(&journal("a"), 0, "line\n".into()));
    farm.world().voters = vec![vec![2]];
    assert_eq!(farm.store(2).append(&journal("a"), 0, "line\n".into()).await, Ok(5));
}

#[tokio::test]
async fn s4_an_accepted_loss_keeps_what_any_answering_voter_has() {
    let mut farm = with_a_lagging_node().await;
    for node in [2, 3] {
        farm.stop(node).await;
        farm.wipe(node);
    }
    farm.open(3);
    let store = farm.store(3);
    until!(store.prepare_removal(2, false).await == Ok(Removal::AtRisk { silent: vec![2] }));
    assert_eq!(store.prepare_removal(4, false).await, Ok(Removal::Lossless), "node 4 has no vote");
    until!(store.prepare_removal(2, true).await == Ok(Removal::LossAccepted { silent: vec![2] }));
    farm.world().voters = vec![vec![3]];
    farm.start(3);
    assert_eq!(farm.get(3, &journal("a")).await, b"line\n");
}

#[tokio::test]
async fn s4_first_use_with_a_node_down_needs_a_call_to_initialize() {
    let mut farm = Farm::plan(3);
    (1..=2).for_each(|node| farm.start(node));
    assert_unavailable!(farm.store(1).scopes());
    retrying!(farm.store(2).initialize()).unwrap();
    farm.put(1, &blob("a"), 0, "x").await;
    farm.start(3);
    farm.whole().await;
}

#[tokio::test]
async fn s5_a_repeated_append_may_be_longer_but_not_different() {
    let mut farm = with_a_lagging_node().await;
    let (store, key) = (farm.store(3), journal("a"));
    assert!(matches!(retrying!(store.append(&key, 0, "lime\nmore".into())), Err(Error::Conflict(_))));
    assert_eq!(farm.held(3, &key), None);
    farm.stop(1).await;
    assert_eq!(retrying!(store.append(&key, 0, "line\nmo".into())), Ok(7));
    assert_eq!(retrying!(store.append(&key, 1, "in".into())), Ok(7));
    assert_eq!(retrying!(store.append(&key, 6, "ore".into())), Ok(9));
    assert_eq!(retrying!(store.append(&key, 10, "gap".into())), Ok(9));
    assert_eq!(farm.get(2, &key).await, b"line\nmore");
}

#[tokio::test]
async fn s5_merged_appends_reach_a_lagging_node_and_are_not_fetched_repeatedly() {
    let mut farm = Farm::plan(3).running().await;
    let (key, bytes) = (blob("a"), noise(1, 40_000));
    for (number, piece) in bytes.chunks(1000).enumerate() {
        farm.put(1, &key, number as u64 * 1000, piece).await;
        if number == 6 {
            farm.holds(3, &key, &bytes[..7000]).await;
            farm.stop(3).await;
        }
    }
    // Each separately stored append adds 38 bytes, so the size shows that the appends were merged.
    until!((1..=2).all(|node| farm.store(node).status().bytes < 40_000 + 18 * 38));
    farm.start(3);
    farm.holds(3, &key, &bytes).await;
    until!({
        farm.world().calls = 0;
        farm.world().bytes = 0;
        until!(farm.world().calls >= 30);
        let world = farm.world();
        world.bytes < world.calls * 150
    });
}

#[tokio::test]
async fn s5_a_differing_copy_of_the_same_length_is_replaced_by_the_majority_copy() {
    let mut farm = with_a_lagging_node().await;
    farm.world().voters = vec![vec![3]];
    farm.put(3, &journal("a"), 0, "lime\n").await;
    farm.world().voters = vec![vec![1, 2, 3]];
    (1..=3).for_each(|node| farm.start(node));
    for node in [3, 2, 1] {
        farm.holds(node, &journal("a"), "line\n").await;
    }
}

#[tokio::test]
async fn s4_a_new_node_catches_up_even_beyond_its_bytes_max() {
    let mut farm = Farm::plan(2).without_loops().await;
    farm.put(1, &blob("a"), 0, noise(1, 5000)).await;
    farm.stop(2).await;
    farm.wipe(2);
    farm.bytes_max = 1000;
    farm.start(2);
    farm.whole().await;
}
