//! Reads the submodules of a commit. Anybody who can push a branch chooses what `.gitmodules` says.

use std::path::Path;

use crate::config::{self, Config};
use crate::error::{Error, Result};
use crate::git::{bytes_to_path, printable_tail};
use crate::manifest::{LINK, SUBMODULE_MODE};
use crate::store::{Entry, Store};
use crate::tree_writer::is_path_allowed;

#[derive(Clone, PartialEq)]
pub(super) struct Submodule {
    pub(super) path: Vec<u8>,
    pub(super) commit: String,
    /// `None` if `.gitmodules` cannot be read.
    pub(super) declaration: Option<Declaration>,
}

/// What `.gitmodules` says about a submodule.
#[derive(Clone, PartialEq)]
pub(super) struct Declaration {
    pub(super) name: String,
    /// It can be relative to the URL of the outer repository.
    pub(super) url: String,
}

/// A path or URL from a repository, for a message.
pub(super) fn printable(text: impl AsRef<[u8]>) -> String {
    printable_tail(&config::strip_url_credentials(text.as_ref()), 120)
}

/// Reads a file at the top of a commit that has git's syntax for settings. Returns `None` if it is invalid.
pub(super) fn read_settings(store: &Store, files: &[Entry], name: &str) -> Result<Option<Config>> {
    let is_it = |file: &&Entry| file.path == name.as_bytes() && ![LINK, SUBMODULE_MODE].contains(&file.mode);
    let Some(file) = files.iter().find(is_it) else { return Ok(Some(Config::new())) };
    match config::read(store.git("config --no-includes --blob").args([&file.id])) {
        Ok(settings) => Ok(Some(settings)),
        Err(Error::Git { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The submodules among `files` that `git clone --recurse-submodules` would check out.
pub(super) fn list(store: &Store, files: &[Entry]) -> Result<Vec<Submodule>> {
    let links = Vec::from_iter(
        files.iter().filter(|file| file.mode == SUBMODULE_MODE && is_path_allowed(&file.path)),
    );
    if links.is_empty() {
        return Ok(Vec::new());
    }
    let settings = read_settings(store, files, ".gitmodules")?;
    let mut submodules = Vec::new();
    for link in links {
        let declaration = match &settings {
            None => None,
            Some(settings) => match find_declaration(settings, &link.path) {
                None => continue,
                found => found,
            },
        };
        submodules.push(Submodule { path: link.path.clone(), commit: link.id.clone(), declaration });
    }
    Ok(submodules)
}

fn find_declaration(settings: &Config, path: &[u8]) -> Option<Declaration> {
    let (key, _) = settings.iter().rfind(|(key, value)| {
        key.starts_with("submodule.") && key.ends_with(".path") && bytes_to_path(path) == Path::new(value)
    })?;
    let name = key.strip_prefix("submodule.")?.strip_suffix(".path")?;
    let setting = |key: &str| config::get(settings, &format!("submodule.{name}.{key}"));
    // Git makes a directory of the name, and ignores one that leads elsewhere.
    if setting("update") == Some("none") || name.split(['/', '\\']).any(|part| part == "..") {
        return None;
    }
    Some(Declaration { name: name.into(), url: setting("url")?.into() })
}

/// Resolves `url` as git does if it is relative. Returns `None` if it leads above the server of `outer`.
pub(super) fn resolve_url(outer: &str, url: &str) -> Option<String> {
    if !url.starts_with("./") && !url.starts_with("../") {
        return Some(url.into());
    }
    let path_start = match outer.find("://") {
        Some(at) => at + 3 + outer[at + 3..].find('/')? + 1,
        None if outer.starts_with('/') => 1,
        None => outer.find(':')? + 1,
    };
    let (server, path) = outer.split_at(path_start);
    let mut parts = Vec::from_iter(path.trim_end_matches('/').split('/'));
    for part in url.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop()?;
            }
            name => parts.push(name),
        }
    }
    Some(format!("{server}{}", parts.join("/")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_relative_url_stays_on_the_server_of_the_outer_repository() {
        for (outer, url, expected) in [
            ("https://hub.test/team/web.git", "../lib.git", Some("https://hub.test/team/lib.git")),
            ("https://hub.test/team/web/", "../../other/lib", Some("https://hub.test/other/lib")),
            ("https://hub.test/team/web", "./lib/", Some("https://hub.test/team/web/lib")),
            ("git@hub.test:team/web.git", "../../other/lib", Some("git@hub.test:other/lib")),
            ("git@hub.test:/srv/web.git", "../lib", Some("git@hub.test:/srv/lib")),
            ("ssh://git@hub.test:22/web", "../lib", Some("ssh://git@hub.test:22/lib")),
            ("/srv/web", "../lib", Some("/srv/lib")),
            ("https://hub.test/team/web", "git@other.test:lib", Some("git@other.test:lib")),
            ("https://hub.test/team/web", "../../../other.test/lib", None),
        ] {
            assert_eq!(resolve_url(outer, url).as_deref(), expected, "{url} in {outer}");
        }
    }
}
