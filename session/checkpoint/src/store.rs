//! The *store*: a private git directory that holds the git objects of checkpoints on this machine. A checkpoint is saved as a
//! git commit. Objects are read and walked only through the store, so that the configuration of the user's repository never
//! applies.
//!
//! A session's *vault* is its directory for checkpoints. It contains one store for each object format (SHA-1 or SHA-256).

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::Digest;
use tempfile::{NamedTempFile, TempPath};

use crate::ReachableObjects;
use crate::error::{Result, WithPath, damaged_error};
use crate::git::{
    Git, bytes_to_path, is_object_id, join_terminated, lossy_string, path_to_bytes, quote_for_git,
    split_at_nul, split_once,
};
use crate::history::{usable_tips, without_tips};
use crate::manifest::Manifest;
use crate::shared::PackDir;

/// A link to the session's [`PackDir`], if it has one.
const SHARED_LINK: &str = "shared";

/// The hash function that a git repository uses for object ids.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Format {
    Sha1,
    Sha256,
}

impl Format {
    pub(crate) fn of_object_id(id: &str) -> Self {
        if id.len() == 64 { Self::Sha256 } else { Self::Sha1 }
    }

    pub(crate) fn name(self) -> &'static str {
        if self == Self::Sha1 { "sha1" } else { "sha256" }
    }

    pub(crate) fn id_hex_digits(self) -> usize {
        if self == Self::Sha1 { 40 } else { 64 }
    }

    pub(crate) fn hash(self, parts: &[&[u8]]) -> Vec<u8> {
        match self {
            Self::Sha1 => parts.iter().fold(sha1::Sha1::new(), Digest::chain_update).finalize().to_vec(),
            Self::Sha256 => parts.iter().fold(sha2::Sha256::new(), Digest::chain_update).finalize().to_vec(),
        }
    }

    /// The first lines of the configuration of a repository in this format.
    pub(crate) fn config_header(self) -> &'static str {
        match self {
            Self::Sha1 => "[core]\n\trepositoryformatversion = 0\n",
            Self::Sha256 => "[extensions]\n\tobjectformat = sha256\n[core]\n\trepositoryformatversion = 1\n",
        }
    }

    /// A record for `update-index --index-info` that removes `path`.
    pub(crate) fn removal_record(self, path: &[u8]) -> Vec<u8> {
        [format!("0 {}\t", "0".repeat(self.id_hex_digits())).as_bytes(), path].concat()
    }
}

/// A file in a tree.
#[derive(Clone, PartialEq)]
pub(crate) struct Entry {
    pub(crate) path: Vec<u8>,
    /// The git file mode.
    pub(crate) mode: u32,
    pub(crate) id: String,
}

/// Entries by their paths.
pub(crate) type Files = BTreeMap<Vec<u8>, Entry>;

impl Entry {
    /// The same file at another path, as an item of [`Files`].
    pub(crate) fn moved_to(&self, path: Vec<u8>) -> (Vec<u8>, Self) {
        (path.clone(), Self { path, mode: self.mode, id: self.id.clone() })
    }
}

/// Lists the files of `tree` recursively. `git` must be a prepared `git ls-tree` command.
pub(crate) fn list_tree_files(git: Git, tree: &str) -> Result<Vec<Entry>> {
    let parse_entry = |record| {
        let (head, path) = split_once(record, b'\t')?;
        let mut words = str::from_utf8(head).ok()?.split(' ');
        let file_mode = u32::from_str_radix(words.next()?, 8).ok()?;
        Some(Entry { path: path.to_vec(), mode: file_mode, id: words.nth(1)?.to_owned() })
    };
    let output = git.args(["-r", "-z", tree]).run()?;
    Ok(split_at_nul(&output).filter_map(parse_entry).collect())
}

pub(crate) struct Store {
    pub(crate) dir: PathBuf,
    /// The directory for temporary files.
    pub(crate) scratch: PathBuf,
    pub(crate) format: Format,
    /// On a node, git gets one core and less memory and time.
    pub(crate) is_on_node: bool,
    pub(crate) on_pack: Option<crate::OnPack>,
    /// By commit. A store lasts for one operation, which asks for the same few many times.
    pub(crate) manifests: Mutex<BTreeMap<String, Vec<u8>>>,
}

impl Store {
    pub(crate) fn open(vault: &Path, format: Format) -> Result<Self> {
        let store = Self {
            dir: vault.join(format.name()),
            scratch: vault.join("scratch"),
            format,
            is_on_node: false,
            on_pack: None,
            manifests: Mutex::default(),
        };
        fs::create_dir_all(&store.scratch).with_path(vault)?;
        if !store.dir.join("HEAD").metadata().is_ok_and(|head| head.len() > 0) {
            // `fetched` gets an empty marker file for each pack that has been imported.
            for name in ["objects/pack", "objects/info", "refs", "fetched"] {
                fs::create_dir_all(store.dir.join(name)).with_path(vault)?;
            }
            let store_settings = "\tcompression = 1\n\tquotePath = false\n[pack]\n\twindowMemory = 256m\n";
            store.write("config", [format.config_header(), store_settings].concat().as_bytes())?;
            store.write("HEAD", b"ref: refs/heads/none\n")?;
        }
        Ok(store)
    }

