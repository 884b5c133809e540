//! The addresses of nodes that the operator gave to `join` or `trust`. Behind address translation, a host reaches the nodes only
//! there, and not at what they advertise. They have a file of their own, because earlier releases refuse new fields in the others.

use std::collections::BTreeSet;
use std::path::PathBuf;

use super::DataDir;
use super::membership::{Gateway, MembershipError, read_json, write_json};

/// Which node answers at such an address is unknown, so they are numbered far above the ids of nodes.
const FIRST_ID: u64 = 1_000_000_000_000;

fn path(dir: &DataDir) -> PathBuf {
    dir.root().join("other-addresses.json")
}

pub(crate) fn save(dir: &DataDir, addresses: &BTreeSet<String>) -> Result<(), MembershipError> {
    write_json(&path(dir), addresses)
}

pub(crate) fn load(dir: &DataDir) -> Result<Vec<Gateway>, MembershipError> {
    let addresses: Vec<String> = read_json(&path(dir))?.unwrap_or_default();
    Ok((FIRST_ID..).zip(addresses).map(|(id, quic)| Gateway { id, quic }).collect())
}
