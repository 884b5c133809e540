//! Fuzzes the state machine: two nodes apply the same mutated log and must end in the same state.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;
use stratavore_model::{Command, NEWEST_CLUSTER_VERSION, State};
use stratavore_raft::stored::{decode_entry, decode_row, encode_entry, encode_row};

use super::cluster::{Cluster, kind_of, stored_log};
use crate::fuzz::{Form, Target};

pub(super) const TARGET: Target = Target {
    name: "log",
    about: "entries -> state: no invariant breaks, and two nodes and their databases have one digest (P24)",
    form: Form::Protobuf,
    run,
    examples,
};

#[derive(Clone, PartialEq, Message)]
struct Log {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    entries: Vec<Bytes>,
}

fn run(input: &[u8]) -> u64 {
    let Ok(log) = Log::decode(input) else { return 0 };
    let (mut one, mut other) = (Cluster::empty(), Cluster::empty());
    let mut kinds = BTreeSet::new();
    for entry in log.entries.into_iter().filter_map(|bytes| decode_entry(bytes).ok()) {
        let reply = one.apply(&entry);
        assert_eq!(other.follow(&entry).reply, reply, "two nodes answer {entry:?} differently");
        kinds.insert(kind_of(&entry, &reply));
    }
    one.check_against(&State::new());
    assert_eq!(one.state.digest(), other.state.digest(), "two nodes differ");
    let rows = one.state.rows().map(|row| {
        decode_row(&encode_row(&row))
            .unwrap_or_else(|error| panic!("cannot decode a row that was just encoded: {error}"))
    });
    assert_eq!(State::from_rows(rows).digest(), one.state.digest(), "the database differs from memory");
    kinds.into_iter().fold(1, |all, kind| all ^ kind)
}

fn examples() -> Vec<Vec<u8>> {
    let stored = stored_log();
    let newest = Vec::from_iter(stored.iter().map(at_newest_version));
    // A long log is slow to apply, so two examples are short prefixes. The last is what a migration replays.
    let logs = [&newest[..8], &newest[..24], &newest, &stored];
    logs.map(|entries| Log { entries: entries.to_vec() }.encode_to_vec()).to_vec()
}

/// Makes the entry that creates the cluster create it at the newest version.
fn at_newest_version(bytes: &Bytes) -> Bytes {
    let mut entry =
        decode_entry(bytes.clone()).unwrap_or_else(|error| panic!("cannot decode a stored entry: {error}"));
    if let Command::InitCluster(init) = &mut entry.command {
        init.version = NEWEST_CLUSTER_VERSION;
        init.node_max_version = NEWEST_CLUSTER_VERSION;
    }
    encode_entry(&entry)
}
