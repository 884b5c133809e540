//! The in-memory catalog of this node's streams, the session store's append-only files. It is indexed by name and by order of
//! change, so that no background loop has to scan idle streams. A scope is the group of streams of one session, and a tombstone
//! is the state that marks a stream or scope as deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use crate::wire::{Entry, PAGE, State};
use crate::{Error, Key, Result};

#[derive(Default)]
pub(crate) struct Catalog {
    states: BTreeMap<Arc<Key>, (u64, State)>,
    changes: BTreeMap<u64, Arc<Key>>,
    last_change: u64,
    /// Whether this node is caught up: it has all acknowledged data, and so counts towards majorities.
    pub whole: bool,
    pub bytes: u64,
    pub unarchived: u64,
    /// Streams whose file does not match their state.
    pub damaged: BTreeSet<Key>,
}

impl Catalog {
    /// The state of a stream. An unknown stream counts as empty.
    pub(crate) fn state(&self, key: &Key) -> Result<State> {
        let of = |key: &Key| self.states.get(key).map(|(_, state)| *state).unwrap_or_default();
        let state = of(key);
        if state.deleted || of(&Key::of_scope(&key.scope)).deleted { Err(Error::Deleted) } else { Ok(state) }
    }

    /// Sets the state, unless the stream or its scope is deleted: a deletion is final (rule S3 in docs/protocol.md).
    pub(super) fn set(&mut self, key: &Key, state: State) {
        if self.state(key).is_err() {
            return;
        }
        if key.is_scope() {
            let inside = self.after(key).map(|(other, _)| other).take_while(|other| other.scope == key.scope);
            for other in inside.cloned().collect::<Vec<_>>() {
                self.remove(&other);
                self.damaged.remove(&other);
            }
        }
        self.remove(key);
        if state.held() == 0 {
            self.damaged.remove(key);
        }
        self.bytes += state.size;
        self.unarchived += state.end.offset.saturating_sub(state.archived);
        self.last_change += 1;
        let key = Arc::new(key.clone());
        self.changes.insert(self.last_change, key.clone());
        self.states.insert(key, (self.last_change, state));
    }

    fn remove(&mut self, key: &Key) {
        if let Some((change, state)) = self.states.remove(key) {
            self.changes.remove(&change);
            self.bytes -= state.size;
            self.unarchived -= state.end.offset.saturating_sub(state.archived);
        }
    }

    pub(super) fn count(&self) -> usize {
        self.states.len()
    }

    pub(crate) fn after<'a>(&'a self, key: &Key) -> impl Iterator<Item = (&'a Key, State)> + use<'a> {
        self.states.range::<Key, _>((Excluded(key), Unbounded)).map(|(key, (_, state))| (&**key, *state))
    }

    pub(crate) fn any(&self, test: impl Fn(&State) -> bool) -> bool {
        self.states.values().any(|(_, state)| test(state))
    }

    /// A page of the changes after `cursor`, which is advanced.
    pub(crate) fn changes(&self, cursor: &mut u64) -> Vec<Entry> {
        let changed = self.changes.range((Excluded(*cursor), Unbounded)).take(PAGE);
        changed
            .filter_map(|(change, key)| {
                *cursor = *change;
                Some(Entry { key: Key::clone(key), state: self.states.get(key)?.1 })
            })
            .collect()
    }

    pub(crate) fn streams_after(&self, last: &Key) -> Result<Vec<Entry>> {
        self.state(&Key::of_scope(&last.scope))?;
        let inside = self.after(last).take_while(|(key, _)| key.scope == last.scope);
        Ok(inside.take(PAGE).map(|(key, state)| Entry { key: key.clone(), state }).collect())
    }

    /// A page of the scopes that have bytes or a tombstone.
    pub(crate) fn scopes_after(&self, last: &str) -> Vec<Entry> {
        let next = |scope: &str| {
            let past = Key::new(scope, u64::MAX, "~");
            let (key, state) =
                self.after(&past).find(|(key, state)| key.is_scope() || state.end.offset > 0)?;
            Some(Entry { key: Key::of_scope(&key.scope), state })
        };
        std::iter::successors(next(last), |entry| next(&entry.key.scope)).take(PAGE).collect()
    }
}
