//! Finds out which files of the tree a setup has opened and which directories it has listed. Its environment fits only trees in
//! which those are the same.
//!
//! inotify sees every program, needs no privilege, and works on a disk that keeps no access times. If it loses track, everything counts.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::OsStr;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::Errno;
use stratavore_checkpoint::{LAYER_MARKER, Sources, file_hash};
use stratavore_journal::names;
use stratavore_settings::project::NAME;

use super::ENVIRONMENT;
use super::builder::{Contents, RESULT_FILE};
use super::delivery::walk;

const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
/// Selects the files that have a filter, such as that of Git LFS.
pub(super) const FILTERED_FILES: &str = ":(exclude,attr:!filter)";
/// Among the paths, this stands for the names of those files.
const GIT_DIR: &str = ".git";
/// From this number on, files are compared through git's index, and not read at each start. Their fingerprints have the prefix.
const INDEXED_FILES_MIN: usize = 500;
const INDEXED_PREFIX: &str = "blob ";

/// The state of each path in the tree. Paths are percent-encoded, since not every name is UTF-8.
pub(crate) type Fingerprints = BTreeMap<String, Option<String>>;

pub(crate) struct Watcher {
    /// All that the tree had at first, without git's own files.
    paths: BTreeSet<PathBuf>,
    /// Closing the pipe ends the thread. It is an error at the kernel's limit of watches.
    running: io::Result<(io::PipeWriter, JoinHandle<io::Result<BTreeSet<PathBuf>>>)>,
}

impl Watcher {
    pub(crate) fn start(tree: &Path) -> Self {
        let mut paths = BTreeSet::new();
        let mut dirs = Vec::new();
        walk(tree, &mut |path, found| {
            let relative = path.strip_prefix(tree).ok().filter(|path| !path.ends_with(".git"));
            paths.extend(relative.map(Path::to_owned));
            dirs.extend(relative.filter(|_| found.is_dir()).map(Path::to_owned));
            relative.is_some()
        });
        let watch = || {
            let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
            let flags = WatchFlags::OPEN | WatchFlags::ACCESS | WatchFlags::MOVED_FROM | WatchFlags::MOVED_TO;
            let add = |dir: PathBuf| Ok((inotify::add_watch(&events, tree.join(&dir), flags)?, dir));
            let dirs = dirs.into_iter().map(add).collect::<io::Result<HashMap<_, _>>>()?;
            let (stopped, stop) = io::pipe()?;
            Ok((stop, std::thread::Builder::new().spawn(move || collect(&events, &dirs, &stopped))?))
        };
        Self { paths, running: watch() }
    }

    /// The paths that the setup has read, or may have read.
    pub(crate) fn into_paths(self, tree: &Path) -> BTreeSet<PathBuf> {
        let seen = self.running.ok().and_then(|(stop, thread)| {
            drop(stop);
            thread.join().ok()?.ok()
        });
        // Following a link and making a hard link cause no event, and what lies in a directory that was moved causes none either.
        let is_unwatched = |path: &Path| {
            !tree
                .join(path)
                .symlink_metadata()
                .is_ok_and(|found| found.is_dir() || (found.is_file() && found.nlink() == 1))
        };
        let counts =
            |path: &PathBuf| seen.as_ref().is_none_or(|seen| seen.contains(path)) || is_unwatched(path);
        self.paths.into_iter().filter(counts).collect()
    }

    /// `source` is the tree as it was before the setup.
    pub(super) fn finish(self, tree: &Path, source: &Path, sources: &Sources) -> Fingerprints {
        let counted = self.into_paths(tree);
        let sources = (counted.len() >= INDEXED_FILES_MIN).then_some(sources);
        let describe = |path: &PathBuf| {
            (
                percent_encode(path.as_os_str().as_bytes(), ESCAPED).to_string(),
                sources
                    .and_then(|sources| indexed_fingerprint(sources, path))
                    .or_else(|| fingerprint(&source.join(path))),
            )
        };
        let mut read = Fingerprints::from_iter(counted.iter().map(describe));
        // `git lfs pull` learns from git, and not from the directories, which files there are.
        if read.keys().any(|path| path.ends_with(".gitattributes")) {
            read.extend([describe(&GIT_DIR.into())]);
        }
        read
    }
}

fn collect(
    events: &OwnedFd,
    dirs: &HashMap<i32, PathBuf>,
    stopped: &io::PipeReader,
) -> io::Result<BTreeSet<PathBuf>> {
    let mut seen = BTreeSet::new();
    let mut buffer = vec![MaybeUninit::uninit(); 64 << 10];
    let mut reader = inotify::Reader::new(events, &mut buffer);
    let mut is_stopped = false;
    loop {
        match reader.next() {
            Ok(event) if event.events().contains(ReadFlags::QUEUE_OVERFLOW) => {
                return Err(Errno::OVERFLOW.into());
            }
            // Programs also open a directory only to work in it.
            Ok(event) if event.events().contains(ReadFlags::ISDIR | ReadFlags::OPEN) => {}
            Ok(event) => {
                let name = OsStr::from_bytes(event.file_name().unwrap_or_default().to_bytes());
                seen.extend(dirs.get(&event.wd()).map(|dir| dir.join(name)));
            }
            Err(Errno::AGAIN) if is_stopped => return Ok(seen),
            Err(Errno::AGAIN | Errno::INTR) => {
                let mut both = [PollFd::new(events, PollFlags::IN), PollFd::new(stopped, PollFlags::IN)];
                rustix::io::retry_on_intr(|| poll(&mut both, None))?;
                is_stopped = !both[1].revents().is_empty();
            }
            Err(error) => return Err(error.into()),
        }
    }
}

