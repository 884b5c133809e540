//! What a container has beyond a sandbox: an image with its user, home and login environment, and changes that are kept.

pub(super) mod build_store;
pub(super) mod features;
pub(super) mod fetcher;
mod image;
pub(crate) mod kept;
mod login;
pub(crate) mod registries;
pub(super) mod root;

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Where the specification puts a tree by default.
pub(super) const WORKSPACES: &str = "/workspaces";

/// A user and a group, as a container numbers them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ids {
    pub(super) uid: u32,
    pub(super) gid: u32,
}

/// A symbolic link that takes the place of a directory of the image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Link {
    pub(super) path: PathBuf,
    pub(super) target: PathBuf,
}

/// What a container's first process does before any program runs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Layout {
    /// The name or number of the image's user whose home and shell the session gets. `None` for root.
    pub(super) user: Option<String>,
    /// Of all programs. On the host they are the host agent's, so it can read the session's files.
    pub(super) ids: Ids,
    /// The image's own `HOME`.
    pub(super) home: Option<PathBuf>,
    pub(super) tree_link: Option<Link>,
    /// Where the file mounts the tree again, or a part of it.
    pub(super) mount_links: Vec<Link>,
    /// Where `devcontainer.json` wants volumes. Ordinary directories are kept just as well.
    pub(super) volumes: Vec<PathBuf>,
    /// An environment is about to bring the home.
    pub(super) awaits_home: bool,
}

impl Layout {
    pub(super) fn links(&self) -> impl Iterator<Item = Link> {
        // So that `cd ../side` finds what `git worktree add ../side` has made.
        let parent = self.tree_link.as_ref().filter(|link| link.path.parent() == Some(WORKSPACES.as_ref()));
        let parent =
            parent.map(|_| Link { path: WORKSPACES.into(), target: super::sandbox::WORKSPACE.into() });
        parent.into_iter().chain(self.tree_link.iter().chain(&self.mount_links).cloned())
    }
}
