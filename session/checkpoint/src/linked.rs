//! Linked worktrees (`git worktree add`) inside a session's tree, as Claude Code makes them for `-w` and `EnterWorktree`.
//!
//! A checkpoint has the whole state of each, so a release that does not know the link restores it as a repository of its own.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::error::{Result, WithPath};
use crate::git::{bytes_to_path, is_object_id, join_terminated, lossy_string, path_to_bytes};
use crate::manifest::{ByteString, FILE};
use crate::repository::{Repository, read_regular_file};
use crate::state::{PER_WORKTREE_PATHS, RepositoryState};
use crate::store::Store;
use crate::tree_writer::TreeWriter;

/// Says that a work tree shares the objects and refs of another one in the same checkpoint.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Link {
    /// The prefix of that repository.
    pub(crate) main: ByteString,
    /// Git's name for the worktree: its folder in `.git/worktrees`.
    pub(crate) name: ByteString,
}

/// The top directories of the repository's linked worktrees that still exist.
pub(crate) fn worktrees_of(repository: &Repository) -> Vec<PathBuf> {
    let entries = fs::read_dir(repository.common_dir.join("worktrees")).into_iter().flatten().flatten();
    let top_of = |entry: fs::DirEntry| {
        let dot_git = read_regular_file(&entry.path().join("gitdir"))?;
        Some(
            entry
                .path()
                .join(bytes_to_path(dot_git.trim_ascii_end()))
                .canonicalize()
                .ok()?
                .parent()?
                .to_owned(),
        )
    };
    entries.filter_map(top_of).filter(|top| *top != repository.top).collect()
}

/// Links the work trees that share a repository. If the main one is outside the tree, the first takes its place.
pub(crate) fn find_links(repositories: &mut [(Repository, RepositoryState)]) {
    for at in 0..repositories.len() {
        let repository = &repositories[at].0;
        let sharing = repositories.iter().filter(|(other, _)| other.common_dir == repository.common_dir);
        let main = sharing.min_by_key(|(other, _)| other.git_dir != other.common_dir);
        let main = main.filter(|(main, _)| main.git_dir != repository.git_dir);
        let link = main.zip(repository.git_dir.file_name()).map(|((_, main), name)| Link {
            main: main.prefix.clone(),
            name: ByteString(path_to_bytes(Path::new(name)).into()),
        });
        repositories[at].1.link = link;
    }
}

impl Link {
    /// Makes `root` a worktree of `main`, without an index. `finally` gives the path that a directory has once the restore is complete.
    pub(crate) fn create(
        &self,
        state: &RepositoryState,
        main: &Repository,
        root: &Path,
        finally: impl Fn(&Path) -> PathBuf,
    ) -> Result<Repository> {
        let folder = [b"worktrees/", &self.name.0[..], b"/"].concat();
        let git_dir = main.git_dir.join("worktrees").join(bytes_to_path(&self.name.0));
        let mut writer = TreeWriter::for_directory_in_use(&main.git_dir)?;
        let mut write = |prefix: &[u8], name: &[u8], mut content: &[u8]| {
            writer.write_file(&[prefix, name].concat(), FILE, 0o644, &mut content)
        };

        write(&folder, b"commondir", b"../..\n")?;
        write(&folder, b"gitdir", &[path_to_bytes(&finally(&root.join(".git"))), b"\n"].concat())?;
        let branch = state.symbolic.get(&b"HEAD"[..]).map(|branch| &branch.0[..]);
        let head = branch
            .map_or_else(|| join_terminated(&state.head, b'\n'), |branch| [b"ref: ", branch, b"\n"].concat());
        write(&folder, b"HEAD", &head)?;
        for (name, id) in
            state.refs.iter().filter(|(name, id)| name.0.starts_with(b"refs/") && is_object_id(id))
        {
            if name.0.starts_with(b"refs/bisect/") || name.0.starts_with(b"refs/worktree/") {
                write(&folder, &name.0, &join_terminated([id], b'\n'))?;
            } else if branch == Some(&name.0) {
                // The main repository was read a moment earlier, and the index belongs to this commit.
                write(b"", &name.0, &join_terminated([id], b'\n'))?;
            }
        }
        for (name, content) in &state.files {
            if PER_WORKTREE_PATHS.split(' ').any(|own| bytes_to_path(&name.0).starts_with(own)) {
                write(&folder, &name.0, &content.0)?;
            }
        }

        let pointer = [b"gitdir: ", path_to_bytes(&finally(&git_dir)), b"\n"].concat();
        File::create_new(root.join(".git")).and_then(|mut file| file.write_all(&pointer)).with_path(root)?;
        Ok(Repository { top: root.into(), git_dir, ..main.clone() })
    }
}

/// See [`crate::manifest::Manifest::worktree_of`].
pub(crate) fn worktree_of<'a>(states: &'a [RepositoryState], path: &[u8]) -> &'a [u8] {
    let worktrees =
        states.iter().filter(|state| state.link.as_ref().is_some_and(|link| link.main.0.is_empty()));
    worktrees.map(|state| &state.prefix.0[..]).rfind(|prefix| path.starts_with(prefix)).unwrap_or_default()
}

/// The commit at which a worktree was made, from the reflog of its HEAD.
pub(crate) fn first_commit(log: &[u8]) -> Option<String> {
    lossy_string(log).split(' ').nth(1).filter(|id| is_object_id(id)).map(str::to_owned)
}

/// `tree` with the files that each of the worktrees had when it was made, where it lacks that worktree. Compared with this, a new
/// worktree shows its changes instead of a second copy of the repository.
pub(crate) fn with_fresh_worktrees(store: &Store, tree: &str, states: &[RepositoryState]) -> String {
    let first_commit = |state: &RepositoryState| {
        state.files.get(&b"logs/HEAD"[..]).and_then(|log| first_commit(&log.0)).or_else(|| state.head.clone())
    };
    let worktrees: Vec<_> = states
        .iter()
        .filter(|state| state.link.is_some())
        .filter_map(|state| Some((&state.prefix.0, first_commit(state)?)))
        .collect();
    if worktrees.is_empty() || !is_object_id(tree) {
        return tree.into();
    }

    let graft = || {
        let index = store.create_temporary_file(b"")?;
        fs::remove_file(&index).with_path(&index)?;
        let git =
            |arguments| store.git(arguments).env("GIT_INDEX_FILE", &index).env("GIT_WORK_TREE", &store.dir);
        git("read-tree").args([tree]).run()?;
        for (prefix, commit) in &worktrees {
            let prefix = bytes_to_path(prefix).as_os_str();
            if git("--literal-pathspecs ls-files --").args([prefix]).run()?.is_empty() {
                git("read-tree -i --prefix").args([prefix, commit.as_ref()]).run()?;
            }
        }
        git("write-tree --missing-ok").run_to_string()
    };
    graft().unwrap_or_else(|_| tree.into())
}
