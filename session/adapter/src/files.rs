//! File access in a directory that a coding agent, such as Claude Code, also writes to. Under any name, the coding agent might
//! have put a symlink, a named pipe or a huge file. Functions that guard against one of these say so.

use std::fs::{self, DirBuilder, File};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use rustix::fs::OFlags;
use serde_json::Value;

use crate::{Error, Result};

/// The size limit of [`read_limited`], which is meant for small files such as settings.
const READ_BYTES_MAX: u64 = 16 << 20;

pub(crate) fn base_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

pub(crate) fn join_to_string(dir: &Path, path: &str) -> String {
    dir.join(path).display().to_string()
}

/// Whether `path` is relative and has no control characters and no empty, `.` or `..` component. Apart from symlinks, such a path
/// stays inside the directory that it is joined to.
pub(crate) fn is_safe_relative_path(path: &str) -> bool {
    !path.contains(char::is_control) && path.split('/').all(|part| !matches!(part, "" | "." | ".."))
}

/// Returns a function that adds the action and the path to an I/O error.
pub(crate) fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |why| Error::File { doing: action, path: path.to_owned(), why }
}

/// Returns the sorted names of the entries in `folder`. Errors are ignored.
pub(crate) fn list_names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut names: Vec<_> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort();
    names
}

/// Lists the regular files at or below `dir/subpath`. The returned paths are sorted and relative to `dir`. Symlinks are not
/// followed, because they might lead to a file with credentials.
pub(crate) fn list_recursively(dir: &Path, subpath: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut to_visit = Vec::from_iter(
        dir.join(subpath).symlink_metadata().map(|metadata| (subpath.to_owned(), metadata.file_type())),
    );
    while let Some((path, kind)) = to_visit.pop() {
        if kind.is_file() {
            found.push(path);
        } else if kind.is_dir() {
            let entries = fs::read_dir(dir.join(&path)).into_iter().flatten().flatten();
            to_visit.extend(entries.filter_map(|entry| {
                Some((format!("{path}/{}", entry.file_name().to_str()?), entry.file_type().ok()?))
            }));
        }
    }
    found.sort();
    found
}

/// Opens a regular file for reading. Returns `None` for anything else, and does not block if the path is a named pipe.
pub(crate) fn open(path: &Path) -> Option<File> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC | OFlags::NOCTTY;
    let file = File::from(rustix::fs::open(path, flags, rustix::fs::Mode::empty()).ok()?);
    file.metadata().ok()?.is_file().then_some(file)
}

/// Reads a whole file. Returns `None` if the file cannot be read or exceeds [`READ_BYTES_MAX`].
pub(crate) fn read_limited(path: &Path) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let length = open(path)?.take(READ_BYTES_MAX + 1).read_to_end(&mut bytes).ok()?;
    (length as u64 <= READ_BYTES_MAX).then_some(bytes)
}

/// Reads the last `max_bytes` of a file.
pub(crate) fn read_tail(path: &Path, max_bytes: u64) -> Option<String> {
    let (mut file, mut bytes) = (open(path)?, Vec::new());
    file.seek(SeekFrom::Start(file.metadata().ok()?.len().saturating_sub(max_bytes))).ok()?;
    file.take(max_bytes).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Parses each line of a file as JSON, and skips the lines that do not parse.
pub(crate) fn json_lines(path: &Path) -> impl Iterator<Item = Value> + use<> {
    let lines =
        open(path).into_iter().flat_map(|file| BufReader::new(file).split(b'\n').map_while(io::Result::ok));
    lines.filter_map(|line| serde_json::from_slice(&line).ok())
}

pub(crate) fn make_folder(path: &Path) -> Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(io_error("create", path))
}

/// Creates or replaces the file `dir/path` atomically. Fails if `path` could lead out of `dir`, for example because one of its
/// parent directories is a symlink.
pub(crate) fn write_atomically(dir: &Path, path: &str, bytes: &[u8], mode: u32) -> Result<()> {
    let target = dir.join(path);
    if !is_safe_relative_path(path)
        || target.ancestors().skip(1).take_while(|ancestor| *ancestor != dir).any(Path::is_symlink)
    {
        let dir = dir.display();
        return Err(Error::Invalid(format!(
            "{path:?} is not written, because it could lead out of {dir}. Remove any symlink in that path"
        )));
    }
    let folder = target.parent().unwrap_or(dir);
    make_folder(folder)?;
    let temporary = folder.join(format!(".new-{}", std::process::id()));
    fs::remove_file(&temporary).ok();
    let opened = File::options().write(true).create_new(true).mode(mode).open(&temporary);
    opened.and_then(|mut file| file.write_all(bytes)).and_then(|()| fs::rename(&temporary, &target)).map_err(
        |why| {
            fs::remove_file(&temporary).ok();
            io_error("write", &target)(why)
        },
    )
}

/// Appends a JSON line. If a crash has left the last line incomplete, a line break is written first.
pub(crate) fn append_json_line(path: &Path, line: &Value) -> Result<()> {
    path.parent().map_or(Ok(()), make_folder)?;
    let is_last_line_incomplete = read_tail(path, 1).is_some_and(|last| !matches!(last.as_str(), "" | "\n"));
    let text = format!("{}{line}\n", if is_last_line_incomplete { "\n" } else { "" });
    let file = File::options().append(true).create(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(text.as_bytes())).map_err(io_error("append to", path))
}
