//! Keeps spare trees of the large projects that have started sessions on this host, and hands them to new trees.
//!
//! ```text
//! spare-trees/PROJECT-UID/modified       its time is that of the files in the spares
//! spare-trees/PROJECT-UID/starts/TIME/   a recent start; the newest has its list of files, and links to its history
//! spare-trees/PROJECT-UID/ready/TIME/    a spare
//! ```
//!
//! The host agent writes spares from the project's history. No tree in which a session has worked comes back here.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use stratavore_checkpoint::{Destination, PackDir, SpareDir, Template};
use stratavore_settings::remove::force_remove_dir;
use tracing::warn;

use super::owner::{Access, Owner};
use super::session_dir::SessionDir;
use super::{Error, Sessions, now_ms};
use crate::machine::disk::Disk;
use crate::machine::facts::boot_id;

const DIRECTORY: &str = "spare-trees";
const UNUSED_MAX: Duration = Duration::from_hours(4 * 24);
/// Writing a spare slows down the starts beside it, and these often come in a row.
const QUIET_TIME: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const NICENESS: i32 = 19;

/// Which time the files of a new tree get.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileTime {
    /// A cache outside of the tree would take older files for those that it was built from.
    Now,
    /// Saves changing each file. A new sandbox has no such cache but its environment, whose delivery sets the times.
    OfSpares,
}

/// The spare trees of one project, for one Unix user.
#[derive(Debug, Clone)]
pub(super) struct SpareTrees {
    dir: PathBuf,
    /// `None` for the host agent's own.
    owner: Option<u32>,
}

/// The entries of a directory, sorted.
fn entries(dir: &Path) -> Vec<PathBuf> {
    let mut all = Vec::from_iter(dir.read_dir().into_iter().flatten().flatten().map(|entry| entry.path()));
    all.sort();
    all
}

pub(super) fn new_name() -> String {
    format!("{:016}-{}-{}", now_ms(), uuid::Uuid::new_v4().simple(), boot_id())
}

/// After a loss of power, a spare's files can have the right stamps and no content.
fn is_of_this_boot(spare: &Path) -> bool {
    spare.to_string_lossy().ends_with(&boot_id())
}

/// Of what was named by [`new_name`].
fn age(path: &Path) -> Duration {
    let made_ms = path.file_name().and_then(|name| name.to_str()?.split('-').next()?.parse().ok());
    Duration::from_millis(now_ms().abs_diff(made_ms.unwrap_or(0)))
}

/// Moves the newest entry of `dir` to `spare`. Of those who try at once, each gets another.
pub(super) fn claim_from(dir: &Path, spare: &SpareDir) -> bool {
    entries(dir).iter().rev().any(|ready| is_of_this_boot(ready) && fs::rename(ready, &spare.0).is_ok())
}

impl SpareTrees {
    pub(super) fn of(data_dir: &Path, project: &str, owner: Option<u32>) -> Self {
        let user = owner.map_or_else(|| "own".into(), |uid| uid.to_string());
        Self { dir: data_dir.join(DIRECTORY).join(format!("{}-{user}", project.replace('/', "_"))), owner }
    }

    fn at(dir: PathBuf) -> Self {
        Self { owner: dir.to_string_lossy().rsplit('-').next().and_then(|uid| uid.parse().ok()), dir }
    }

    fn modified(&self) -> Option<Duration> {
        self.dir.join("modified").metadata().ok()?.modified().ok()?.duration_since(UNIX_EPOCH).ok()
    }

    /// Puts a spare at `spare`, unless one is there already or none is ready.
    pub(super) fn destination(
        &self,
        tree: &Path,
        spare: &SpareDir,
        time: FileTime,
    ) -> io::Result<Destination> {
        if !spare.0.exists() && !claim_from(&self.dir.join("ready"), spare) {
            fs::create_dir_all(&spare.0)?;
            lchown(&spare.0, self.owner, self.owner)?;
        }
        let plain = Destination::from(tree);
        let of_spares = self.modified().filter(|_| time == FileTime::OfSpares);
        Ok(Destination {
            spare: Some(spare.clone()),
            modified: plain.modified.min(of_spares.unwrap_or(Duration::MAX)),
            ..plain
        })
    }

    /// Ends the use of what [`Self::destination`] has put at `spare`.
    pub(super) fn release(&self, spare: &SpareDir) {
        if !spare.is_unused() || fs::rename(&spare.0, self.dir.join("ready").join(new_name())).is_err() {
            force_remove_dir(&spare.0).ok();
        }
    }

