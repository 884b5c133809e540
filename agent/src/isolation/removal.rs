//! Removes the files that a session has made.

use std::fs;
use std::path::Path;

use super::runtime::Runtime;

/// Removes a directory tree, even if it contains write-protected directories, such as those of Go's module cache.
pub(crate) fn force_remove_dir(dir: &Path) -> std::io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
            std::process::Command::new("chmod").args(["-R", "u+rwX"]).arg(dir).output()?;
            fs::remove_dir_all(dir).or_else(|error| {
                remove_as_container_root(dir);
                if dir.exists() { Err(error) } else { Ok(()) }
            })
        }
        other => other,
    }
}

/// Removes a directory in which a rootless container has made files of other users.
fn remove_as_container_root(dir: &Path) {
    if let Some(runtime) = Runtime::find("").ok().filter(Runtime::is_rootless) {
        runtime.command(&["unshare", "rm", "-rf", "--"]).arg(dir).output().ok();
    }
}
