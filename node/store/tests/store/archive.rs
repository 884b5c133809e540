//! Tests of the archive: restoring from it, freeing space with it, and its faults.

use std::path::Path;

use stratavore_needs as needs;
use stratavore_store::{ArchiveConfig, Error};

use crate::farm::{Farm, blob, edit, files, journal, mentions, noise};
use crate::servers::{SECRET, Server};

pub(crate) fn in_directory(dir: &Path) -> ArchiveConfig {
    ArchiveConfig { url: format!("file://{}", dir.display()), options: vec![] }
}

async fn farm_with(voters: u64, archive: ArchiveConfig) -> Farm {
    let mut farm = Farm::plan(voters);
    farm.archive = Some(archive);
    farm.running().await
}

/// Waits until the archive has everything. Works only with one or two voters, where each node has all acknowledged bytes.
async fn archived(farm: &Farm) {
    let leader = farm.world().leader;
    let scopes = retrying!(farm.store(leader).scopes()).unwrap();
    until!({
        scopes.iter().for_each(|scope| farm.store(leader).archive_soon(scope));
        let mut statuses = farm.voters().into_iter().map(|node| farm.store(node).status());
        statuses.all(|status| status.unarchived_bytes == 0 && status.archive_error.is_none())
    });
}

fn reports_archive_error(farm: &Farm, node: u64, text: &str) -> bool {
    farm.store(node).status().archive_error.is_some_and(|why| why.contains(text))
}

#[tokio::test]
async fn a_cluster_is_restored_from_an_archive_despite_outages_and_paged_listings() {
    if needs::lacks(needs::tool("moto", "archives/installed")) {
        return;
    }
    let server = Server::moto().await;
    server.away.send_replace(true);
    let mut farm = farm_with(2, server.config(SECRET)).await;
    let (scopes, pack) = (["a", "b", "c", "d", "e"], noise(1, 4_300_000));
    for scope in scopes {
        farm.put(1, &journal(scope), 0, "first line\n").await;
    }
    until!(reports_archive_error(&farm, 2, "s3://bucket/some/prefix cannot be used"));
    farm.stop(2).await;
    farm.wipe(2);
    farm.start(2);
    assert_eq!(farm.get(2, &journal("a")).await, b"first line\n");
    assert_eq!(farm.store(2).status().unarchived_bytes, 55);
    server.away.send_replace(false);
    archived(&farm).await;
    farm.world().keys.push([8; 32]);
    farm.world().leader = 2;
    retrying!(farm.store(2).delete_scope("e")).unwrap();
    farm.put(1, &blob("a"), 0, &pack).await;
    archived(&farm).await;

    farm.stop_and_wipe_all().await;
    server.away.send_replace(true);
    (1..=2).for_each(|node| farm.start(node));
    until!(reports_archive_error(&farm, 1, "cannot be used"));
    assert_unavailable!(farm.store(1).scopes());
    assert_unavailable!(farm.store(1).replicate_longest_copy(&journal("a")));
    assert_unavailable!(farm.store(1).search("line", 1));
    server.away.send_replace(false);
    assert_eq!(retrying!(farm.store(1).scopes()).unwrap(), scopes[..4]);
    assert_eq!(retrying!(farm.store(1).list("e")), Err(Error::Deleted));
    assert_eq!(retrying!(farm.store(1).replicate_longest_copy(&blob("a"))), Ok(4_300_000));
    assert!(farm.get(1, &blob("a")).await == pack);
    assert!(matches!(retrying!(farm.store(1).append(&journal("a"), 0, "x".into())), Err(Error::Conflict(_))));
    farm.put(1, &journal("a"), 6, "line\nsecond\n").await;
    assert_eq!(farm.get(2, &journal("a")).await, b"first line\nsecond\n");
    until!(farm.found_in(1, "line").await == scopes[..4] && farm.found_in(2, "second").await == ["a"]);
    archived(&farm).await;
}

#[tokio::test]
async fn a_refused_key_is_reported_and_nothing_is_evicted() {
    if needs::lacks(needs::tool("rclone", "archives/installed")) {
        return;
    }
    let (server, mut farm) = (Server::rclone().await, Farm::plan(1));
    (farm.archive, farm.bytes_max) = (Some(server.config("another-made-up-secret")), 10_000);
    let (mut farm, bytes) = (farm.running().await, noise(1, 9000));
    farm.put(1, &blob("a"), 0, &bytes).await;
    until!(reports_archive_error(&farm, 1, "refuses the login"));
    assert!(!format!("{:?} {:?}", farm.store(1).status(), farm.archive).contains("made-up"));
    assert_eq!(farm.held(1, &blob("a")).unwrap(), bytes);
    farm.stop(1).await;
    farm.archive = Some(server.config(SECRET));
    farm.start(1);
    until!(farm.store(1).status().bytes == 0);
    assert_eq!(farm.get(1, &blob("a")).await, bytes);
    retrying!(farm.store(1).delete_scope("a")).unwrap();
    let data = server.home.path().join("data");
    until!(files(&data) == [data.join("bucket/some/prefix/deleted/s-a/gone")]);
}

