//! Follows what a majority of the voters has, at a cost that grows with the changes and not with the store.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use futures::FutureExt;
use parking_lot::Mutex;

use crate::node::Node;
use crate::wire::{Cursor, Entry, PAGE_ENTRIES_MAX, Request, Verb};
use crate::{Key, Result, Store};

/// Changes can come several times and in any order, so a scope may be written after its deletion. It stays deleted.
#[derive(Debug, Clone, Copy)]
pub enum Change<'a> {
    Written(&'a Key),
    ScopeDeleted(&'a str),
}

/// A reader of changes, with its position in each voter's list of them.
pub struct Feed {
    cursors: Mutex<BTreeMap<u64, Cursor>>,
    on_change: Box<dyn Fn(Change<'_>) + Send + Sync>,
}

impl fmt::Debug for Feed {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Feed").finish_non_exhaustive()
    }
}

impl Feed {
    pub fn new(on_change: impl Fn(Change<'_>) + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self { cursors: Mutex::default(), on_change: Box::new(on_change) })
    }

    async fn read_from(self: Arc<Self>, node: Arc<Node>, peer: u64) -> Result<()> {
        loop {
            let cursor = self.cursors.lock().get(&peer).copied().unwrap_or_default();
            let reply = node
                .ask_caught_up(peer, Request { cursor, ..Request::new(Verb::Changes, &Key::default()) })
                .await?;
            for Entry { key, state } in &reply.entries {
                if key.is_scope() {
                    (self.on_change)(Change::ScopeDeleted(&key.scope));
                } else if !state.deleted && state.end.offset > 0 {
                    (self.on_change)(Change::Written(key));
                }
            }
            self.cursors.lock().insert(peer, reply.cursor);
            if reply.entries.len() < PAGE_ENTRIES_MAX {
                return Ok(());
            }
        }
    }
}

impl Store {
    /// Gives the feed every change that was acknowledged before this call, and that it has not had yet.
    pub async fn update_feed(&self, feed: &Arc<Feed>) -> Result<()> {
        if self.node().is_unused() {
            return Ok(());
        }
        let update = |node: Arc<Node>| async move {
            // Detached, or the slowest voter would be asked for the same page for ever.
            node.run_until_majority(|peer| {
                node.machine.run_detached(feed.clone().read_from(node.clone(), peer).boxed())
            })
            .await
        };
        self.with_retries(update).boxed().await.map(drop)
    }
}