    fn record_start(&self, session: &SessionDir, spare: &SpareDir, modified: Duration) -> Result<(), Error> {
        fs::create_dir_all(self.dir.with_file_name(""))?;
        if self.dir.with_file_name("").metadata()?.dev() != spare.0.metadata()?.dev() {
            return Err(Error::Failed(
                "agent.accounts_dir and the data directory are on different file systems".into(),
            ));
        }
        let start = self.dir.join("starts").join(new_name());
        // The clone of a project's directory has its history in itself.
        let objects =
            Some(session.shared_history().packs.0).filter(|dir| dir.exists() || session.owner.is_confined());
        PackDir(start.join("history"))
            .link_objects_of(&objects.unwrap_or_else(|| session.tree_dir().join(".git/objects")))?;
        if let Ok(file) = File::create_new(self.dir.join("modified")) {
            file.set_modified(UNIX_EPOCH + modified)?;
        }
        let mut list = session.owner.open(&spare.file_list(), Access::Read)?.take(Template::LIST_BYTES_MAX);
        io::copy(&mut list, &mut File::create(start.join("files.new"))?)?;
        Ok(fs::rename(start.join("files.new"), start.join("files"))?)
    }

    fn last_start(&self) -> Option<PathBuf> {
        entries(&self.dir.join("starts")).pop()
    }

    fn unused_for(&self) -> Duration {
        self.last_start().map_or(Duration::MAX, |start| age(&start))
    }

    fn ready(&self) -> Vec<PathBuf> {
        entries(&self.dir.join("ready"))
    }

    /// What one spare takes. It is zero until one has been planned.
    fn size(&self) -> Size {
        fs::read(self.dir.join("size"))
            .ok()
            .and_then(|json| serde_json::from_slice(&json).ok())
            .unwrap_or_default()
    }

    /// A removal goes on in a directory that is renamed meanwhile, so nothing may be claimed from it or released into it.
    fn remove(&self) -> io::Result<()> {
        let unfinished = self.dir.join("unfinished");
        force_remove_dir(&unfinished)?;
        match fs::rename(self.dir.join("ready"), unfinished) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => force_remove_dir(&self.dir),
        }
    }

    /// Removes what is not needed for `count` spares.
    fn trim(&self, count: usize, limits: Limits) -> io::Result<()> {
        let unfinished = self.dir.join("unfinished");
        force_remove_dir(&unfinished)?;
        for (number, spare) in self.ready().iter().rev().enumerate() {
            // It is renamed first, so that no session claims it meanwhile.
            if (number >= count || age(spare) > limits.unused || !is_of_this_boot(spare))
                && fs::rename(spare, &unfinished).is_ok()
            {
                force_remove_dir(&unfinished)?;
            }
        }
        for (number, start) in entries(&self.dir.join("starts")).iter().rev().enumerate().skip(1) {
            if number >= limits.count || age(start) > limits.unused {
                force_remove_dir(start)?;
            } else if fs::remove_file(start.join("files")).is_ok() {
                force_remove_dir(&start.join("history"))?;
            }
        }
        Ok(())
    }

    /// Writes one more spare, if all of them then fit into `room`. After a failure, the next try follows the next start.
    fn add(&self, room: Size, give_way: impl Fn() + Sync) -> Result<(), Error> {
        let Some((start, modified)) = self.last_start().zip(self.modified()) else { return Ok(()) };
        let Ok(list) = File::open(start.join("files")) else { return Ok(()) };
        let unfinished = self.dir.join("unfinished");
        let write = || -> Result<(), Error> {
            let template =
                Template::read(list, &PackDir(start.join("history")), &unfinished)?.ok_or_else(|| {
                    Error::Failed("too few of its files are in a git history that the host has".into())
                })?;
            let size = [template.bytes, template.file_count()];
            fs::write(self.dir.join("size"), serde_json::to_vec(&size)?)?;
            if fitting(size, room) <= self.ready().len() {
                return Err(Error::Failed("spares are written only up to a fifth of the free disk".into()));
            }
            let spare = SpareDir(unfinished.join("spare"));
            template.write(&spare, modified, self.owner, give_way)?;
            fs::create_dir_all(self.dir.join("ready"))?;
            Ok(fs::rename(spare.0, self.dir.join("ready").join(new_name()))?)
        };
        let written = write().inspect_err(|_| drop(fs::remove_file(start.join("files"))));
        force_remove_dir(&unfinished)?;
        written
    }
}

/// Makes the tree of one session.
#[derive(Debug, Clone)]
pub(super) struct TreeMaker {
    spares: SpareTrees,
    session: SessionDir,
    time: FileTime,
}

