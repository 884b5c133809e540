//! The private git directory that holds checkpoint objects on this machine. A session's vault (its directory for checkpoints) has
//! one for each object format. Objects are read and walked only through this directory, so that the configuration of the user's
//! repository never applies.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tempfile::{NamedTempFile, TempPath};

use crate::Reach;
use crate::error::{At, Result, damaged};
use crate::git::{Git, bytes, cut, is_id, list, path, quoted, records, text};
use crate::manifest::Manifest;

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Format {
    Sha1,
    Sha256,
}

impl Format {
    pub(crate) fn of(id: &str) -> Self {
        if id.len() == 64 { Self::Sha256 } else { Self::Sha1 }
    }

    pub(crate) fn name(self) -> &'static str {
        if self == Self::Sha1 { "sha1" } else { "sha256" }
    }

    pub(crate) fn digits(self) -> usize {
        if self == Self::Sha1 { 40 } else { 64 }
    }

    /// The first lines of the configuration of a repository in this format.
    pub(crate) fn config(self) -> &'static str {
        match self {
            Self::Sha1 => "[core]\n\trepositoryformatversion = 0\n",
            Self::Sha256 => "[extensions]\n\tobjectformat = sha256\n[core]\n\trepositoryformatversion = 1\n",
        }
    }

    /// A record for `update-index --index-info` that removes `path`.
    pub(crate) fn removal(self, path: &[u8]) -> Vec<u8> {
        [format!("0 {}\t", "0".repeat(self.digits())).as_bytes(), path].concat()
    }
}

/// A file in a tree.
#[derive(Clone, PartialEq)]
pub(crate) struct Entry {
    pub(crate) path: Vec<u8>,
    /// The git file mode.
    pub(crate) kind: u32,
    pub(crate) id: String,
}

/// Lists the files of `tree` recursively. `git` must be a prepared `git ls-tree` command.
pub(crate) fn entries(git: Git, tree: &str) -> Result<Vec<Entry>> {
    let entry = |record| {
        let (head, path) = cut(record, b'\t')?;
        let mut words = str::from_utf8(head).ok()?.split(' ');
        let kind = u32::from_str_radix(words.next()?, 8).ok()?;
        Some(Entry { path: path.to_vec(), kind, id: words.nth(1)?.to_owned() })
    };
    let output = git.args(["-r", "-z", tree]).run()?;
    Ok(records(&output).filter_map(entry).collect())
}

pub(crate) struct Store {
    pub(crate) dir: PathBuf,
    pub(crate) scratch: PathBuf,
    pub(crate) format: Format,
}

impl Store {
    pub(crate) fn open(vault: &Path, format: Format) -> Result<Self> {
        let store = Self { dir: vault.join(format.name()), scratch: vault.join("scratch"), format };
        fs::create_dir_all(&store.scratch).at(vault)?;
        if !store.dir.join("HEAD").metadata().is_ok_and(|head| head.len() > 0) {
            for name in ["objects/pack", "objects/info", "refs", "fetched"] {
                fs::create_dir_all(store.dir.join(name)).at(vault)?;
            }
            let ours = "\tcompression = 1\n\tquotePath = false\n[pack]\n\twindowMemory = 256m\n";
            store.write("config", [format.config(), ours].concat().as_bytes())?;
            store.write("HEAD", b"ref: refs/heads/none\n")?;
        }
        Ok(store)
    }

    /// Opens the store for another object format in the same vault.
    pub(crate) fn sibling(&self, format: Format) -> Result<Self> {
        Self::open(self.dir.parent().unwrap_or(&self.dir), format)
    }

    pub(crate) fn git(&self, words: &str) -> Git {
        Git::new(&self.dir, words).env("GIT_DIR", &self.dir)
    }

    pub(crate) fn temporary(&self, content: &[u8]) -> Result<TempPath> {
        let mut file = NamedTempFile::new_in(&self.scratch).at(&self.scratch)?;
        file.write_all(content).at(&self.scratch)?;
        Ok(file.into_temp_path())
    }

    pub(crate) fn write(&self, name: &str, content: &[u8]) -> Result<()> {
        self.temporary(content)?.persist(self.dir.join(name)).map_err(io::Error::from).at(&self.dir)
    }

    /// Adds a directory of objects to the alternates, and forgets those that are gone.
    pub(crate) fn borrow(&self, objects: &Path) -> Result<()> {
        let before = fs::read(self.dir.join("lenders")).unwrap_or_default();
        let all: BTreeSet<_> =
            records(&before).chain([bytes(objects)]).filter(|dir| path(dir).is_dir()).collect();
        if list(&all, 0) != before {
            self.write("objects/info/alternates", &list(all.iter().map(|dir| quoted(dir)), b'\n'))?;
            self.write("lenders", &list(&all, 0))?;
        }
        Ok(())
    }

