//! Tests of search: what it finds, and what it no longer finds.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use stratavore_store::{Key, Timing};

use crate::farm::{Farm, Rng, blob, edit, files, is_long, journal, mentions};

#[tokio::test]
async fn all_words_must_be_in_one_whole_line() {
    let farm = Farm::plan(2).running().await;
    farm.put(1, &journal("a"), 0, "Red \x1bÄpfel\nred äpfel again\n#hidden\n修复登录错误\n").await;
    farm.put(1, &Key::new("a", 2, "journal"), 0, "red äpfel\n").await;
    farm.put(1, &blob("c"), 0, "red äpfel\n").await;
    let end = farm.put(1, &journal("b"), 0, "red\näpfel\nsrc/main.rs OR not\nfirst hal").await;
    until!(farm.found_in(2, "red").await == ["a", "b"] && farm.found_in(2, "登录").await == ["a"]);
    assert_eq!(farm.found_in(2, "ÄPFEL -red").await, ["a"]);
    assert_eq!(farm.found_in(2, "\"main.rs OR (").await, ["b"]);
    for words in ["hidden", "hal", "red OR äpfel", "r*", "words:red", "*", ""] {
        assert!(farm.found_in(2, words).await.is_empty(), "{words}");
    }
    assert_eq!(farm.store(2).search("red", 1).await.unwrap().len(), 1);
    assert!(!farm.store(2).search("red äpfel", 1).await.unwrap()[0].excerpt.contains('\x1b'));
    farm.put(1, &journal("b"), end, format!("f{}needle\n", " ".repeat(1_100_000))).await;
    until!(farm.found_in(2, "half needle").await == ["b"]);
    assert_eq!(farm.store(2).search("needle", 1).await.unwrap()[0].excerpt, "…needle");
}

#[tokio::test]
async fn s3_deleted_words_are_removed_from_the_index_files() {
    let mut farm = Farm::plan(1).without_loops().await;
    for (scope, line) in [("a", "qzjxkvwpy\n"), ("b", "mfgbhucdt\n"), ("c", "stays\n")] {
        farm.put(1, &journal(scope), 0, line).await;
    }
    farm.start(1);
    until!(farm.found_in(1, "stays").await == ["c"]);
    assert!(["qzjxkvwpy", "mfgbhucdt"].iter().all(|word| mentions(&farm.dir(1).join("index"), word)));
    retrying!(farm.store(1).delete_scope("a")).unwrap();
    assert!(farm.found_in(1, "qzjxkvwpy").await.is_empty());
    until!(!mentions(&farm.dir(1), "qzjxkvwpy"));
    farm.stop(1).await;
    farm.open(1);
    retrying!(farm.store(1).delete_stream(&journal("b"))).unwrap();
    farm.start(1);
    until!(!mentions(&farm.dir(1), "mfgbhucdt"));
    assert_eq!(farm.found_in(1, "stays").await, ["c"]);
}

#[tokio::test]
async fn indexing_resumes_after_a_restart_and_a_damaged_index_is_rebuilt() {
    let mut farm = Farm::plan(1).running().await;
    let end = farm.put(1, &journal("a"), 0, "one\ntw").await;
    until!(farm.found_in(1, "one").await == ["a"]);
    farm.stop(1).await;
    farm.start(1);
    farm.put(1, &journal("a"), end, "o\n").await;
    until!(farm.found_in(1, "two").await == ["a"]);
    farm.stop(1).await;
    for file in files(&farm.dir(1)).iter().filter(|file| file.extension().is_some_and(|ext| ext == "term")) {
        edit(file, |bytes| bytes[20] ^= 1);
    }
    farm.start(1);
    assert_eq!(farm.found_in(1, "one").await, ["a"]);
}

const LOST: &str = "never synced";

/// What a power cut can leave of an index that is being written. Only the segments that `meta.json` lists are synced.
fn index_after_power_cut(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let read_meta = || fs::read_to_string(dir.join("meta.json")).unwrap_or_default().replace('-', "");
    loop {
        let meta = read_meta();
        let mut left = BTreeMap::new();
        for file in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
            let name = file.file_name().unwrap().to_str().unwrap();
            let is_synced = name == "meta.json" || meta.contains(name.split('.').next().unwrap());
            let content = if is_synced { fs::read(&file).ok() } else { Some(LOST.into()) };
            left.extend(content.map(|content| (file, content)));
        }
        if read_meta() == meta {
            return left;
        }
    }
}

