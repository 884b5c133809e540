//! A small in-memory cluster for the fuzz targets that need one, built by replaying a stored log and migrating
//! the result to the newest cluster version.

use std::sync::LazyLock;

use bytes::Bytes;
use stratavore_model::command::Migrate;
use stratavore_model::state::invariant::{check, check_step};
use stratavore_model::{
    Actor, Changes, Code, Command, Entry, HostRecord, LogPosition, NEWEST_CLUSTER_VERSION, Outcome, Reply,
    State, apply,
};
use stratavore_raft::stored::{decode_entry, encode_entry};

use crate::fuzz::hash;

/// The Raft term of every entry.
pub(super) const TERM: u64 = 3;

pub(super) static CLUSTER: LazyLock<Cluster> = LazyLock::new(|| {
    let mut cluster = Cluster::empty();
    // The last entry is a recovery, after which no host is connected.
    let mut log = stored_log();
    log.pop();
    for bytes in log {
        let entry =
            decode_entry(bytes).unwrap_or_else(|error| panic!("cannot decode a stored entry: {error}"));
        cluster.apply(&entry);
    }
    let command = Command::Migrate(Migrate { version: NEWEST_CLUSTER_VERSION });
    cluster.apply(&Entry {
        actor: Actor::System,
        request_id: None,
        at: cluster.state.now(),
        term: None,
        command,
    });
    assert!(cluster.state.is_version_at_least(NEWEST_CLUSTER_VERSION), "the migration was refused");
    cluster
});

/// Each entry of the shortest stored log.
pub(super) fn stored_log() -> Vec<Bytes> {
    let mut log: &[u8] = include_bytes!("../../../../../raft/src/record/logs/version-5.log");
    let mut entries = Vec::new();
    while let Some((length, rest)) = log.split_first_chunk::<4>() {
        let (entry, rest) = rest.split_at(u32::from_be_bytes(*length) as usize);
        entries.push(Bytes::from_static(entry));
        log = rest;
    }
    entries
}

/// The replicated state, as one node has it.
#[derive(Clone)]
pub(super) struct Cluster {
    pub(super) state: State,
    pub(super) index: u64,
}

impl Cluster {
    /// A cluster that has applied no entry.
    pub(super) fn empty() -> Self {
        Self { state: State::new(), index: 0 }
    }

    /// Applies a committed entry. Checks that it survives encoding and decoding, and that no invariant breaks.
    pub(super) fn apply(&mut self, entry: &Entry) -> Reply {
        assert_eq!(
            decode_entry(encode_entry(entry)).as_ref(),
            Ok(entry),
            "the entry changed when it was encoded and decoded"
        );
        let before = self.state.clone();
        let outcome = self.follow(entry);
        assert!(!has_defect(&outcome.reply), "apply returned an internal error: {entry:?}");
        assert_eq!(check_step(&before, &self.state, &outcome.events), [], "invariants violated by {entry:?}");
        outcome.reply
    }

    /// Applies an entry without the checks of `apply`.
    pub(super) fn follow(&mut self, entry: &Entry) -> Outcome {
        self.index += 1;
        let at = LogPosition { index: self.index, term: TERM };
        apply(&mut self.state, &mut Changes::new(), at, entry)
    }

    /// Checks all invariants, unless the state still equals `before`. Most inputs are refused and change
    /// nothing.
    pub(super) fn check_against(&self, before: &State) {
        if self.state.digest() != before.digest() {
            assert_eq!(check(&self.state), []);
        }
    }

    /// A host that is connected and has a live runner.
    pub(super) fn host(&self) -> &HostRecord {
        let busy = |host: &&HostRecord| {
            host.host_epoch.is_some() && self.state.runners_on(host.id).any(|runner| runner.is_live())
        };
        self.state
            .hosts()
            .find(busy)
            .unwrap_or_else(|| panic!("no connected host in the stored log has a live runner"))
    }
}

fn has_defect(reply: &Reply) -> bool {
    match reply {
        Reply::Rejected(rejected) => rejected.code == Code::InternalError,
        Reply::Batch(replies) => replies.iter().any(has_defect),
        _ => false,
    }
}

/// A hash that differs between commands, and between reasons for refusing them.
pub(super) fn kind_of(entry: &Entry, reply: &Reply) -> u64 {
    let code = reply.rejected().map_or("done", |rejected| rejected.code.as_str());
    hash(entry.command.name().as_bytes()) ^ hash(code.as_bytes()).rotate_left(1)
}
