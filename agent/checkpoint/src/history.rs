//! Chooses and builds shared packs while a checkpoint is taken. A shared pack is a git pack with a repository's committed
//! history, stored once for all sessions of a project; a [`History`] describes one. This file selects the existing shared packs
//! that a work tree can use, and builds a new one for the objects that they lack.

use std::collections::{BTreeSet, HashSet};

use crate::error::{At, Result};
use crate::git::{list, text};
use crate::store::Store;
use crate::{History, Pack, Reach, pack};

/// The most shared packs that a new one may depend on.
const NEEDS_MAX: usize = 15;

/// A set of shared packs, and the commits and git-lfs objects that they are known to contain.
#[derive(Default)]
pub(crate) struct SharedPacks {
    pub(crate) packs: Vec<Pack>,
    pub(crate) reaches: Vec<Reach>,
    pub(crate) lfs: BTreeSet<String>,
}

/// The tips in `reaches` whose stored history is complete enough for `wanted`, sorted. For example, tips stored from a shallow
/// clone do not count for a full clone.
pub(crate) fn known<'a>(reaches: impl IntoIterator<Item = &'a Reach>, wanted: &Reach) -> Vec<String> {
    let serves = |reach: &&Reach| {
        (wanted.partial || !reach.partial)
            && reach.shallow.iter().all(|id| wanted.shallow.binary_search(id).is_ok())
    };
    let tips = reaches.into_iter().filter(serves).flat_map(|reach| &reach.tips);
    tips.collect::<BTreeSet<_>>().into_iter().cloned().collect()
}

/// `wanted` without the tips in the sorted `known`; None if none remains.
pub(crate) fn beyond(wanted: &Reach, known: &[String]) -> Option<Reach> {
    let mut rest = wanted.clone();
    rest.tips.retain(|tip| known.binary_search(tip).is_err());
    Some(rest).filter(|rest| !rest.tips.is_empty())
}

impl SharedPacks {
    pub(crate) fn add(&mut self, history: &History) {
        for pack in history.needs.iter().chain([&history.pack]) {
            if !self.packs.contains(pack) {
                self.packs.push(pack.clone());
            }
        }
        self.reaches.extend(history.holds.iter().cloned());
        self.lfs.extend(history.lfs.iter().cloned());
    }

    /// Selects those of the project's shared packs that contain part of `wanted` or `lfs`.
    pub(crate) fn choose(
        store: &Store,
        histories: &[History],
        wanted: &[Reach],
        lfs: &[String],
    ) -> Result<Self> {
        let mut held = Self::default();
        let mut all: Vec<_> =
            histories.iter().filter(|it| it.pack.name.len() == store.format.digits()).collect();
        if all.is_empty() || wanted.iter().all(|reach| reach.tips.is_empty()) {
            return Ok(held);
        }
        all.sort_by_key(|history| (history.needs.len(), &history.pack.name));
        let has_all = |history: &&&History| {
            wanted.iter().all(|reach| beyond(reach, &known(&history.holds, reach)).is_none())
                && lfs.iter().all(|id| history.lfs.binary_search(id).is_ok())
        };
        if let Some(history) = all.iter().find(has_all) {
            held.add(history);
            return Ok(held);
        }
        let tips: HashSet<_> =
            all.iter().flat_map(|history| &history.holds).flat_map(|reach| &reach.tips).collect();
        let mut open = store.existing(tips, None)?;
        open.extend(lfs.iter().cloned());
        for history in all {
            let more = history.needs.iter().filter(|pack| !held.packs.contains(pack)).count() + 1;
            let offers = wanted
                .iter()
                .flat_map(|reach| known(&history.holds, reach))
                .chain(history.lfs.iter().cloned());
            if held.packs.len() + more <= NEEDS_MAX && offers.filter(|id| open.remove(id)).count() > 0 {
                held.add(history);
            }
        }
        Ok(held)
    }

    /// Builds a shared pack with the objects that the selected packs lack, if there are any. `lfs` must be sorted.
    pub(crate) fn complete(
        &mut self,
        store: &Store,
        wanted: &[Reach],
        lfs: &[String],
    ) -> Result<Option<History>> {
        let listing = store.temporary(&list(lfs.iter().filter(|id| !self.lfs.contains(*id)), b'\n'))?;
        let mut holds = wanted.to_vec();
        for reach in &mut holds {
            let known = known(&self.reaches, reach);
            if let Some(rest) = beyond(reach, &known) {
                store.enumerate(&rest, &known, &listing)?;
                // Also record some ancestors as tips, at doubling distances. An older clone has none of the real tips, but can
                // match these.
                let recent = text(&store.walk(store.git("rev-list --max-count=4096"), &rest, &known)?);
                let marks = recent.lines().zip(1_usize..).filter(|(_, age)| age.is_power_of_two());
                reach.tips.extend(marks.map(|(id, _)| id).chain(recent.lines().last()).map(str::to_owned));
            }
        }
        if listing.metadata().at(&listing)?.len() == 0 {
            self.reaches.extend(holds);
            return Ok(None);
        }
        let history = History {
            pack: pack::write(store, &listing, true)?,
            needs: self.packs.clone(),
            holds,
            lfs: lfs.into(),
        };
        self.add(&history);
        Ok(Some(history))
    }
}