#[tokio::test]
async fn s3_after_a_power_cut_indexing_resumes_without_a_rebuild_and_no_stray_file_stays() {
    let mut farm = Farm::plan(1).running().await;
    let (dir, mut end) = (farm.dir(1).join("index"), 0);
    // Before the first save, after it, and around the merges of saved segments.
    let cuts = [3, 70, 72, 75, 80, 89];
    for line in 1..=89 {
        end = farm.put(1, &journal("a"), end, format!("word{line}\n")).await;
        until!(farm.found_in(1, &format!("word{line}")).await == ["a"]);
        if !cuts.contains(&line) {
            continue;
        }
        let left = index_after_power_cut(&dir);
        assert_eq!(left.contains_key(&dir.join("meta.json")), line > 60, "after line {line}");
        farm.stop(1).await;
        fs::remove_dir_all(&dir).unwrap();
        fs::create_dir(&dir).unwrap();
        left.iter().for_each(|(file, content)| fs::write(file, content).unwrap());
        // A rebuild would remove the whole directory.
        fs::write(dir.join(".witness"), "").unwrap();
        farm.start(1);
        for earlier in 1..=line {
            until!(farm.found_in(1, &format!("word{earlier}")).await == ["a"]);
        }
        until!(!mentions(&dir, LOST));
        assert!(dir.join(".witness").exists(), "the index was rebuilt after line {line}");
    }
}

/// Prints the search times; they are not asserted.
#[tokio::test]
async fn many_lines_are_searched_with_default_timing() {
    let mut farm = Farm::plan(1);
    farm.pace = Timing::default();
    let (farm, mut rng) = (farm.running().await, Rng(1));
    let lines = if is_long() { 10_000 } else { 10 };
    for scope in 0..100 {
        let line = |_| {
            format!(
                "the test w{} of v{} has failed in u{}\n",
                rng.below(10),
                rng.below(1000),
                rng.below(99_999)
            )
        };
        farm.put(1, &journal(&format!("s{scope}")), 0, (0..lines).map(line).collect::<String>() + "last\n")
            .await;
        if is_long() && scope % 10 == 0 {
            until!(farm.found_in(1, "last").await.len() > scope);
        }
    }
    until!(farm.found_in(1, "last").await.len() == 100);
    for words in ["the", "test failed", "w3 failed", "v77 the", "u4711", "w1 w2"] {
        let mut times = Vec::new();
        for _ in 0..if is_long() { 20 } else { 1 } {
            let began = Instant::now();
            farm.found_in(1, words).await;
            times.push(began.elapsed());
        }
        times.sort();
        println!("{words:?} in {} lines: p95 {:?}", lines * 100, times[(times.len() - 1) * 95 / 100]);
    }
}

#[tokio::test]
async fn a_scope_is_compared_as_a_whole_and_its_text_is_read_in_order() {
    let farm = Farm::plan(1).running().await;
    let store = farm.store(1);
    let later = farm.put(1, &Key::new("a", 20, "journal"), 0, "the cookie expires\n").await;
    let earlier = farm.put(1, &journal("a"), 0, "fix the login\n#hidden\n").await;
    farm.put(1, &journal("b"), 0, "paint the login\n").await;
    farm.put(1, &journal("c"), 0, (0..5000).map(|n| format!("line {n}\n")).collect::<String>()).await;
    until!(store.searchable_lengths().get("a") == Some(&(earlier + later)));
    assert_eq!(store.sample_text("a").await.unwrap(), "fix the login\nthe cookie expires\n");
    until!(farm.found_in(1, "4999").await == ["c"] && farm.found_in(1, "paint").await == ["b"]);
    let long = store.sample_text("c").await.unwrap();
    assert!(
        long.starts_with("line 0\nline 1\n") && long.contains("line 499") && long.lines().count() <= 1000
    );

    let ranked = store.rank_by_words("Login AND \"cookie", |_| true).await.unwrap();
    assert!(
        matches!(&ranked[..], [(a, more), (b, less)] if a == "a" && b == "b" && more > less),
        "{ranked:?}"
    );
    retrying!(store.delete_scope("a")).unwrap();
    assert_eq!(store.rank_by_words("cookie", |_| true).await.unwrap(), []);
    assert_eq!(store.sample_text("a").await.unwrap(), "");
}
