//! `doctor --bundle`: packs what `collect` gathers into one private archive, and says what it holds and lacks.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use serde::Serialize;

use super::collect::{Item, collect};
use crate::app::App;
use crate::args::Output;
use crate::errors::{Exit, Failure, OK, Result};
use crate::view;
use crate::view::json::{self, Object};

/// The directory in the archive.
const TOP: &str = "stratavore-bundle";

#[derive(Debug, Serialize)]
struct BundleJson {
    file: String,
    collected: Vec<String>,
    missing: Vec<MissingJson>,
}

#[derive(Debug, Serialize)]
struct MissingJson {
    name: String,
    why: String,
}

/// Succeeds whenever the file is written, since a bundle is made when checks fail.
pub(super) async fn run(app: &App, path: Option<PathBuf>) -> Result<ExitCode> {
    let now = jiff::Timestamp::now();
    let path = path.unwrap_or_else(|| format!("{TOP}-{}.tar.gz", now.strftime("%Y%m%dT%H%M%SZ")).into());
    if path.symlink_metadata().is_ok() {
        return Err(write_failure(&path, &io::ErrorKind::AlreadyExists.into()));
    }
    let checks = Box::pin(super::run_checks(app)).await;
    let items = Box::pin(collect(app, &checks)).await;
    let contents = describe(&items);
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
    let file = file.map_err(|error| write_failure(&path, &error))?;
    if let Err(error) = pack(&items, &format!("made at {now:.0}\n{contents}"), file) {
        fs::remove_file(&path).ok();
        return Err(write_failure(&path, &error));
    }
    let file = path.display().to_string();
    if app.output() == Output::Table {
        view::print(&format!(
            "wrote {file}\n{contents}It has names and addresses of machines, users and projects. Read it before you share it.\n"
        ))?;
        return OK;
    }
    let mut bundle = BundleJson { file, collected: Vec::new(), missing: Vec::new() };
    for Item { name, content } in items {
        match content {
            Ok(_) => bundle.collected.push(name),
            Err(why) => bundle.missing.push(MissingJson { name, why }),
        }
    }
    json::print(&Object::new("Bundle", bundle))?;
    OK
}

fn describe(items: &[Item]) -> String {
    let (mut held, mut missing) = (String::new(), String::new());
    for Item { name, content } in items {
        match content {
            Ok(_) => held.push_str(&format!("  {name}\n")),
            Err(why) => missing.push_str(&format!("  {name}: {why}\n")),
        }
    }
    let heading = if missing.is_empty() { "" } else { "not collected:\n" };
    format!("collected:\n{held}{heading}{missing}")
}

fn pack(items: &[Item], contents: &str, output: File) -> io::Result<()> {
    let dir = tempfile::Builder::new().permissions(fs::Permissions::from_mode(0o700)).tempdir()?;
    let top = dir.path().join(TOP);
    let texts = items.iter().filter_map(|item| Some((item.name.as_str(), item.content.as_deref().ok()?)));
    for (name, text) in texts.chain([("contents.txt", contents)]) {
        let path = top.join(name);
        fs::create_dir_all(path.parent().unwrap_or(&top))?;
        fs::write(path, text)?;
    }
    let mut tar = Command::new("tar");
    tar.args(["-czf", "-", TOP]).current_dir(dir.path()).stdin(Stdio::null()).stdout(output);
    // The first keeps macOS from adding files of its own.
    tar.env("COPYFILE_DISABLE", "1").env_remove("TAR_OPTIONS");
    let ran = tar.output().map_err(|error| io::Error::other(format!("tar cannot be run: {error}")))?;
    if !ran.status.success() {
        let said = String::from_utf8_lossy(&ran.stderr);
        return Err(io::Error::other(format!("tar failed: {}", said.lines().next().unwrap_or_default())));
    }
    Ok(())
}

fn write_failure(path: &Path, error: &io::Error) -> Failure {
    let what = format!("cannot write {}", path.display());
    if error.kind() == io::ErrorKind::AlreadyExists {
        return Failure::new(Exit::Conflict, what)
            .cause("it exists, and a bundle never overwrites a file")
            .advise("name another file, or remove that one");
    }
    Failure::new(Exit::Generic, what)
        .cause(error.to_string())
        .advise("name a file in a writable directory with room, and check that tar and gzip are installed")
}
