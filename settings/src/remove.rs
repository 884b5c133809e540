//! Removes the files that a session has made.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::Command;

use crate::subordinate::Holder;

/// Removes a directory tree, even if it has write-protected directories, as Go's module cache does, or files of a container's users.
pub fn force_remove_dir(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            Command::new("chmod").args(["-R", "u+rwX"]).arg(dir).output()?;
            fs::remove_dir_all(dir).or_else(|error| {
                remove_as_container_root(dir);
                if dir.exists() { Err(error) } else { Ok(()) }
            })
        }
        other => other,
    }
}

fn remove_as_container_root(dir: &Path) {
    let removal = Holder::with_subordinate_ids()
        .and_then(|root| root.command("rm").args(["-rf", "--"]).arg(dir).output());
    if removal.is_ok_and(|removal| removal.status.success()) {
        return;
    }
    // AppArmor can leave user namespaces to podman alone.
    // Our variables can hold a launch's secrets, and podman leaves a process running.
    let variables =
        std::env::vars_os().filter(|(name, _)| !name.as_encoded_bytes().starts_with(b"STRATAVORE_"));
    let arguments = ["--cgroup-manager=cgroupfs", "unshare", "rm", "-rf", "--"];
    Command::new("podman").env_clear().envs(variables).args(arguments).arg(dir).output().ok();
}