impl TreeMaker {
    /// Removes the session's earlier tree as `owner`. If the next one is a spare and so needs no room, it does not wait for that.
    pub(super) fn remove_old(&self, owner: Owner) -> Result<(), Error> {
        let tree = self.session.tree_dir();
        let old = tree.with_added_extension(format!("removed-{}", now_ms()));
        if !self.spares.ready().is_empty() && owner.rename(tree.clone(), old.clone()).is_ok() {
            let owner = owner.clone();
            tokio::task::spawn_blocking(move || owner.remove(old));
        }
        owner.remove_tree(tree)
    }

    /// Lets `write` make a session's tree, and asks for spares like it if it is large. This blocks.
    pub(super) fn write<T>(&self, write: impl FnOnce(Destination) -> Result<T, Error>) -> Result<T, Error> {
        let Self { spares, session, time } = self;
        let spare = session.spare_dir();
        force_remove_dir(&spare.0)?;
        let destination = spares.destination(&session.tree_dir(), &spare, *time)?;
        let modified = destination.modified;
        let written = write(destination);
        if written.is_ok()
            && spare.file_list().exists()
            && let Err(error) = spares.record_start(session, &spare, modified)
        {
            warn!(session = session.session, %error, "no spare tree is made after this start");
        }
        spares.release(&spare);
        written
    }
}

/// Bytes and inodes.
type Size = [u64; 2];

fn fitting(size: Size, room: Size) -> usize {
    (room[0] / size[0].max(1)).min(room[1] / size[1].max(1)).try_into().unwrap_or(usize::MAX)
}

#[derive(Debug, Clone, Copy)]
struct Limits {
    /// Of the spares of one project.
    count: usize,
    unused: Duration,
}

/// Removes spares, and adds at most one. Together they take at most a quarter of what would be `free` without them, and the project that
/// was used last comes first. `is_busy` tells whether the host works on the files of a session.
fn keep(data_dir: &Path, free: Size, limits: Limits, is_busy: impl Fn() -> bool + Sync) {
    let mut all = Vec::from_iter(entries(&data_dir.join(DIRECTORY)).into_iter().map(SpareTrees::at));
    all.sort_by_cached_key(SpareTrees::unused_for);
    let taken =
        |at: usize| all.iter().map(|spares| spares.size()[at] * spares.ready().len() as u64).sum::<u64>();
    let mut room = [0, 1].map(|at| free[at].saturating_add(taken(at)) / 4);
    let mut wanting = Vec::new();
    for spares in &all {
        let size = spares.size();
        // A project that is started once gets two, and each further start adds one.
        let count =
            (entries(&spares.dir.join("starts")).len() + 1).min(limits.count).min(fitting(size, room));
        let trimmed = if free[0] == 0 || spares.unused_for() > limits.unused {
            spares.remove()
        } else {
            spares.trim(count, limits)
        };
        // Without this margin, a spare that only just fits would be written and removed over and over.
        let room_to_add = room.map(|amount| amount / 5 * 4);
        let has_list = spares.last_start().is_some_and(|start| start.join("files").exists());
        if trimmed.is_ok()
            && has_list
            && spares.ready().len() < count.min(fitting(size, room_to_add))
            && spares.unused_for() > QUIET_TIME
        {
            wanting.push((spares, room_to_add));
        }
        room = [0, 1].map(|at| room[at] - size[at] * count as u64);
    }
    // A low priority does not apply to the disk.
    let give_way = || {
        if is_busy() {
            std::thread::sleep(POLL_INTERVAL);
        }
    };
    // A start that has just claimed a spare is not recorded yet.
    if !is_busy()
        && let Some((spares, room)) = wanting.into_iter().min_by_key(|(spares, _)| spares.ready().len())
        && let Err(error) = spares.add(room, give_way)
    {
        warn!(dir = %spares.dir.display(), %error, "no spare tree is made, so the project's sessions start more slowly");
    }
}

impl Sessions {
    pub(super) fn tree_maker(&self, session: &SessionDir, project: &str, time: FileTime) -> TreeMaker {
        TreeMaker {
            spares: SpareTrees::of(self.registry.data_dir().root(), project, session.owner.uid()),
            session: session.clone(),
            time,
        }
    }

