//! File access in a directory that an agent program also writes to, so any name may refer to anything.

use std::fs::{self, DirBuilder, File};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use rustix::fs::OFlags;
use serde_json::Value;

use crate::{Error, Result};

/// Size limit for a settings file.
const SMALL_MAX: u64 = 16 << 20;

pub(crate) fn base_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

pub(crate) fn shown(dir: &Path, path: &str) -> String {
    dir.join(path).display().to_string()
}

/// Whether a path stays inside of the directory that it is joined to.
pub(crate) fn is_safe(path: &str) -> bool {
    !path.contains(char::is_control) && path.split('/').all(|part| !matches!(part, "" | "." | ".."))
}

pub(crate) fn failed(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |why| Error::File { doing, path: path.to_owned(), why }
}

/// Names in a folder, sorted.
pub(crate) fn names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut names: Vec<_> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort();
    names
}

/// Regular files at or below `root`, relative to `dir` and sorted. Links are not followed: one may lead to a login.
pub(crate) fn below(dir: &Path, root: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut open =
        Vec::from_iter(dir.join(root).symlink_metadata().map(|it| (root.to_owned(), it.file_type())));
    while let Some((path, kind)) = open.pop() {
        if kind.is_file() {
            found.push(path);
        } else if kind.is_dir() {
            let entries = fs::read_dir(dir.join(&path)).into_iter().flatten().flatten();
            open.extend(entries.filter_map(|entry| {
                Some((format!("{path}/{}", entry.file_name().to_str()?), entry.file_type().ok()?))
            }));
        }
    }
    found.sort();
    found
}

/// Never waits, as opening a pipe would.
pub(crate) fn open(path: &Path) -> Option<File> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC | OFlags::NOCTTY;
    let file = File::from(rustix::fs::open(path, flags, rustix::fs::Mode::empty()).ok()?);
    file.metadata().ok()?.is_file().then_some(file)
}

pub(crate) fn read(path: &Path) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let length = open(path)?.take(SMALL_MAX + 1).read_to_end(&mut bytes).ok()?;
    (length as u64 <= SMALL_MAX).then_some(bytes)
}

pub(crate) fn tail(path: &Path, most: u64) -> Option<String> {
    let (mut file, mut bytes) = (open(path)?, Vec::new());
    file.seek(SeekFrom::Start(file.metadata().ok()?.len().saturating_sub(most))).ok()?;
    file.take(most).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// The lines of a file that are JSON.
pub(crate) fn records(path: &Path) -> impl Iterator<Item = Value> + use<> {
    let lines =
        open(path).into_iter().flat_map(|file| BufReader::new(file).split(b'\n').map_while(io::Result::ok));
    lines.filter_map(|line| serde_json::from_slice(&line).ok())
}

pub(crate) fn make_folder(path: &Path) -> Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(failed("create", path))
}

/// Replaces a file atomically, and never through a link below `dir`.
pub(crate) fn write(dir: &Path, path: &str, bytes: &[u8], mode: u32) -> Result<()> {
    let target = dir.join(path);
    if !is_safe(path) || target.ancestors().skip(1).take_while(|up| *up != dir).any(Path::is_symlink) {
        let dir = dir.display();
        return Err(Error::Invalid(format!(
            "{path:?} leads out of {dir}, so it is not written. Remove the link on its way"
        )));
    }
    let folder = target.parent().unwrap_or(dir);
    make_folder(folder)?;
    let new = folder.join(format!(".new-{}", std::process::id()));
    fs::remove_file(&new).ok();
    let written = File::options().write(true).create_new(true).mode(mode).open(&new);
    written.and_then(|mut file| file.write_all(bytes)).and_then(|()| fs::rename(&new, &target)).map_err(
        |why| {
            fs::remove_file(&new).ok();
            failed("write", &target)(why)
        },
    )
}

/// A torn line before this one stays a line of its own.
pub(crate) fn append(path: &Path, line: &Value) -> Result<()> {
    path.parent().map_or(Ok(()), make_folder)?;
    let torn = tail(path, 1).is_some_and(|last| !matches!(last.as_str(), "" | "\n"));
    let text = format!("{}{line}\n", if torn { "\n" } else { "" });
    let file = File::options().append(true).create(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(text.as_bytes())).map_err(failed("append to", path))
}
