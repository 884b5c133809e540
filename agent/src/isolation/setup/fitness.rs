//! Decides whether an environment with the right key gives what a fresh setup would give.

use std::io;

use super::building::read_result;
use super::cache::About;
use super::{OutdatedBuild, some_of};
use crate::isolation::start_log::StartLog;
use crate::isolation::warden::Warden;

/// How many environments of one key are compared with a tree, beginning with the one that was used last.
const CANDIDATES_MAX: usize = 8;

/// Why a fresh setup could give something else.
#[derive(Debug, thiserror::Error)]
pub(super) enum Difference {
    #[error("{} was refused when it was built, and is allowed now", some_of(.0))]
    Hosts(Vec<String>),
    #[error("an input of the setup changed: {}", some_of(.0))]
    Files(Vec<String>),
}

#[derive(Debug, Default)]
pub(super) struct Search {
    found: Option<About>,
    /// Of the one that was found, or else of the first that was passed over.
    pub(super) difference: Option<Difference>,
}

impl Search {
    /// Returns what was found, and says in what it differs.
    pub(super) fn accept(&self, log: &mut StartLog) -> Option<About> {
        let about = self.found.clone()?;
        if let Some(why) = &self.difference {
            log.is_build_outdated = true;
            log.warn(format!(
                "what the setup has built can be out of date: `workspace.inputs` is unchanged, but {why}"
            ));
        }
        Some(about)
    }
}

impl Warden<'_> {
    /// Finds an environment for the tree, and keeps it for the session.
    pub(super) fn search(&self, key: &str) -> io::Result<Search> {
        let cache = self.context.cache();
        let recipe = &self.context.recipe;
        let mut search = Search::default();
        for about in cache.candidates(key, &recipe.person).into_iter().take(CANDIDATES_MAX) {
            if !self.has_image_of(&about) {
                cache.clear(&about.id)?;
                continue;
            }
            let Ok(difference) = self.difference_to(&about) else { continue };
            let is_usable = match difference {
                None => true,
                // The project has said what counts, as for a compiler's cache, which checks its sources itself.
                Some(Difference::Files(_)) => {
                    recipe.settings.inputs.is_some() && recipe.outdated_build == OutdatedBuild::Use
                }
                Some(Difference::Hosts(_)) => false,
            };
            if is_usable && cache.take(&about.id, &self.context.pin_file())? {
                return Ok(Search { found: Some(about), difference });
            }
            search.difference = search.difference.or(difference);
        }
        Ok(search)
    }

    fn difference_to(&self, about: &About) -> io::Result<Option<Difference>> {
        if about.refusal.is_some() {
            return Ok(None);
        }
        let rules = self.egress.rules();
        let allowed =
            Vec::from_iter(about.refused_hosts.iter().filter(|target| rules.allows(target)).cloned());
        if !allowed.is_empty() {
            return Ok(Some(Difference::Hosts(allowed)));
        }
        let contents =
            read_result(&self.context.cache().dir_of(&about.id).join("files")).map_err(io::Error::other)?;
        let files = self.worker.differences(contents.read)?;
        Ok((!files.is_empty()).then_some(Difference::Files(files)))
    }
}
