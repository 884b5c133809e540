//! Collects the files that describe a container. It runs Compose, so call it only in a worker (rule X6).

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use super::{Files, fields, inside_tree, local_feature, parse, parse_json, texts};
use crate::isolation::sandbox::workspace;
use crate::isolation::setup::delivery::walk;

const USUAL_PATHS: [&str; 2] = [".devcontainer/devcontainer.json", ".devcontainer.json"];
/// The files are kept in the session's journal.
const FILE_BYTES_MAX: usize = 128 << 10;
const FEATURE_FILES_MAX: usize = 32;
/// Where a worker has the host's Compose.
pub(crate) const COMPOSE_PROGRAM: &str = "/run/docker-compose";
/// Where Compose finds the tree, so that its result is the same on every host.
pub(super) const COMPOSE_TREE: &str = "/tmp/stratavore-compose/tree";
/// In place of a path: the Compose files, as Compose has merged them into JSON.
pub(super) const COMPOSE_MODEL: &str = "/compose";

/// A tree, or a commit.
pub(crate) trait Source {
    /// `None` for what is no small file.
    fn text(&self, path: &str) -> io::Result<Option<String>>;

    fn files_below(&self, dir: &str) -> io::Result<Vec<String>>;

    /// Makes `dir` have the files that Compose may need.
    fn show_to_compose(&self, dir: &Path) -> io::Result<()>;
}

impl Source for PathBuf {
    fn text(&self, path: &str) -> io::Result<Option<String>> {
        let file = self.join(path);
        if file.metadata()?.is_file() { stratavore_settings::file::read(&file) } else { Ok(None) }
    }

    fn files_below(&self, dir: &str) -> io::Result<Vec<String>> {
        let mut files = Vec::new();
        walk(&self.join(dir), &mut |path, found| {
            files.extend(
                path.strip_prefix(self)
                    .ok()
                    .filter(|_| !found.is_dir())
                    .map(|name| name.display().to_string()),
            );
            true
        });
        files.sort();
        Ok(files)
    }

    fn show_to_compose(&self, dir: &Path) -> io::Result<()> {
        std::os::unix::fs::symlink(self, dir)
    }
}

/// Those of `paths` that are a `devcontainer.json`.
pub(super) fn configurations<'a>(
    paths: impl Iterator<Item = &'a String>,
) -> impl Iterator<Item = &'a String> {
    paths.filter(|path| path.ends_with("devcontainer.json"))
}

fn read(source: &impl Source, path: &str) -> io::Result<(String, String)> {
    let too_large = || io::Error::other(format!("it is not a file of at most {} KiB", FILE_BYTES_MAX >> 10));
    let text = source
        .text(path)
        .and_then(|text| text.filter(|text| text.len() <= FILE_BYTES_MAX).ok_or_else(too_large));
    text.map(|text| (path.to_owned(), text))
        .map_err(|error| io::Error::new(error.kind(), format!("{path}: {error}")))
}

/// The file to use, and one other if the choice is not clear.
fn read_configurations(source: &impl Source, chosen: Option<String>) -> io::Result<Files> {
    if let Some(chosen) = chosen {
        let mut path =
            inside_tree(Path::new(""), &chosen.trim().replace('\\', "/")).map_err(io::Error::other)?;
        if !path.ends_with("devcontainer.json") {
            path += "/devcontainer.json";
        }
        return Ok([read(source, &path)?].into());
    }
    let mut usual = USUAL_PATHS.iter().map(|path| read(source, path));
    if let Some(found) =
        usual.find(|read| !read.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound))
    {
        return Ok([found?].into());
    }
    let below = source.files_below(".devcontainer")?;
    configurations(below.iter())
        .filter(|path| path.matches('/').count() == 2)
        .take(2)
        .map(|path| read(source, path))
        .collect()
}

/// The result is empty if there is no `devcontainer.json`. `chosen` is the setting `workspace.devcontainer`.
pub(crate) fn read_files(source: &impl Source, chosen: Option<String>) -> io::Result<Files> {
    let mut files = read_configurations(source, chosen)?;
    // A file that cannot be parsed is reported when it is needed.
    let Some((path, Ok(json))) = files.first_key_value().map(|(path, text)| (path.clone(), parse_json(text)))
    else {
        return Ok(files);
    };
    let dir = Path::new(&path).with_file_name("");
    if !json["dockerComposeFile"].is_null() {
        files.insert(COMPOSE_MODEL.into(), run_compose(source, &dir, &json)?);
    }
    let mut feature_files = Vec::new();
    for feature in fields(&json["features"]).filter_map(|(id, _)| local_feature(&dir, id).ok()?) {
        feature_files.extend(
            source.files_below(&feature)?.into_iter().filter(|path| !path.ends_with("devcontainer.json")),
        );
        if feature_files.len() > FEATURE_FILES_MAX {
            return Err(io::Error::other(format!(
                "the features in .devcontainer have more than {FEATURE_FILES_MAX} files"
            )));
        }
    }
    files.extend(read(source, &path.replace("devcontainer.json", "devcontainer-lock.json")));
    let build = parse(&files, &workspace("tree"))
        .ok()
        .and_then(|parsed| parsed.build)
        .filter(|build| build.inline.is_none());
    for path in feature_files.into_iter().chain(build.map(|build| build.dockerfile)) {
        files.extend([read(source, &path)?]);
    }
    Ok(files)
}

fn run_compose(source: &impl Source, dir: &Path, json: &Value) -> io::Result<String> {
    if !Path::new(COMPOSE_PROGRAM).exists() {
        return Err(io::Error::other(
            "devcontainer.json names a Compose file, and this host lacks Compose 2 or later",
        ));
    }
    let tree = Path::new(COMPOSE_TREE);
    std::fs::remove_dir_all(tree).ok();
    std::fs::create_dir_all(tree.with_file_name(""))?;
    source.show_to_compose(tree)?;
    let mut command = Command::new(COMPOSE_PROGRAM);
    for file in texts(&json["dockerComposeFile"]) {
        command.arg("--file").arg(tree.join(inside_tree(dir, file).map_err(io::Error::other)?));
    }
    command.args(["--project-name=devcontainer", "config", "--format=json"]);
    let output =
        command.current_dir(tree).env_clear().env("PWD", tree).env("HOME", "/home/of-the-host").output()?;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr).replace(&format!("{COMPOSE_TREE}/"), "");
        return Err(io::Error::other(format!(
            "Compose refuses the devcontainer's files: {:.500}",
            message.trim().lines().next_back().unwrap_or_default()
        )));
    }
    let model = serde_json::from_slice::<Value>(&output.stdout)?.to_string();
    let too_large =
        || io::Error::other(format!("the Compose files come to more than {} KiB", FILE_BYTES_MAX >> 10));
    (model.len() <= FILE_BYTES_MAX).then_some(model).ok_or_else(too_large)
}
