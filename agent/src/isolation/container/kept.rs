//! Keeps what a session changes of its image, such as the packages that it installs, on this host.
//!
//! The container stays after its end, so that a kill or a power cut loses nothing. It is then *settled*: committed as an image if it has
//! changes, and removed. The data directory's `containers/` has a record for each session.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::root::{MOUNTED_DIRS, PROFILE};
use crate::isolation::images::Images;
use crate::isolation::runtime::Runtime;
use crate::isolation::sandbox::HOME;
use crate::isolation::start_log::StartLog;

/// In a run's directory. It has [`super::root::upper_dir`].
pub(crate) const UPPER_DIR_FILE: &str = "upper.json";
const RECORD_FILE: &str = "record.json";
/// The runtime and the first process make these in every container.
const GENERATED: [&str; 9] = [
    "/etc/hosts",
    "/etc/hostname",
    "/etc/resolv.conf",
    "/etc/mtab",
    "/var/run",
    "/var/lib/sudo",
    "/var/tmp",
    PROFILE,
    HOME,
];

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    /// The image to which the changes belong.
    base: String,
    has_changes: bool,
    /// For a purge, which has no configuration.
    runtime: Option<Runtime>,
    /// The container that is not settled yet.
    container: Option<String>,
    /// Where it has links to the session's files. It is empty until the container has started.
    links: Vec<PathBuf>,
}

impl Record {
    fn read(file: &Path) -> Self {
        fs::read(file).ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
    }
}

/// The changes of one session.
pub(crate) struct Kept {
    images: Images,
    image: String,
    file: PathBuf,
    record: Record,
    /// `None` while another container of the session runs.
    lock: Option<File>,
}

impl Kept {
    pub(crate) fn open(images: Images, session: &str) -> io::Result<Self> {
        let dir = images.data_dir.join("containers").join(session);
        fs::create_dir_all(&dir)?;
        let lock = Some(File::open(&dir)?).filter(|lock| lock.try_lock().is_ok());
        let file = dir.join(RECORD_FILE);
        let record = Record::read(&file);
        Ok(Self { images, image: format!("localhost/stratavore/{session}:kept"), file, record, lock })
    }

    fn save(&self) -> io::Result<()> {
        self.lock.as_ref().map_or(Ok(()), |_| {
            stratavore_settings::write::replace_private(&self.file, &serde_json::to_vec(&self.record)?)
        })
    }

    /// Returns `base` with the session's changes.
    pub(crate) fn image_for(&mut self, base: &str, log: &mut StartLog) -> String {
        if self.lock.is_none() {
            log.warn("another command is using the session's container, so system packages that are installed now are not kept".into());
        } else if let Err(error) = self.settle() {
            log.warn(format!("the system packages that the last run has installed are lost: {error}"));
        }
        if self.record.has_changes && (self.record.base != base || self.images.id_of(&self.image).is_none()) {
            log.warn("the system packages that the session has installed are missing, because its image has changed".into());
            self.record.has_changes = false;
        }
        base.clone_into(&mut self.record.base);
        if self.record.has_changes { &self.image } else { base }.into()
    }

    /// Call it before the container is made, and again with its `links`. Returns whether the container is to stay.
    pub(crate) fn note(&mut self, container: &str, links: Vec<PathBuf>) -> io::Result<bool> {
        if self.lock.is_some() && self.record.container.as_deref() != Some(container) {
            self.remove_container();
        }
        self.record.container = Some(container.into());
        self.record.links = links;
        self.record.runtime = Some(self.images.runtime.clone());
        self.save().map(|()| self.lock.is_some())
    }

    /// After an error the container stays, for another try.
    pub(crate) fn settle(&mut self) -> io::Result<()> {
        let Some(name) = self.record.container.as_ref().filter(|_| self.lock.is_some()) else {
            return Ok(());
        };
        let runtime = &self.images.runtime;
        if !self.record.links.is_empty() && has_changes(&runtime.output(&["diff", name])?, &self.record.links)
        {
            runtime.output(&["commit", "--pause=false", name, &self.image])?;
            self.record.has_changes = true;
        }
        self.record.links.clear();
        self.save()?;
        self.remove_container();
        self.save()
    }

    fn remove_container(&mut self) {
        self.record
            .container
            .take()
            .map(|name| self.images.runtime.output(&["rm", "--force", "--volumes", &name]));
    }

    /// Removes what belongs to sessions that have no files on this host any more. This blocks.
    pub(crate) fn clean_up(data_dir: &Path) {
        for entry in data_dir.join("containers").read_dir().into_iter().flatten().flatten() {
            if data_dir.join("sessions").join(entry.file_name()).exists() {
                continue;
            }
            if let Some(runtime) = Record::read(&entry.path().join(RECORD_FILE)).runtime
                && let Ok(mut kept) = Self::open(
                    Images { runtime, data_dir: data_dir.into() },
                    &entry.file_name().to_string_lossy(),
                )
            {
                kept.remove_container();
                kept.images.runtime.output(&["rmi", &kept.image]).ok();
            }
            fs::remove_dir_all(entry.path()).ok();
        }
    }
}

/// `diff` has a letter and a path on each line, and lists the directories above a change too.
fn has_changes(diff: &str, links: &[PathBuf]) -> bool {
    let ours = Vec::from_iter(
        MOUNTED_DIRS.iter().chain(&GENERATED).map(Path::new).chain(links.iter().map(PathBuf::as_path)),
    );
    let mut paths = diff.lines().filter_map(|line| line.get(2..)).map(Path::new);
    paths.any(|path| !ours.iter().any(|own| path.starts_with(own) || own.starts_with(path)))
}