#[tokio::test]
async fn s3_the_archive_remembers_a_deletion_that_all_nodes_have_forgotten() {
    let dir = tempfile::tempdir().unwrap();
    let mut farm = farm_with(1, in_directory(dir.path())).await;
    farm.put(1, &blob("a"), 0, "plain words").await;
    farm.put(1, &blob("ab"), 0, "stays").await;
    // The upload happens without a call of `archive_soon`.
    until!(farm.store(1).status().unarchived_bytes == 0);
    assert!(!mentions(dir.path(), "plain words"));
    let object = files(&dir.path().join("streams/s-a")).remove(0);
    let bytes = std::fs::read(&object).unwrap();
    retrying!(farm.store(1).delete_scope("a")).unwrap();
    until!(!dir.path().join("streams/s-a").exists());
    farm.stop_and_wipe_all().await;
    // Put the object back, as a delayed upload of a former leader would.
    until!(
        std::fs::create_dir_all(object.parent().unwrap())
            .and_then(|()| std::fs::write(&object, &bytes))
            .is_ok()
    );
    farm.start(1);
    assert_eq!(retrying!(farm.store(1).scopes()).unwrap(), ["ab"]);
    until!(!object.exists());
}

#[tokio::test]
async fn s5_small_objects_are_merged_and_reading_needs_their_key_and_directory() {
    let root = tempfile::tempdir().unwrap();
    let (dir, elsewhere) = (root.path().join("new"), root.path().join("elsewhere"));
    let mut farm = farm_with(1, in_directory(&dir)).await;
    for offset in 0..19 {
        farm.put(1, &blob("a"), offset, "x").await;
        archived(&farm).await;
    }
    assert_eq!(files(&dir).len(), 3);
    farm.stop_and_wipe_all().await;
    std::fs::rename(&dir, &elsewhere).unwrap();
    farm.world().keys = vec![[9; 32]];
    farm.start(1);
    assert_unavailable!(farm.store(1).scopes());
    std::fs::rename(&elsewhere, &dir).unwrap();
    let refusal = retrying!(farm.store(1).read(&blob("a"), 0, 9)).unwrap_err();
    assert!(refusal.to_string().contains("needs an encryption key"), "{refusal}");
    farm.world().keys.insert(0, [7; 32]);
    assert_eq!(farm.get(1, &blob("a")).await, [b'x'; 19]);
}

#[tokio::test]
async fn only_data_verified_in_the_archive_is_evicted_and_a_blob_may_exceed_bytes_max() {
    let (dir, mut farm) = (tempfile::tempdir().unwrap(), Farm::plan(2));
    (farm.archive, farm.bytes_max) = (Some(in_directory(dir.path())), 100_000);
    let (farm, bytes) = (farm.running().await, noise(1, 300_000));
    for scope in ["a", "b"] {
        farm.put(1, &blob(scope), 0, &bytes[..1000]).await;
    }
    archived(&farm).await;
    let objects = files(dir.path());
    edit(&objects[0], |bytes| bytes[500] ^= 1);
    std::fs::remove_file(&objects[1]).unwrap();
    for (number, piece) in bytes.chunks(20_000).enumerate() {
        until!(farm.store(1).append(&blob("c"), number as u64 * 20_000, piece.to_vec().into()).await.is_ok());
    }
    for scope in ["a", "b"] {
        assert!((1..=2).all(|node| !farm.file(node, &blob(scope)).exists()));
        assert_eq!(farm.get(2, &blob(scope)).await, bytes[..1000]);
    }
    assert!(farm.get(2, &blob("c")).await == bytes);
}

/// `check` only parses, so this test contacts none of these addresses.
#[test]
fn addresses_and_options_are_checked() {
    let check = |url: &str, options: &[(&str, &str)]| {
        let options = options.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        ArchiveConfig { url: url.into(), options }.check()
    };
    for url in ["s3://b", "s3://b/p/q/", "gs://b/p", "az://c/p", "file:///srv/archive"] {
        assert_eq!(check(url, &[]), Ok(()));
        assert!(matches!(check(url, &[("regoin", "x")]), Err(Error::Invalid(why)) if why.contains("regoin")));
    }
    for url in ["", "bucket", "s3://", "ftp://b", "file://relative", "s3://b/../p", "s3://me:hush@b"] {
        assert!(matches!(check(url, &[]), Err(Error::Invalid(why)) if !why.contains("hush")), "{url}");
    }
    assert!(check("s3://b", &[("endpoint", "127.0.0.1:9000")]).is_err());
}
