//! The cluster's record of each model: its prices and its context window.

mod change;
mod file;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use stratavore_model::state::canonical;
use stratavore_model::{Rejected, State, spending};
use stratavore_proto::v1::PriceList;

pub(crate) use self::change::Change;
use self::file::{BUILT_IN_LIST, PriceFile};

#[derive(Debug, Default)]
pub(crate) struct Prices {
    pub(crate) list: PriceList,
    /// The context windows that a coding agent cannot know by itself: those of aliases, and those that an admin has set.
    pub(crate) own_windows: BTreeMap<String, u64>,
}

/// The list that an admin has set, or else the built-in one.
pub(crate) fn current(state: &State) -> Result<Arc<Prices>, Rejected> {
    /// Every start of a runner and every usage report needs the list.
    static PARSED: Mutex<Option<(String, Arc<Prices>)>> = Mutex::new(None);
    let text = spending::prices(state).unwrap_or(BUILT_IN_LIST);
    let mut parsed = PARSED.lock();
    match &*parsed {
        Some((known, prices)) if known == text => Ok(Arc::clone(prices)),
        _ => Ok(Arc::clone(&parsed.insert((text.into(), Arc::new(parse(text)?))).1)),
    }
}

fn parse(text: &str) -> Result<Prices, Rejected> {
    let mut prices = PriceFile::read(text).and_then(|file| file.resolve())?;
    // Hosts of release 0.6.0 read this.
    prices.list.extrapolates = true;
    prices.list.version = Bytes::copy_from_slice(&canonical::hash(&(text, BUILT_IN_LIST)));
    Ok(prices)
}
