//! Tests of the store in backups.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use stratavore_store::backup::{Export, Imported, Segments, import};
use stratavore_store::{Error, Key, Shelf};

use crate::farm::{Farm, Rng, blob, edit, files, journal, mentions, noise};

struct Series {
    dir: tempfile::TempDir,
    segments: Segments,
    tails: Vec<Vec<u8>>,
}

impl Series {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let segments = Segments {
            shelf: Shelf::in_directory(dir.path().into()),
            password: "first".into(),
            scratch_file: dir.path().join("scratch"),
        };
        Self { dir, segments, tails: Vec::new() }
    }

    fn segment_files(&self) -> Vec<PathBuf> {
        files(self.dir.path())
            .into_iter()
            .filter(|file| file.extension().is_some_and(|end| end == "segment"))
            .collect()
    }

    fn bytes(&self) -> u64 {
        self.segment_files().iter().map(|file| file.metadata().unwrap().len()).sum()
    }

    /// Takes a backup, and keeps the one before it.
    async fn add(&mut self, farm: &Farm) {
        let number = self.tails.len() as u64;
        let mut export = retrying!(Export::begin(&farm.store(1))).unwrap();
        self.tails
            .push(self.segments.write(&mut export, "folder", number, number.checked_sub(1)).await.unwrap());
        self.segments
            .sweep("folder", &BTreeSet::from([number.saturating_sub(1), number]), number)
            .await
            .unwrap();
    }

    async fn restore(&self, number: usize) -> (Farm, Imported) {
        restore(&self.tails[number], Some(&self.segments)).await
    }
}

async fn restore(tail: &[u8], segments: Option<&Segments>) -> (Farm, Imported) {
    let farm = Farm::plan(1);
    let imported = import(&farm.dir(1), tail, segments).await.unwrap();
    (farm.without_loops().await, imported)
}

#[tokio::test]
async fn a_backup_adds_only_what_is_new_and_deleted_data_goes_with_the_last_backup_that_has_it() {
    let farm = Farm::plan(1).without_loops().await;
    let mut series = Series::new();
    let pack = noise(1, 2_500_000);
    farm.put(1, &blob("large"), 0, &pack).await;
    farm.put(1, &journal("small"), 0, "rhubarb\n").await;
    series.add(&farm).await;
    let first = series.bytes();
    farm.put(1, &journal("small"), 8, "sorrel\n").await;
    series.add(&farm).await;
    assert!(series.bytes() - first < 300);

    farm.store(1).delete_scope("large").await.unwrap();
    series.add(&farm).await;
    assert!(series.restore(1).await.0.get(1, &blob("large")).await == pack);
    series.add(&farm).await;
    assert!(series.bytes() < 300 && !mentions(series.dir.path(), "rhubarb"));
    let (restored, _) = series.restore(3).await;
    assert_eq!(restored.get(1, &journal("small")).await, b"rhubarb\nsorrel\n");
    assert!(restored.store(1).is_deleted("large"));
}

#[tokio::test]
async fn every_kept_backup_restores_the_store_as_it_was() {
    let farm = Farm::plan(1).without_loops().await;
    let mut series = Series::new();
    let mut rng = Rng(7);
    let mut streams = BTreeMap::<Key, Option<Vec<u8>>>::new();
    for round in 0..8 {
        let earlier = streams.clone();
        for _ in 0..12 {
            let key = Key::new("scope", rng.below(6) + round, "pack");
            let Some(content) = streams.entry(key.clone()).or_insert_with(|| Some(Vec::new())) else {
                continue;
            };
            let more = noise(rng.0, 1 + rng.below(5000) as usize);
            farm.put(1, &key, content.len() as u64, &more).await;
            content.extend(more);
            if rng.below(7) == 0 {
                farm.store(1).delete_stream(&key).await.unwrap();
                streams.insert(key, None);
            }
        }
        series.add(&farm).await;
        let (restored, imported) = series.restore(round.saturating_sub(1) as usize).await;
        assert_eq!(imported.damage, [""; 0]);
        for (key, content) in earlier {
            match content {
                Some(content) => assert!(restored.get(1, &key).await == content, "{round} {key}"),
                None => assert_eq!(restored.store(1).read(&key, 0, 1).await, Err(Error::Deleted)),
            }
        }
    }
}

#[tokio::test]
async fn what_has_happened_to_a_backup_is_named_and_does_not_pass_to_the_next() {
    type Fault = fn(&mut Series);
    let faults: [(Fault, &str); 5] = [
        (|series| edit(&series.segment_files()[0], |bytes| bytes[120] ^= 1), "damaged"),
        (|series| fs::remove_file(&series.segment_files()[0]).unwrap(), "missing"),
        (|series| edit(&series.segment_files()[0], |bytes| bytes.truncate(120)), "truncated"),
        (|series| edit(&series.dir.path().join("folder/0.index"), |bytes| bytes.truncate(5)), "truncated"),
        (|series| series.segments.password = "second".into(), "another password"),
    ];
    let farm = Farm::plan(1).without_loops().await;
    farm.put(1, &journal("a"), 0, "rhubarb\n").await;
    for (fault, word) in faults {
        let mut series = Series::new();
        series.add(&farm).await;
        fault(&mut series);
        let damage = series.restore(0).await.1.damage;
        assert!(damage.concat().contains(word), "{word}: {damage:?}");
        series.add(&farm).await;
        assert_eq!(series.restore(1).await.0.get(1, &journal("a")).await, b"rhubarb\n");
    }
}

#[tokio::test]
async fn a_node_that_lags_exports_everything_and_follows_a_pack_that_is_replaced_meanwhile() {
    let mut farm = Farm::plan(3).without_loops().await;
    farm.stop(1).await;
    farm.put(2, &blob("a"), 0, "old").await;
    farm.put(2, &journal("a"), 0, "names old\n").await;
    farm.open(1);
    let mut export = retrying!(Export::begin(&farm.store(1))).unwrap();
    let mut tail = export.next_bytes().await.unwrap().unwrap();
    let newer = Key::new("a", 1, "newer");
    farm.put(2, &newer, 0, "new").await;
    farm.put(2, &journal("a"), 10, "names new\n").await;
    retrying!(farm.store(1).delete_stream(&blob("a"))).unwrap();
    while let Some(bytes) = export.next_bytes().await.unwrap() {
        tail.extend(bytes);
    }
    let (restored, _) = restore(&tail, None).await;
    assert_eq!(restored.get(1, &journal("a")).await, b"names old\nnames new\n");
    assert_eq!(restored.get(1, &newer).await, b"new");
}