    /// Runs until the host agent exits.
    pub(super) async fn keep_spare_trees(self: Arc<Self>) {
        let data_dir = self.registry.data_dir().root().to_owned();
        while !data_dir.join(DIRECTORY).exists() {
            tokio::time::sleep(QUIET_TIME / 2).await;
        }
        // A priority belongs to a thread and what it starts, and could not be raised again in a pool.
        let thread = std::thread::Builder::new().name("spare trees".into()).spawn(move || {
            rustix::process::nice(NICENESS).ok();
            loop {
                let bytes = Disk::new(&data_dir)
                    .space()
                    .map_or(0, |space| space.available.saturating_sub(4 * space.scarce_below()));
                let inodes = rustix::fs::statvfs(&data_dir)
                    .ok()
                    .filter(|disk| disk.f_files > 0)
                    .map_or(u64::MAX, |disk| disk.f_favail);
                let limits = Limits {
                    count: self.config.spare_trees as usize,
                    unused: self.retention().min(UNUSED_MAX),
                };
                keep(&data_dir, [bytes, inodes], limits, || {
                    self.tree_jobs.available_permits() < super::TREE_JOBS_MAX
                });
                std::thread::sleep(POLL_INTERVAL);
            }
        });
        if let Err(error) = thread {
            warn!(%error, "this host makes no spare trees");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_hours(1);

    #[test]
    fn spares_give_way_to_the_setting_to_the_disk_and_to_age() {
        let usual = Limits { count: 5, unused: 9 * HOUR };
        for (free, limits, left) in [
            ([9000, 900], usual, [2, 2]),
            ([9000, 900], Limits { count: 1, ..usual }, [1, 1]),
            ([9000, 900], Limits { count: 0, ..usual }, [0, 0]),
            ([600, 900], usual, [2, 1]),
            ([9000, 0], usual, [1, 0]),
            ([0, 900], usual, [0, 0]),
            ([9000, 900], Limits { unused: 2 * HOUR, ..usual }, [2, 0]),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let projects = [("new", 1), ("earlier", 3)].map(|(name, hours)| {
                let spares = SpareTrees::of(dir.path(), name, None);
                for (folder, number) in [("starts", 0), ("ready", 0), ("ready", 1), ("ready", 2)] {
                    fs::create_dir_all(spares.dir.join(format!(
                        "{folder}/{}-{number}-{}",
                        now_ms() - hours * 3_600_000,
                        boot_id()
                    )))
                    .unwrap();
                }
                fs::write(spares.dir.join("size"), "[100, 10]").unwrap();
                spares
            });
            keep(dir.path(), free, limits, || false);
            assert_eq!(projects.map(|spares| spares.ready().len()), left, "{free:?} {limits:?}");
        }
    }

    #[test]
    fn a_spare_is_claimed_once_and_never_after_a_reboot() {
        let dir = tempfile::tempdir().unwrap();
        let ready = dir.path().join("ready");
        [new_name(), new_name().replace(&boot_id(), "earlier")]
            .iter()
            .for_each(|name| fs::create_dir_all(ready.join(name)).unwrap());
        assert_eq!(
            ["a", "b"].map(|name| claim_from(&ready, &SpareDir(dir.path().join(name)))),
            [true, false]
        );
    }

    #[test]
    fn a_spare_is_not_begun_during_a_start_or_if_it_would_only_just_fit() {
        for (free, is_busy, is_tried) in
            [(400, false, false), (480, false, false), (500, false, true), (500, true, false)]
        {
            let dir = tempfile::tempdir().unwrap();
            let spares = SpareTrees::of(dir.path(), "web", None);
            let start = spares.dir.join(format!("starts/{}", now_ms() - 60_000));
            fs::create_dir_all(&start).unwrap();
            for file in [start.join("files"), spares.dir.join("modified"), spares.dir.join("size")] {
                fs::write(file, "[100, 10]").unwrap();
            }
            keep(dir.path(), [free, 900], Limits { count: 5, unused: HOUR }, || is_busy);
            // A try fails on this list, and is not repeated.
            assert_eq!(start.join("files").exists(), !is_tried, "{free}");
        }
    }

    #[test]
    fn no_spare_can_be_claimed_once_its_removal_has_begun() {
        let dir = tempfile::tempdir().unwrap();
        let ready = SpareTrees::of(dir.path(), "web", None).dir.join("ready");
        let spare = ready.join(new_name());
        (0..2000).for_each(|number| fs::create_dir_all(spare.join(number.to_string())).unwrap());
        let first = spare.read_dir().unwrap().next().unwrap().unwrap().path();
        std::thread::scope(|scope| {
            let removal =
                scope.spawn(|| keep(dir.path(), [0, 0], Limits { count: 5, unused: HOUR }, || false));
            while first.exists() && !removal.is_finished() {}
            assert!(!claim_from(&ready, &SpareDir(dir.path().join("claimed"))));
        });
    }
}
