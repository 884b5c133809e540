//! For `stratavore down --purge`: leaves no container or image of a session behind, and files that the person can use and remove.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use stratavore_settings::remove::force_remove_dir;
use stratavore_settings::subordinate::Holder;

use super::container::kept::Kept;
use super::docker::store_dir;
use super::images::Images;
use super::runtime::Runtime;
use super::sandbox::{HISTORY, WORKSPACE, history_dir};
use super::setup::cache::{Bounds, Cache};
use super::setup::delivery::walk;
use super::workspace_dir;

/// The entry point. Its arguments are a stopped host agent's data directory, and the place to which its `sessions/` was moved.
pub fn main() -> ExitCode {
    let [data_dir, sessions] = &Vec::from_iter(std::env::args_os().skip(2).map(PathBuf::from))[..] else {
        return ExitCode::FAILURE;
    };
    Kept::clean_up(data_dir);
    if let Ok(runtime) =
        Runtime::find(&std::env::var("STRATAVORE_AGENT__CONTAINER_RUNTIME").unwrap_or_default())
    {
        Cache::new(data_dir, Bounds::default()).list().iter().for_each(|entry| entry.about.remove_image());
        Images { runtime, data_dir: data_dir.clone() }.remove_all();
    }
    let mut is_clean = true;
    for session in sessions.read_dir().into_iter().flatten().flatten() {
        for level in ["sandbox", "container"] {
            is_clean &= force_remove_dir(&store_dir(&session.path().join(level))).is_ok();
            point_git_at_host(&session.path().join(level));
        }
    }
    // Without subordinate ids, no file has another owner.
    if sessions.exists()
        && let Ok(root) = Holder::with_subordinate_ids()
        && !rustix::process::geteuid().is_root()
    {
        is_clean &= root
            .command("chown")
            .args(["-Rh", "0:0", "--"])
            .arg(sessions)
            .status()
            .is_ok_and(|status| status.success());
    }
    ExitCode::from(u8::from(!is_clean))
}

/// Git's files name the history and the worktrees by their paths inside. No link is followed.
fn point_git_at_host(files: &Path) {
    const POINTER_BYTES_MAX: u64 = 8192;
    walk(files, &mut |path, found| {
        let is_pointer = path.iter().any(|part| part == ".git")
            && [".git", "gitdir", "info/alternates"].iter().any(|name| path.ends_with(name));
        if is_pointer
            && found.is_file()
            && found.len() < POINTER_BYTES_MAX
            && let Ok(text) = fs::read_to_string(path)
        {
            let outside = |line: &str| {
                let (key, inside) = line.split_at(line.find('/')?);
                let mut places =
                    [(HISTORY, history_dir(files)), (WORKSPACE, workspace_dir::path(files))].into_iter();
                let path = places
                    .find_map(|(from, to)| Some(to.join(Path::new(inside).strip_prefix(from).ok()?)))?;
                Some(format!("{key}{}", path.display()))
            };
            fs::write(
                path,
                String::from_iter(
                    text.lines().map(|line| outside(line).unwrap_or_else(|| line.into()) + "\n"),
                ),
            )
            .ok();
        }
        true
    });
}
