//! Read access to pools, orders and fleets.

use std::sync::Arc;

use super::State;
use crate::id::{HostName, TokenId};
use crate::pool::{OrderRecord, PoolRecord};

impl State {
    #[must_use]
    pub fn is_in_pool(&self, host: crate::HostId) -> bool {
        self.keys_of(&crate::Actor::Host(host))
            .filter_map(|key| key.token)
            .any(|token| self.order(token).is_some())
    }

    /// Whether the host is one of a *fleet*: it has shared its join token with others, as the machines of a cloud do.
    #[must_use]
    pub fn is_in_fleet(&self, host: crate::HostId) -> bool {
        let is_shared =
            |token: TokenId| self.index.host_keys_by_token.get(&token).is_some_and(|keys| keys.len() > 1);
        self.keys_of(&crate::Actor::Host(host)).filter_map(|key| key.token).any(is_shared)
    }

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
