//! The caches that tools write into a work tree without making git ignore them. They are never work, so they count as ignored
//! whatever the repository's rules say. Those that git tracks are kept.

use std::path::Path;

/// Each is also an ignore rule.
pub const CACHE_NAMES: [&str; 5] =
    ["__pycache__", ".eslintcache", ".stylelintcache", ".phpunit.cache", ".phpunit.result.cache"];

/// `path` is relative to a work tree.
#[must_use]
pub fn is_cache(path: &Path) -> bool {
    path.iter().any(|part| CACHE_NAMES.iter().any(|name| part == *name))
}