    /// The full ids of those `names` that exist. Searches only the directory `objects` if it is given, and otherwise this store.
    pub(crate) fn existing<'a>(
        &self,
        names: impl IntoIterator<Item = &'a String>,
        objects: Option<&Path>,
    ) -> Result<BTreeSet<String>> {
        let mut git = self.git("cat-file --buffer --batch-check=%(objectname)");
        if let Some(objects) = objects {
            git = git.env("GIT_OBJECT_DIRECTORY", objects);
        }
        Ok(text(&git.feed(&list(names, b'\n'))?)
            .lines()
            .filter(|line| is_id(line))
            .map(str::to_owned)
            .collect())
    }

    /// Runs `git`, a `rev-list` command, over the objects in `reach` that are not reachable from `known`. The ids in `known` need
    /// not exist.
    pub(crate) fn walk(&self, git: Git, reach: &Reach, known: &[String]) -> Result<Vec<u8>> {
        let shallow = self.temporary(&list(&reach.shallow, b'\n'))?;
        let known = if known.is_empty() { BTreeSet::new() } else { self.existing(known, None)? };
        let input = list(reach.tips.iter().cloned().chain(known.iter().map(|id| format!("^{id}"))), b'\n');
        let git = git.args(reach.partial.then_some("--missing=allow-any"));
        git.args(["--stdin"]).env("GIT_SHALLOW_FILE", &shallow).feed(&input)
    }

    /// Appends the ids of the objects that [`Self::walk`] selects to the file `listing`, as input for `pack-objects`.
    pub(crate) fn enumerate(&self, reach: &Reach, known: &[String], listing: &Path) -> Result<()> {
        self.walk(self.git("rev-list --objects").appending(listing)?, reach, known).map(drop)
    }

    /// Writes the objects that [`Self::walk`] selects as one pack into `objects`, the object directory of another repository.
    pub(crate) fn export(&self, reach: &Reach, known: &[String], objects: &Path) -> Result<()> {
        let listing = self.temporary(b"")?;
        self.enumerate(reach, known, &listing)?;
        // Git writes the pack in its object directory and then renames it, which fails across file systems. So it runs on the
        // target directory.
        let name = Git::new(objects, "pack-objects -q --delta-base-offset --non-empty --window=0")
            .env("GIT_DIR", &self.dir)
            .env("GIT_OBJECT_DIRECTORY", objects)
            .env("GIT_ALTERNATE_OBJECT_DIRECTORIES", path(&quoted(bytes(&self.dir.join("objects")))))
            .args([objects.join("pack/pack")])
            .reading(&listing)?
            .line()?;
        if reach.partial && !name.is_empty() {
            fs::write(objects.join(format!("pack/pack-{name}.promisor")), "").at(objects)?;
        }
        Ok(())
    }

    /// Whether a commit or tree is here with all its files.
    pub(crate) fn has_whole(&self, id: &str) -> bool {
        is_id(id) && self.git("rev-list --objects --quiet").args([id]).run().is_ok()
    }

    /// Whether all commits of `reach` are here. Trees and blobs are not checked: a repository that has a commit has its files
    /// too.
    pub(crate) fn has_commits(&self, reach: &Reach) -> bool {
        let reach = Reach { partial: false, ..reach.clone() };
        reach.tips.is_empty() || self.walk(self.git("rev-list --quiet"), &reach, &[]).is_ok()
    }

    pub(crate) fn manifest(&self, commit: &str) -> Result<Manifest> {
        Manifest::parse(&self.git("cat-file blob").args([format!("{commit}:manifest")]).run()?)
    }

    /// The files in a folder of a checkpoint's commit.
    pub(crate) fn folder(&self, commit: &str, name: &str) -> Result<Vec<Entry>> {
        entries(self.git("ls-tree"), &format!("{commit}:{name}"))
    }

    /// Calls `read` with the content of each entry.
    pub(crate) fn contents(
        &self,
        entries: &[Entry],
        mut read: impl FnMut(&Entry, &mut dyn Read) -> Result<()>,
    ) -> Result<()> {
        if entries.is_empty() {
            return Ok(());
        }
        let input = list(entries.iter().map(|entry| &entry.id), b'\n');
        self.git("cat-file --buffer --batch=%(objectsize)").stream(&input, |output| {
            for entry in entries {
                let mut line = String::new();
                output.read_line(&mut line).at(&self.dir)?;
                let size =
                    line.trim().parse().map_err(|_| damaged(format!("it lacks object {}", entry.id)))?;
                let mut content = Exactly(output.take(size));
                read(entry, &mut content)?;
                io::copy(&mut content, &mut io::sink()).at(&self.dir)?;
                output.read_exact(&mut [0]).at(&self.dir)?;
            }
            Ok(())
        })
    }
}

/// A reader that fails if its input ends early, so that half a file never replaces a whole one.
struct Exactly<R>(io::Take<R>);

impl<R: Read> Read for Exactly<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.0.read(buffer)? {
            0 if self.0.limit() > 0 && !buffer.is_empty() => Err(io::ErrorKind::UnexpectedEof.into()),
            count => Ok(count),
        }
    }
}