    /// Opens the store for another object format in the same vault.
    pub(crate) fn for_object_format(&self, format: Format) -> Result<Self> {
        Self::open(self.dir.parent().unwrap_or(&self.dir), format)
    }

    pub(crate) fn git(&self, arguments: &str) -> Git {
        self.git_in(&self.dir, arguments)
    }

    pub(crate) fn git_in(&self, dir: &Path, arguments: &str) -> Git {
        let git = Git::new(dir, arguments).env("GIT_DIR", &self.dir);
        if !self.is_on_node {
            return git;
        }
        let git = git.with_config("pack.threads", "1").with_config("core.bigFileThreshold", "64m");
        git.in_own_process_group().with_timeout(std::time::Duration::from_mins(10))
    }

    pub(crate) fn create_temporary_file(&self, content: &[u8]) -> Result<TempPath> {
        let mut file = NamedTempFile::new_in(&self.scratch).with_path(&self.scratch)?;
        file.write_all(content).with_path(&self.scratch)?;
        Ok(file.into_temp_path())
    }

    pub(crate) fn write(&self, name: &str, content: &[u8]) -> Result<()> {
        self.create_temporary_file(content)?
            .persist(self.dir.join(name))
            .map_err(io::Error::from)
            .with_path(&self.dir)
    }

    /// Adds another repository's object directory to git's alternates, so that the store can read its objects. Also removes the
    /// alternates that no longer exist.
    pub(crate) fn add_alternate(&self, objects: &Path) -> Result<()> {
        // The file `lenders` lists the same directories as `alternates`, but unquoted and NUL-terminated.
        let before = fs::read(self.dir.join("lenders")).unwrap_or_default();
        let shared = self.shared().0.read_link().unwrap_or_default();
        let all: BTreeSet<_> = split_at_nul(&before)
            .chain([path_to_bytes(objects), path_to_bytes(&shared)])
            .filter(|dir| bytes_to_path(dir).is_dir())
            .collect();
        if join_terminated(&all, 0) != before {
            self.write(
                "objects/info/alternates",
                &join_terminated(all.iter().map(|dir| quote_for_git(dir)), b'\n'),
            )?;
            self.write("lenders", &join_terminated(&all, 0))?;
        }
        Ok(())
    }

    pub(crate) fn share_from(&self, packs: &PackDir) -> Result<()> {
        fs::remove_file(self.shared().0).ok();
        std::os::unix::fs::symlink(&packs.0, self.shared().0).with_path(&self.dir)?;
        self.add_alternate(&packs.0)
    }

    pub(crate) fn shared(&self) -> PackDir {
        PackDir(self.dir.join(SHARED_LINK))
    }

    /// The sorted commits whose history is in [`Self::shared`], as far as `wanted` needs it. A walk can stop at them.
    pub(crate) fn shared_tips(&self, wanted: &ReachableObjects) -> Vec<String> {
        usable_tips(self.shared().descriptions().iter().flat_map(|history| &history.holds), wanted)
    }

