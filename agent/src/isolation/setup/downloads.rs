//! Lets a build start with the packages that an earlier build with the same key has downloaded (rule X7). A proof of
//! a setup task also gets those of the last proof, whatever its setup was, and so does the repair of a failed installation.

use std::fs;
use std::io;
use std::path::Path;

use stratavore_settings::remove::force_remove_dir;

use super::cache::About;
use super::delivery::Copier;
use crate::isolation::bubblewrap::Mount;
use crate::isolation::sandbox::HOME;
use crate::isolation::{SandboxContext, say};

/// Where a build finds the files of that environment.
const EARLIER: &str = "/run/earlier-environment";
/// In the directory of a repair's run.
const REPAIR_PIN: &str = "downloads.pin";
const UV: &str = ".cache/uv";
/// Below the home. Maven's and Yarn 1's caches are left out, because they also keep packages that were built from the tree.
const CACHES: [&str; 11] = [
    super::variables::STORE,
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
    pub(super) fn earlier_downloads(&self, new: &About) -> Option<Mount> {
        let cache = self.cache();
        let earlier = cache
            .candidates(&new.key, &self.recipe.person)
            .into_iter()
            .find(|about| about.shares_downloads && about.refusal.is_none())
            .or_else(|| cache.earlier_proofs(new).next())?;
        self.mount_downloads(&earlier, &self.pin_file())
    }

    /// Those of the last proof. Nothing that the coding agent adds to its copy reaches a later proof.
    pub(super) fn downloads_for_repair(&self, proof_key: String) -> Option<Mount> {
        let own = About { proof_key: Some(proof_key), ..About::default() };
        let earlier = self.cache().earlier_proofs(&own).next()?;
        self.mount_downloads(&earlier, &self.run.0.join(REPAIR_PIN))
    }

    fn mount_downloads(&self, earlier: &About, pin: &Path) -> Option<Mount> {
        let cache = self.cache();
        let is_kept = cache.take(&earlier.id, pin).ok()?;
        is_kept.then(|| Mount::read_only(cache.dir_of(&earlier.id).join("files"), EARLIER))
    }
}

/// Runs inside the sandbox of the build or the repair.
pub(crate) fn copy() -> io::Result<()> {
    if !Path::new(EARLIER).is_dir() {
        return Ok(());
    }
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

/// Removes everything but the caches from this directory of the home. Runs inside the sandbox of a failed build.
pub(super) fn remove_others(dir: &Path) -> io::Result<()> {
    for entry in Path::new(HOME).join(dir).read_dir()? {
        let entry = entry?;
        let name = dir.join(entry.file_name());
        match CACHES.iter().map(Path::new).find(|cache| cache.starts_with(&name)) {
            _ if !entry.file_type()?.is_dir() => fs::remove_file(entry.path())?,
            Some(cache) if cache == name => {}
            Some(_) => remove_others(&name)?,
            None => force_remove_dir(&entry.path())?,
        }
    }
    Ok(())
}
