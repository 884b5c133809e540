//! An engine's *store* has its images, containers and volumes. That of a session begins as a copy of its environment's, in which the
//! layers of images are links. Containers can write anything into a store, so only the engine's own processes look inside.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::isolation::init::DEFAULT_PATH;
use crate::isolation::setup::Usage;

/// Where the engine has the two stores.
pub(super) const OWN: &str = "/var/lib/store";
pub(super) const OF_ENVIRONMENT: &str = "/var/lib/environment";
/// dockerd's data directory.
pub(super) const ROOT: &str = "/var/lib/store/docker";
const PATHS_PER_COPY: usize = 500;

/// On the host, beside the directory `files` of a session or an environment.
pub(crate) fn store_dir(files: &Path) -> PathBuf {
    files.with_extension("docker")
}

/// No container may be running.
pub(super) fn measure(secrets: &[String]) -> Usage {
    let usage = Usage::of(Path::new(OWN), secrets, |_, _| Some(true));
    Usage { secret_in: usage.secret_in.map(|_| "an image, container or volume of Docker".into()), ..usage }
}

/// Makes [`ROOT`] ready, and returns its lock.
pub(super) fn open() -> io::Result<File> {
    let lock = File::open(OWN)?;
    if lock.try_lock().is_err() {
        return Err(io::Error::other(
            "a `stratavore exec` that began while the session rested is using it; end that command",
        ));
    }
    let original = Path::new(OF_ENVIRONMENT).join("docker");
    if !Path::new(ROOT).exists() && original.exists() {
        let new = Path::new(ROOT).with_extension("new");
        fs::remove_dir_all(&new).ok();
        copy(&original, &new)?;
        fs::rename(new, ROOT)?;
    }
    Ok(lock)
}

/// Docker never writes into an image's layer, and removes only the link with the image.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let records = from.join("image/overlay2/layerdb/sha256").read_dir().into_iter().flatten().flatten();
    let ids = records.filter_map(|record| fs::read_to_string(record.path().join("cache-id")).ok());
    let layers = Vec::from_iter(ids.map(|id| Path::new("overlay2").join(id.trim()).join("diff")));
    let mut copied = Vec::new();
    let mut unvisited = vec![PathBuf::new()];
    while let Some(dir) = unvisited.pop() {
        fs::create_dir(to.join(&dir))?;
        for entry in from.join(&dir).read_dir()? {
            let path = dir.join(entry?.file_name());
            match layers.iter().find(|layer| layer.starts_with(&path)) {
                Some(layer) if *layer == path => symlink(from.join(layer), to.join(layer))?,
                Some(_) => unvisited.push(path),
                None => copied.push(path),
            }
        }
    }
    // Owners, whiteouts and extended attributes must stay as they are.
    for paths in copied.chunks(PATHS_PER_COPY) {
        let mut command = Command::new("cp");
        command.env("PATH", DEFAULT_PATH).current_dir(from).args(["-a", "--reflink=auto", "--parents", "--"]);
        let output = command.args(paths).arg(to).output()?;
        if !output.status.success() {
            let message = String::from_utf8_lossy(&output.stderr);
            return Err(io::Error::other(format!(
                "the environment's images cannot be copied: {message:.500}"
            )));
        }
    }
    Ok(())
}
