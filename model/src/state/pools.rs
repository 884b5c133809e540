//! Read access to pools and orders.

use std::sync::Arc;

use super::State;
use crate::id::{HostName, TokenId};
use crate::pool::{OrderRecord, PoolRecord};

impl State {
    #[must_use]
    pub fn pool(&self, name: &HostName) -> Option<&PoolRecord> {
        self.pools.get(name).map(Arc::as_ref)
    }

    /// Ordered by name.
    pub fn pools(&self) -> impl ExactSizeIterator<Item = &PoolRecord> {
        self.pools.values().map(Arc::as_ref)
    }

    #[must_use]
    pub fn order(&self, id: TokenId) -> Option<&OrderRecord> {
        self.orders.get(&id).map(Arc::as_ref)
    }

    pub fn orders(&self) -> impl Iterator<Item = &OrderRecord> {
        self.orders.values().map(Arc::as_ref)
    }

    pub fn orders_of<'a>(&'a self, pool: &HostName) -> impl Iterator<Item = &'a OrderRecord> + use<'a> {
        let pool = pool.clone();
        self.orders().filter(move |order| order.pool == pool)
    }
}
