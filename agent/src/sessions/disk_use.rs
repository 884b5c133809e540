//! Stops a session that passes the host's limit of disk space, or that is about to fill the disk.
//!
//! An ordinary user can set no quota, so the sessions' files are measured. Without a limit, that happens only when space is scarce.

use std::collections::HashSet;
use std::io::{self, BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use stratavore_settings::subordinate::Holder;
use tracing::warn;

use super::session_dir::SessionDir;
use super::{SessionRun, Sessions, now_ms, run_blocking};
use crate::isolation::container::kept::UPPER_DIR_FILE;
use crate::isolation::setup::BUILD_DIR_FILE;
use crate::machine::disk::{Disk, Space};
use crate::shim::{DISK_FULL, DISK_LIMIT};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// While the free space gives no reason to measure, measuring takes at most this part of the time.
const TIME_DIVISOR: u32 = 100;
/// What a session has written before this does not make it the one that fills the disk.
const RECENT_MS: u64 = 10 * 60 * 1000;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Usage {
    bytes: u64,
    /// In the files that were written recently.
    recent_bytes: u64,
}

/// Runs until the host agent exits.
pub(super) async fn run(sessions: Arc<Sessions>) {
    let limit = Some(sessions.config.session_disk_bytes).filter(|bytes| *bytes > 0);
    let disk = Disk::new(sessions.registry.data_dir().root());
    let mut due_at = Instant::now();
    // Once less is available, a session can have passed the limit, or can have taken much of what was left.
    let mut due_below = u64::MAX;
    let mut stopped_at_ms = 0;
    loop {
        let is_idle = sessions.active_runs.lock().is_empty();
        tokio::time::sleep(if is_idle { IDLE_INTERVAL } else { POLL_INTERVAL }).await;
        let Ok(space) = disk.space() else { continue };
        let is_scarce = space.available < space.scarce_below();
        if !is_scarce && limit.is_none() {
            due_below = u64::MAX;
            continue;
        } else if space.available >= due_below && Instant::now() < due_at {
            continue;
        }

        let began = Instant::now();
        // The space stays scarce after a stop, and the next largest session is not to blame for that.
        let since_ms = now_ms().saturating_sub(RECENT_MS).max(stopped_at_ms);
        let runs = Vec::from_iter(sessions.active_runs.lock().values().cloned());
        let mut usages = Vec::new();
        for run in &runs {
            usages.push(usage_of(run, since_ms).await);
        }
        for (at, reason) in choose(&usages, limit, space) {
            warn!(
                runner = runs[at].plan.runner,
                bytes = usages[at].bytes,
                reason,
                "this session is stopped for its use of the disk"
            );
            if let Some(shim) = runs[at].shim() {
                tokio::spawn(async move { shim.stop(true, reason).await });
            }
            stopped_at_ms = now_ms() + IDLE_INTERVAL.as_secs() * 1000;
        }
        let largest = usages.iter().map(|usage| usage.bytes).max().unwrap_or(0);
        let for_limit = limit
            .map_or(0, |limit| space.available.saturating_sub(limit.saturating_sub(largest).max(limit / 20)));
        due_below = for_limit.max(if is_scarce { space.available / 4 * 3 } else { space.scarce_below() });
        due_at = began + began.elapsed() * TIME_DIVISOR;
    }
}

/// The positions of the sessions to stop, with their exit reasons. If no session has taken much, something else fills the disk.
fn choose(usages: &[Usage], limit: Option<u64>, space: Space) -> Vec<(usize, &'static str)> {
    let mark = space.scarce_below();
    let most = usages
        .iter()
        .map(|usage| usage.recent_bytes)
        .max()
        .filter(|most| space.available < mark && *most >= mark / 2);
    let reason_for = |usage: &Usage| match limit {
        Some(limit) if usage.bytes > limit => Some(DISK_LIMIT),
        _ => (Some(usage.recent_bytes) == most).then_some(DISK_FULL),
    };
    usages.iter().enumerate().filter_map(|(at, usage)| Some((at, reason_for(usage)?))).collect()
}

async fn usage_of(run: &SessionRun, since_ms: u64) -> Usage {
    let session_dir = run.session_dir.clone();
    let run_dir = run.run_dir();
    let measure = move || {
        let of_build = run_dir.as_ref().and_then(|dir| dir.read_json::<PathBuf>(BUILD_DIR_FILE));
        let of_container = run_dir
            .and_then(|dir| dir.read_json::<PathBuf>(UPPER_DIR_FILE))
            .filter(|dir| dir.is_absolute() && (dir.ends_with("diff") || dir.ends_with("fs")));
        Ok(measure(&Vec::from_iter(own_paths(&session_dir)?.chain(of_container).chain(of_build)), since_ms)?)
    };
    let measured = run_blocking(measure).await;
    measured
        .inspect_err(|error| warn!(runner = run.plan.runner, %error, "the use of the disk is unknown"))
        .unwrap_or_default()
}

fn own_paths(session_dir: &SessionDir) -> io::Result<impl Iterator<Item = PathBuf>> {
    let shared = session_dir.shared_history().packs.0;
    let entries =
        session_dir.root.read_dir()?.flatten().map(|entry| entry.path()).filter(move |path| *path != shared);
    Ok(entries.chain(session_dir.owner.account().map(|_| session_dir.writable_dir())))
}

/// The size of a session that is not running. This blocks.
pub(super) fn bytes_at_rest(session_dir: &SessionDir) -> io::Result<u64> {
    Ok(measure(&Vec::from_iter(own_paths(session_dir)?), 0)?.bytes)
}

/// Only the root of a namespace can enter the directories of a container's users, or those without any permission.
fn measure(paths: &[PathBuf], since_ms: u64) -> io::Result<Usage> {
    let root =
        || Holder::with_subordinate_ids().or_else(|_| Holder::start(&["--user", "--map-root-user"])).ok();
    let root = (!rustix::process::geteuid().is_root()).then(root).flatten();
    let mut find = root.as_ref().map_or_else(|| Command::new("find"), |root| root.command("find"));
    find.args(paths).args(["-xdev", "-printf", "%b %n %i %C@\\n"]).current_dir("/");
    let mut child = find.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    let lines = child
        .stdout
        .take()
        .into_iter()
        .flat_map(|output| BufReader::new(output).lines().map_while(Result::ok));
    let usage = add_up(lines, since_ms / 1000);
    // It also fails for a file that has just been removed.
    let status = child.wait()?;
    if status.success() || usage.bytes > 0 {
        Ok(usage)
    } else {
        Err(io::Error::other(format!("find has ended with {status}")))
    }
}

fn add_up(lines: impl Iterator<Item = String>, since_seconds: u64) -> Usage {
    let mut usage = Usage::default();
    let mut linked = HashSet::new();
    for line in lines {
        let numbers = Vec::from_iter(line.split([' ', '.']).map_while(|word| word.parse::<u64>().ok()));
        if let [blocks, links, inode, changed_at, ..] = numbers[..]
            && (links == 1 || linked.insert(inode))
        {
            usage.bytes += blocks * 512;
            usage.recent_bytes += if changed_at > since_seconds { blocks * 512 } else { 0 };
        }
    }
    usage
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_session_beyond_the_limit_or_the_one_that_fills_the_disk_is_stopped() {
        // Of 4,000 bytes, fewer than 100 are scarce.
        for (sessions, limit, available, stopped) in [
            ([(900, 900), (10, 10)], None, 100, vec![]),
            ([(900, 0), (80, 60)], None, 99, vec![(1, DISK_FULL)]),
            ([(900, 70), (80, 60)], None, 0, vec![(0, DISK_FULL)]),
            ([(900, 49), (80, 0)], None, 0, vec![]),
            ([(81, 0), (80, 80)], Some(80), 500, vec![(0, DISK_LIMIT)]),
            ([(900, 900), (80, 60)], Some(80), 0, vec![(0, DISK_LIMIT)]),
        ] {
            let usages = sessions.map(|(bytes, recent_bytes)| Usage { bytes, recent_bytes });
            assert_eq!(choose(&usages, limit, Space { available, total: 4000 }), stopped, "{sessions:?}");
        }
    }

    #[test]
    fn a_file_counts_once_with_the_blocks_that_it_has() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("a"), vec![1; 1 << 20]).unwrap();
        std::fs::hard_link(dir.path().join("a"), dir.path().join("b")).unwrap();
        std::fs::File::create(dir.path().join("sparse")).unwrap().set_len(1 << 30).unwrap();
        std::os::unix::fs::symlink("/usr", dir.path().join("link")).unwrap();
        for (since_ms, recent_mib) in [(0, 1), (now_ms() + 5000, 0)] {
            let usage = measure(&[dir.path().into()], since_ms).unwrap();
            assert_eq!((usage.bytes >> 20, usage.recent_bytes >> 20), (1, recent_mib));
        }
    }
}