    /// The full ids of those objects in `names` that exist. Searches only the directory `objects` if it is given, and otherwise
    /// this store.
    pub(crate) fn existing_ids<'a>(
        &self,
        names: impl IntoIterator<Item = &'a String>,
        objects: Option<&Path>,
    ) -> Result<BTreeSet<String>> {
        let mut git = self.git("cat-file --buffer --batch-check=%(objectname)");
        if let Some(objects) = objects {
            git = git.env("GIT_OBJECT_DIRECTORY", objects);
        }
        Ok(lossy_string(&git.run_with_input(&join_terminated(names, b'\n'))?)
            .lines()
            .filter(|line| is_object_id(line))
            .map(str::to_owned)
            .collect())
    }

    /// The size of each object, or `None` where it is missing.
    pub(crate) fn sizes<'a>(&self, ids: impl IntoIterator<Item = &'a String>) -> Result<Vec<Option<u64>>> {
        let output = self
            .git("cat-file --buffer --batch-check=%(objectsize)")
            .run_with_input(&join_terminated(ids, b'\n'))?;
        Ok(lossy_string(&output).lines().map(|line| line.parse().ok()).collect())
    }

    /// Runs `git`, a `rev-list` command, over the objects that are reachable from `reach.tips` but not from `known`. The ids in
    /// `known` need not exist.
    pub(crate) fn walk(&self, git: Git, reach: &ReachableObjects, known: &[String]) -> Result<Vec<u8>> {
        // `reach.shallow` lists the commits at which a shallow clone is cut off.
        let shallow = self.create_temporary_file(&join_terminated(&reach.shallow, b'\n'))?;
        let known = if known.is_empty() { BTreeSet::new() } else { self.existing_ids(known, None)? };
        let input =
            join_terminated(reach.tips.iter().cloned().chain(known.iter().map(|id| format!("^{id}"))), b'\n');
        // `reach.partial` is true for a partial clone, in which any tree or blob might be absent.
        let git = git.args(reach.partial.then_some("--missing=allow-any"));
        git.args(["--stdin"]).env("GIT_SHALLOW_FILE", &shallow).run_with_input(&input)
    }

    /// Appends the ids of the objects that [`Self::walk`] selects to the file `listing`, as input for `pack-objects`.
    pub(crate) fn append_object_ids(
        &self,
        reach: &ReachableObjects,
        known: &[String],
        listing: &Path,
    ) -> Result<()> {
        self.walk(self.git("rev-list --objects").append_stdout_to(listing)?, reach, known).map(drop)
    }

    /// Writes the objects that [`Self::walk`] selects as one pack into `objects`, the object directory of another repository.
    pub(crate) fn export_pack(
        &self,
        reach: &ReachableObjects,
        known: &[String],
        objects: &Path,
    ) -> Result<()> {
        let listing = self.create_temporary_file(b"")?;
        self.append_object_ids(reach, known, &listing)?;
        // Git writes the pack in its object directory and then renames it, which fails across file systems. The target is
        // therefore made git's object directory, and the store's objects are read as an alternate.
        let pack_hash = Git::new(objects, "pack-objects -q --delta-base-offset --non-empty --window=0")
            .env("GIT_DIR", &self.dir)
            .env("GIT_OBJECT_DIRECTORY", objects)
            .env(
                "GIT_ALTERNATE_OBJECT_DIRECTORIES",
                bytes_to_path(&quote_for_git(path_to_bytes(&self.dir.join("objects")))),
            )
            .args([objects.join("pack/pack")])
            .stdin_from(&listing)?
            .run_to_string()?;
        // In a partial clone, a `.promisor` file tells git that the pack is allowed to refer to absent objects.
        if reach.partial && !pack_hash.is_empty() {
            fs::write(objects.join(format!("pack/pack-{pack_hash}.promisor")), "").with_path(objects)?;
        }
        Ok(())
    }

    /// Whether a commit or tree is in the store with all its files.
    pub(crate) fn has_with_all_files(&self, id: &str) -> bool {
        is_object_id(id) && self.git("rev-list --objects --quiet").args([id]).run().is_ok()
    }

    /// Whether all commits of `reach` are in the store. Trees and blobs are not checked, because a git repository that has a
    /// commit is expected to have that commit's files too.
    pub(crate) fn has_commits(&self, reach: &ReachableObjects) -> bool {
        let (known, reach) = (self.shared_tips(reach), ReachableObjects { partial: false, ..reach.clone() });
        without_tips(&reach, &known)
            .is_none_or(|rest| self.walk(self.git("rev-list --quiet"), &rest, &known).is_ok())
    }

    /// Reads the file `manifest` in a checkpoint's commit, which describes the checkpoint.
    pub(crate) fn read_manifest(&self, commit: &str) -> Result<Manifest> {
        if let Some(content) = self.manifests.lock().get(commit) {
            return Manifest::parse(content);
        }
        let content = self.git("cat-file blob").args([format!("{commit}:manifest")]).run()?;
        let manifest = Manifest::parse(&content)?;
        self.manifests.lock().insert(commit.into(), content);
        Ok(manifest)
    }

    /// The files of a tree or commit.
    pub(crate) fn files(&self, tree: &str) -> Result<Files> {
        Ok(list_tree_files(self.git("ls-tree"), tree)?
            .into_iter()
            .map(|file| (file.path.clone(), file))
            .collect())
    }

    /// The files in a folder of a checkpoint's commit.
    pub(crate) fn list_folder(&self, commit: &str, name: &str) -> Result<Vec<Entry>> {
        list_tree_files(self.git("ls-tree"), &format!("{commit}:{name}"))
    }

    /// Calls `read` with the content of each entry.
    pub(crate) fn read_contents(
        &self,
        entries: &[Entry],
        mut read: impl FnMut(&Entry, &mut dyn Read) -> Result<()>,
    ) -> Result<()> {
        if entries.is_empty() {
            return Ok(());
        }
        let input = join_terminated(entries.iter().map(|entry| &entry.id), b'\n');
        self.git("cat-file --buffer --batch=%(objectsize)").run_streaming(&input, |output| {
            for entry in entries {
                let mut line = String::new();
                output.read_line(&mut line).with_path(&self.dir)?;
                let size = line
                    .trim()
                    .parse()
                    .map_err(|_| damaged_error(format!("object {} is missing", entry.id)))?;
                let mut content = ExactLengthReader(output.take(size));
                read(entry, &mut content)?;
                io::copy(&mut content, &mut io::sink()).with_path(&self.dir)?;
                // Skip the newline that git prints after each object.
                output.read_exact(&mut [0]).with_path(&self.dir)?;
            }
            Ok(())
        })
    }
}

/// A reader that fails if its input ends early, so that half a file never replaces a whole one.
struct ExactLengthReader<R>(io::Take<R>);

impl<R: Read> Read for ExactLengthReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.0.read(buffer)? {
            0 if self.0.limit() > 0 && !buffer.is_empty() => Err(io::ErrorKind::UnexpectedEof.into()),
            count => Ok(count),
        }
    }
}
