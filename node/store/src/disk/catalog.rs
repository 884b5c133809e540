//! The in-memory catalog of the streams on this node.
//!
//! The catalog is indexed by [`Key`], which names a stream or a scope. It is also indexed by order of change, so that no
//! background loop has to scan idle streams.
//!
//! In a [`StreamState`], `end.offset` is the length of the stream, and `archived` is how many of those bytes are in the long-term
//! archive. This node's file is compressed and can lack bytes that are archived; `size` is the size of that file.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use crate::wire::{Entry, PAGE_ENTRIES_MAX, StreamState};
use crate::{Error, Key, Result};

#[derive(Default)]
pub(crate) struct Catalog {
    /// For each key, the number of its latest change and its state. A scope sorts directly before its streams.
    states: BTreeMap<Arc<Key>, (u64, StreamState)>,
    /// The same keys, by the number of their latest change.
    changes: BTreeMap<u64, Arc<Key>>,
    last_change_number: u64,
    /// Whether this node has all data whose writing was acknowledged to a client. Streams are replicated to several nodes,
    /// and this node's replies count towards a majority only if this is true.
    pub is_caught_up: bool,
    /// The total size of the streams' files on this node.
    pub total_file_bytes: u64,
    /// How many bytes of the streams have not been copied to the long-term archive yet.
    pub unarchived_bytes: u64,
    /// Streams whose file does not match their state.
    pub damaged: BTreeSet<Key>,
}

impl Catalog {
    /// Returns the state of a stream, or an error if the stream or its scope is deleted. An unknown stream counts as empty.
    pub(crate) fn state(&self, key: &Key) -> Result<StreamState> {
        let state_of = |key: &Key| self.states.get(key).map(|(_, state)| *state).unwrap_or_default();
        let state = state_of(key);
        if state.deleted || state_of(&Key::of_scope(&key.scope)).deleted {
            Err(Error::Deleted)
        } else {
            Ok(state)
        }
    }

    /// Sets the state, unless the stream or its scope is deleted: a deletion is final (rule S3 in docs/internals/protocol.md).
    pub(super) fn set(&mut self, key: &Key, state: StreamState) {
        if self.state(key).is_err() {
            return;
        }
        if key.is_scope() {
            // The only state that a scope can have is a tombstone. It replaces the entries of all the scope's streams.
            let in_scope =
                self.entries_after(key).map(|(other, _)| other).take_while(|other| other.scope == key.scope);
            for other in in_scope.cloned().collect::<Vec<_>>() {
                self.remove(&other);
                self.damaged.remove(&other);
            }
        }
        self.remove(key);
        // If this node keeps none of the stream's bytes, there is nothing that could be damaged.
        if state.local_length() == 0 {
            self.damaged.remove(key);
        }
        self.total_file_bytes += state.size;
        self.unarchived_bytes += state.end.offset.saturating_sub(state.archived);
        self.last_change_number += 1;
        let key = Arc::new(key.clone());
        self.changes.insert(self.last_change_number, key.clone());
        self.states.insert(key, (self.last_change_number, state));
    }

    fn remove(&mut self, key: &Key) {
        if let Some((change, state)) = self.states.remove(key) {
            self.changes.remove(&change);
            self.total_file_bytes -= state.size;
            self.unarchived_bytes -= state.end.offset.saturating_sub(state.archived);
        }
    }

    pub(super) fn count(&self) -> usize {
        self.states.len()
    }

    /// All entries whose keys sort after `key`, in order.
    pub(crate) fn entries_after<'a>(
        &'a self,
        key: &Key,
    ) -> impl Iterator<Item = (&'a Key, StreamState)> + use<'a> {
        self.states.range::<Key, _>((Excluded(key), Unbounded)).map(|(key, (_, state))| (&**key, *state))
    }

    pub(crate) fn any_state(&self, predicate: impl Fn(&StreamState) -> bool) -> bool {
        self.states.values().any(|(_, state)| predicate(state))
    }

    /// Returns one page of the entries whose change number is greater than `cursor`, and advances `cursor` past them.
    pub(crate) fn changes_after(&self, cursor: &mut u64) -> Vec<Entry> {
        let changed = self.changes.range((Excluded(*cursor), Unbounded)).take(PAGE_ENTRIES_MAX);
        changed
            .filter_map(|(change, key)| {
                *cursor = *change;
                Some(Entry { key: Key::clone(key), state: self.states.get(key)?.1 })
            })
            .collect()
    }

    /// Returns one page of the streams that follow `last` in its scope. Fails if the scope is deleted.
    pub(crate) fn streams_after(&self, last: &Key) -> Result<Vec<Entry>> {
        self.state(&Key::of_scope(&last.scope))?;
        let in_scope = self.entries_after(last).take_while(|(key, _)| key.scope == last.scope);
        Ok(in_scope.take(PAGE_ENTRIES_MAX).map(|(key, state)| Entry { key: key.clone(), state }).collect())
    }

    /// Returns one page of the scopes that follow the scope `last`. Each entry has the scope's tombstone, or else the state of
    /// its first non-empty stream. A scope that has neither is skipped.
    pub(crate) fn scopes_after(&self, last: &str) -> Vec<Entry> {
        let next_scope = |scope: &str| {
            // A key consists of a scope, an epoch, and a file name. This key sorts after every stream of `scope`, because `~`
            // sorts after every character that a file name can have.
            let end_of_scope = Key::new(scope, u64::MAX, "~");
            let (key, state) = self
                .entries_after(&end_of_scope)
                .find(|(key, state)| key.is_scope() || state.end.offset > 0)?;
            Some(Entry { key: Key::of_scope(&key.scope), state })
        };
        std::iter::successors(next_scope(last), |entry| next_scope(&entry.key.scope))
            .take(PAGE_ENTRIES_MAX)
            .collect()
    }
}