fn indexed_fingerprint(sources: &Sources, path: &Path) -> Option<String> {
    Some(format!("{INDEXED_PREFIX}{}", sources.fingerprint(path)?))
}

/// Of a file's content, a directory's names or a link's target.
fn fingerprint(path: &Path) -> Option<String> {
    let found = path.symlink_metadata().ok()?;
    if path.ends_with(GIT_DIR) {
        let listed = std::process::Command::new("git")
            .current_dir(path.parent()?)
            .args(["ls-files", "-z", "--", FILTERED_FILES])
            .output();
        return Some(names::with_content_hash("filtered ", &listed.ok()?.stdout));
    } else if found.is_file() {
        return Some(format!("{:o} {}", found.mode() & 0o100, file_hash(path).ok()?));
    } else if !found.is_dir() {
        return Some(names::with_content_hash("link ", path.read_link().ok()?.as_os_str().as_bytes()));
    }
    // An interrupted start can have left mount points.
    let entries = path.read_dir().ok()?.flatten().filter(|entry| !entry.path().join(LAYER_MARKER).exists());
    let sorted = BTreeSet::from_iter(entries.map(|entry| entry.file_name()).filter(|name| name != NAME));
    Some(names::with_content_hash("directory ", Vec::from_iter(sorted).join(OsStr::new("/")).as_bytes()))
}

fn decode(name: &str) -> PathBuf {
    PathBuf::from(OsStr::from_bytes(&Vec::from_iter(percent_decode_str(name))))
}

/// The paths that the setup of this sandbox's environment has read. `None` without an environment.
pub(crate) fn of_environment() -> Option<BTreeSet<PathBuf>> {
    let json = std::fs::read(Path::new(ENVIRONMENT).join("agent").join(RESULT_FILE)).ok()?;
    let contents = serde_json::from_slice::<Result<Contents, String>>(&json).ok()?.ok()?;
    Some(contents.read.keys().map(|name| decode(name)).collect())
}

/// What is different in `tree`, in words for a person. Call it only with the session's rights.
pub(crate) fn differences(tree: &Path, read: &Fingerprints) -> Vec<String> {
    let sources = std::cell::LazyCell::new(|| Sources::read(tree, &[]).ok());
    let describe = |(name, before): (&String, &Option<String>)| {
        let path = decode(name);
        let now = match before {
            Some(before) if before.starts_with(INDEXED_PREFIX) => {
                sources.as_ref().and_then(|sources| indexed_fingerprint(sources, &path))
            }
            _ => fingerprint(&tree.join(&path)),
        };
        (now != *before).then(|| match tree.join(&path).is_dir() {
            _ if name == GIT_DIR => "the list of files with a git filter".into(),
            true => format!("the list of files in {}", Path::new(".").join(path).display()),
            false => path.display().to_string(),
        })
    };
    // The key has what counts of the project file, and a tree that uses the stored one lacks it.
    read.iter().filter(|(name, _)| *name != NAME).filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_counts_if_the_setup_has_seen_it() {
        for (setup, change, expected) in [
            ("cat src/a", "echo 2 >src/a", "src/a"),
            ("cat src/a", "rm src/a", "src/a"),
            ("cat src/a", "echo 2 >other; touch src/new new src/a", ""),
            ("./tool", "chmod -x tool", "tool"),
            ("cp -r src out", "touch src/new", "the list of files in ./src"),
            ("ls", "touch new", "the list of files in ./"),
            ("cat link", "ln -sf other link", "link"),
            ("cat link", "echo 2 >src/a", "src/a"),
            ("ln src/a out", "echo 2 >src/a", "src/a"),
            ("mv src out", "echo 2 >src/a", "src/a"),
            ("echo 2 >out; mv out other", "echo 3 >other", "other"),
            ("cat odd/*", "for file in odd/*; do echo 2 >$file; done", "odd/%41\u{fffd}"),
            ("cat .git/HEAD", "echo 2 >.git/HEAD", ""),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let run = |script: &str| {
                let output = std::process::Command::new("sh")
                    .args(["-ec", script])
                    .current_dir(&dir)
                    .output()
                    .unwrap();
                assert!(output.status.success(), "{output:?}");
            };
            run("mkdir source; cd source; mkdir src odd .git; echo true | tee src/a other tool .git/HEAD odd/%41$(printf '\\377')
                 chmod +x tool; ln -s src/a link; cp -a . ../tree");
            let [tree, source] = ["tree", "source"].map(|name| dir.path().join(name));
            let watcher = Watcher::start(&tree);
            run(&format!("cd tree; {setup}"));
            let read = watcher.finish(&tree, &source, &Sources::read(&source, &[]).unwrap());
            run(&format!("cd source; {change}"));
            assert_eq!(differences(&source, &read).join(", "), expected, "{setup}, then {change}");
        }
    }
}
