//! Lets a build start with the packages that an earlier build with the same key has downloaded (rule X7).

use std::fs;
use std::io;
use std::path::Path;

use stratavore_settings::remove::force_remove_dir;

use super::delivery::Copier;
use crate::isolation::bubblewrap::Mount;
use crate::isolation::sandbox::HOME;
use crate::isolation::{SandboxContext, say};

/// Where a build finds the files of that environment.
const EARLIER: &str = "/run/earlier-environment";
const UV: &str = ".cache/uv";
/// Below the home. Maven's and Yarn 1's caches are left out, because they also keep packages that were built from the tree.
const CACHES: [&str; 10] = [
    ".npm/_cacache",
    ".local/share/pnpm/store",
    ".yarn/berry/cache",
    ".bun/install/cache",
    ".cache/pip/http",
    ".cache/pip/http-v2",
    UV,
    ".cargo/registry",
    "go/pkg/mod/cache/download",
    ".gradle/caches/modules-2",
];

impl SandboxContext {
    /// Finds such an environment, and keeps it until the new one takes its place.
    pub(super) fn earlier_downloads(&self, key: &str) -> Option<Mount> {
        let cache = self.cache();
        let earlier = cache
            .candidates(key, &self.recipe.person)
            .into_iter()
            .find(|about| about.shares_downloads && about.refusal.is_none())?;
        cache
            .take(&earlier.id, &self.pin_file())
            .ok()?
            .then(|| Mount::read_only(cache.dir_of(&earlier.id).join("files"), EARLIER))
    }
}

/// Runs inside the sandbox of the build.
pub(super) fn copy() -> io::Result<()> {
    for name in CACHES {
        let from = Path::new(EARLIER).join("home").join(name);
        let to = Path::new(HOME).join(name);
        if !from.is_dir() || to.symlink_metadata().is_ok() {
            continue;
        }
        if let Err(error) = fs::create_dir_all(&to).and_then(|()| Copier::default().merge(&from, &to, name)) {
            say(&format!("~/{name} cannot be reused, so its packages are downloaded again: {error}"));
            force_remove_dir(&to)?;
        }
    }
    // uv would install its earlier build of a local package, whatever the sources are now.
    let buckets = Path::new(HOME).join(UV).read_dir().into_iter().flatten().flatten();
    let local = buckets.flat_map(|bucket| ["path", "editable"].map(|kind| bucket.path().join(kind)));
    local.filter(|dir| dir.is_dir()).try_for_each(|dir| force_remove_dir(&dir))
}
