//! Tests that a Raft log written by an earlier cluster version still gives the same replicated state when it is replayed (rule
//! P22 in docs/internals/protocol.md). States are compared by their digest.
//!
//! `logs/` has a log and its digest for each cluster version. These files must never change once that version is released.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use stratavore_model::command::Migrate;
use stratavore_model::state::canonical::Format;
use stratavore_model::{
    Actor, Changes, Command, Entry, LogPosition, NEWEST_CLUSTER_VERSION, OLDEST_CLUSTER_VERSION, State, apply,
};

use super::{decode_entry, encode_entry};

// `lab` is a test harness that applies commands to a state and logs them. `story` has the scenario from which a stored log is
// made.
#[path = "../../../model/tests/lab/mod.rs"]
mod lab;
#[path = "../../../model/tests/story/mod.rs"]
mod story;

/// The Raft term in which every stored entry was applied.
const TERM: u64 = 3;

/// Longer rows take too long to change bit by bit.
const SAMPLE_BYTES_MAX: usize = 1024;

fn read_log_file(name: &str) -> Vec<u8> {
    std::fs::read(std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src/record/logs").join(name))
        .unwrap()
}

fn hex(digest: [u8; 32]) -> String {
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Reads a stored log. In the file, each entry is prefixed with its length in four big-endian bytes.
fn entries(mut log: &[u8]) -> Vec<Entry> {
    let mut entries = Vec::new();
    while let Some((length, rest)) = log.split_first_chunk::<4>() {
        let (bytes, rest) = rest.split_at(u32::from_be_bytes(*length) as usize);
        entries.push(decode_entry(bytes::Bytes::copy_from_slice(bytes)).unwrap());
        log = rest;
    }
    entries
}

/// Applies the entries that follow the first `applied` ones.
fn replay(mut state: State, applied: usize, entries: &[Entry]) -> State {
    for (index, entry) in (applied as u64 + 1..).zip(entries) {
        apply(&mut state, &mut Changes::new(), LogPosition { index, term: TERM }, entry);
    }
    state
}

fn replay_stored_log(version: u32) -> State {
    replay(State::new(), 0, &entries(&read_log_file(&format!("version-{version}.log"))))
}

/// The state as a node reads it from its disk.
fn reloaded(state: &State) -> State {
    State::from_rows(state.rows().map(|row| super::decode_row(&super::encode_row(&row)).unwrap()))
}

/// Replays the log of `version`, and checks that the state has the stored digest. Then checks that encoding and decoding all rows
/// changes neither the digest nor `audit_head`, which is the newest link of a hash chain over the events that the commands have
/// emitted.
fn assert_replay_matches_digest(version: u32) {
    let state = replay_stored_log(version);
    let digest = read_log_file(&format!("version-{version}.digest"));
    assert_eq!(hex(state.digest()).as_bytes(), digest.trim_ascii(), "version {version}");
    assert_eq!(state.digest(), state.recomputed_digest());
    let reloaded = reloaded(&state);
    assert_eq!((reloaded.digest(), reloaded.audit_head()), (state.digest(), state.audit_head()));
}

#[test]
fn p22_each_stored_log_gives_its_digest() {
    for version in 5..=NEWEST_CLUSTER_VERSION {
        assert_replay_matches_digest(version);
    }
}

/// One node applies the whole log, and the others reload their rows at an earlier index and replay the rest.
#[test]
fn p22_nodes_that_stopped_at_different_indexes_migrate_to_the_same_state() {
    for version in 5..OLDEST_CLUSTER_VERSION {
        let mut log = entries(&read_log_file(&format!("version-{version}.log")));
        let command = Command::Migrate(Migrate { version: NEWEST_CLUSTER_VERSION });
        let at = log.last().unwrap().at;
        log.push(Entry { actor: Actor::System, request_id: None, at, term: None, command });
        let migrated = |stopped_at: usize| {
            let stopped = replay(State::new(), 0, &log[..stopped_at]);
            let state = replay(reloaded(&stopped), stopped_at, &log[stopped_at..]);
            assert_eq!(state.cluster().unwrap().version, NEWEST_CLUSTER_VERSION);
            assert_eq!(state.digest(), reloaded(&state).digest());
            (state.digest(), state.audit_head())
        };
        let expected = migrated(log.len());
        for stopped_at in [1, log.len() / 2, log.len() - 20, log.len() - 2, log.len() - 1] {
            assert_eq!(migrated(stopped_at), expected, "version {version}, stopped at {stopped_at}");
        }
    }
}

/// Flips each bit of a stored row of each kind. That changes values, and also moves a value to another field, since the bytes
/// include the fields' numbers. So a field that the hash leaves out or confuses is found without being named here.
#[test]
fn p24_no_two_rows_have_the_same_hash() {
    let mut samples = BTreeMap::new();
    for version in 6..=NEWEST_CLUSTER_VERSION {
        for row in replay_stored_log(version).rows() {
            let bytes = super::encode_row(&row).to_vec();
            let longest = samples.entry((version, row.table())).or_insert_with(Vec::new);
            if bytes.len() > longest.len() && bytes.len() <= SAMPLE_BYTES_MAX {
                *longest = bytes;
            }
        }
    }
    let mut rows = BTreeMap::new();
    for bytes in samples.into_values().collect::<BTreeSet<_>>() {
        for bit in 0..bytes.len() * 8 {
            let mut changed = bytes.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            let Ok(row) = super::decode_row(&changed) else { continue };
            assert_eq!(*rows.entry(Format::Tagged.hash(&row)).or_insert_with(|| row.clone()), row);
        }
    }
    assert!(rows.len() > 5_000, "only {} changed rows could be read", rows.len());
}

#[test]
#[ignore = "overwrites an unreleased version's log; run `cargo test -p stratavore-raft write_the_log -- --ignored`"]
fn write_the_log_of_the_unreleased_version() {
    // Change this only to a version that is not released yet.
    let (version, lab) = (11, story::version_11());
    assert_eq!(lab.term, TERM);
    let logs_dir = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src/record/logs");
    let mut file = std::fs::File::create(logs_dir.join(format!("version-{version}.log"))).unwrap();
    for entry in &lab.log {
        let bytes = encode_entry(entry);
        file.write_all(&u32::try_from(bytes.len()).unwrap().to_be_bytes()).unwrap();
        file.write_all(&bytes).unwrap();
    }
    std::fs::write(logs_dir.join(format!("version-{version}.digest")), hex(lab.state.digest()) + "\n")
        .unwrap();
}
