//! A randomised test: twenty writers append while links fail, nodes restart and files are corrupted or wiped, and no acknowledged
//! byte may be lost. The seed chooses the faults, but not the order in which tasks run.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use stratavore_store::{Error, Key};

use crate::archive::in_directory;
use crate::farm::{Farm, Rng, World, blob, edit, files, is_long, journal, noise};

/// Runs one writer. Returns the bytes that were acknowledged, or `None` after an acknowledged deletion.
async fn write(world: Arc<Mutex<World>>, key: Key, seed: u64, done: Arc<AtomicBool>) -> Option<Bytes> {
    let (bytes, mut rng, mut acknowledged) = (Bytes::from(noise(seed, 200_000)), Rng(seed), 0_usize);
    let will_delete = seed.is_multiple_of(7);
    while will_delete || acknowledged == 0 || !done.load(SeqCst) {
        tokio::time::sleep(Duration::from_millis(rng.below(150))).await;
        let Some(store) = world.lock().unwrap().stores.get(&(1 + rng.below(3))).cloned() else { continue };
        if will_delete && acknowledged > 3000 {
            match store.delete_scope(&key.scope).await {
                Ok(()) => return None,
                Err(_) => continue,
            }
        }
        let from = acknowledged.saturating_sub((rng.below(2) * rng.below(2000)) as usize);
        let to = bytes.len().min(acknowledged + rng.below(1000) as usize);
        let outcome = match rng.below(6) {
            0 => store.replicate_longest_copy(&key).await,
            1 => store.read(&key, from as u64, 5000).await.map(|read| {
                assert!(
                    bytes[from..].starts_with(&read) && (from == acknowledged || !read.is_empty()),
                    "{key}"
                );
                acknowledged as u64
            }),
            _ => store.append(&key, from as u64, bytes.slice(from..to)).await,
        };
        match outcome {
            Ok(length) => {
                assert!(length as usize >= acknowledged, "{key} has {length} of {acknowledged}");
                acknowledged = length as usize;
            }
            Err(error) => assert!(
                matches!(error, Error::Unavailable(_) | Error::Full(_) | Error::Io(_)),
                "{key}: {error}"
            ),
        }
    }
    Some(bytes.slice(..acknowledged))
}

/// Injects one fault and waits for recovery. Only one disk is damaged at a time, since a majority of two copies tolerates no
/// more.
async fn inject_fault(farm: &mut Farm, rng: &mut Rng, keys: &[Key], kind: u64) {
    let node = 1 + rng.below(3);
    let key = &keys[rng.below(keys.len() as u64) as usize];
    let (file, ledger) = (farm.file(node, key), farm.dir(node).join("ledger"));
    farm.world().loss = rng.below(15);
    farm.world().leader = 1 + rng.below(3);
    if kind == 0 {
        farm.wipe(node);
        until!(std::fs::read_to_string(&ledger).is_ok_and(|text| text.contains("whole")));
        return farm.whole().await;
    }
    farm.stop(node).await;
    farm.rounds(rng.below(6) as u32).await;
    let flip = |bytes: &mut Vec<u8>| {
        let offset = rng.below(bytes.len().max(1) as u64) as usize;
        bytes.iter_mut().skip(offset).take(1).for_each(|byte| *byte ^= 0x40);
    };
    match kind {
        1 => farm.wipe(node),
        2 => edit(&ledger, flip),
        3 if file.exists() => edit(&file, flip),
        4 => {
            for file in files(&farm.dir(node).join("streams")).iter().chain([&ledger]) {
                edit(file, |bytes| bytes.extend_from_slice(b"torn"));
            }
        }
        _ => {
            farm.stop(node % 3 + 1).await;
            farm.start(node % 3 + 1);
        }
    }
    farm.start(node);
    if kind == 3 {
        // Also accept a changed file: `held` cannot verify the checksums of a stream whose beginning was evicted to the archive.
        let flipped = std::fs::read(&file).unwrap_or_default();
        until!(
            farm.held(node, key).is_some()
                || !std::fs::read(&file).is_ok_and(|now| now.starts_with(&flipped))
        );
    }
    farm.whole().await;
}

async fn run_with_faults(seed: u64, faults: u64) {
    println!("STRATAVORE_SEED={seed}");
    let (archive, mut farm, mut rng) = (tempfile::tempdir().unwrap(), Farm::plan(3).in_memory(), Rng(seed));
    if seed.is_multiple_of(2) {
        (farm.archive, farm.bytes_max) = (Some(in_directory(archive.path())), 150_000);
    }
    farm.world().rng = Rng(seed);
    let (mut farm, done) = (farm.running().await, Arc::new(AtomicBool::new(false)));
    let keys: Vec<_> = (0..20).map(|number| [blob, journal][number % 2](&format!("s{number}"))).collect();
    let spawn =
        |(key, seed): (&Key, u64)| tokio::spawn(write(farm.world.clone(), key.clone(), seed, done.clone()));
    let writers: Vec<_> = keys.iter().zip(seed * 100..).map(spawn).collect();
    for number in 0..faults {
        farm.rounds(4).await;
        let kind = if number < 6 { (seed + number) % 6 } else { rng.below(6) };
        inject_fault(&mut farm, &mut rng, &keys, kind).await;
    }
    done.store(true, SeqCst);
    farm.world().loss = 0;
    until!(writers.iter().all(|writer| writer.is_finished()));
    farm.stop(3).await;
    for (key, writer) in keys.iter().zip(writers) {
        let acknowledged = writer.await.unwrap();
        for node in 1..=2 {
            match &acknowledged {
                Some(bytes) => assert!(farm.get(node, key).await.starts_with(bytes), "{key} at node {node}"),
                None => until!(farm.store(node).is_deleted(&key.scope) && !farm.file(node, key).exists()),
            }
        }
    }
}

#[tokio::test]
async fn nothing_acknowledged_is_lost() {
    let (seeds, faults) = if is_long() { (1..=6, 24) } else { (2..=2, 6) };
    let chosen = std::env::var("STRATAVORE_SEED").ok().map(|seed| seed.parse().unwrap());
    for seed in chosen.map_or(seeds, |seed| seed..=seed) {
        run_with_faults(seed, faults).await;
    }
}
