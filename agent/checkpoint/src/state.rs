//! The state of one git repository without its objects: HEAD, refs, index, configuration, and the files of an unfinished merge or
//! rebase. Taking a checkpoint reads this state, and restoring one creates a new repository from it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::Reach;
use crate::config::{self, Config};
use crate::error::{At, Result, damaged};
use crate::git::{Git, cut, is_id, list, text};
use crate::index::{Index, Tracked};
use crate::manifest::{FILE, Raw};
use crate::place::TreeWriter;
use crate::repository::{Repository, read_regular_file};
use crate::store::{Format, Store};
use crate::survey::Listing;

/// The files and folders in `.git` that are copied and that each worktree has for itself.
const OWN: &str = "ORIG_HEAD MERGE_HEAD MERGE_MSG MERGE_MODE MERGE_AUTOSTASH AUTO_MERGE SQUASH_MSG CHERRY_PICK_HEAD \
    REVERT_HEAD REBASE_HEAD BISECT_LOG BISECT_START BISECT_TERMS BISECT_NAMES BISECT_EXPECTED_REV BISECT_ANCESTORS_OK \
    BISECT_HEAD BISECT_FIRST_PARENT rebase-merge rebase-apply sequencer logs/HEAD info/sparse-checkout";
/// The files and folders in `.git` that are copied and that all worktrees share.
const SHARED: &str = "logs/refs/heads logs/refs/stash info/exclude info/attributes";
pub(crate) const STASH: &[u8] = b"refs/stash";
const STASH_LOG: &[u8] = b"logs/refs/stash";

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct State {
    /// The repository's path in the work tree: empty, or ending with a slash.
    pub(crate) prefix: Raw,
    pub(crate) format: Format,
    /// None before the first commit.
    pub(crate) head: Option<String>,
    pub(crate) refs: BTreeMap<Raw, String>,
    /// Refs that name refs; HEAD is one unless it is detached.
    pub(crate) symbolic: BTreeMap<Raw, Raw>,
    /// The contents of the copied files, by their path in `.git`.
    pub(crate) files: BTreeMap<Raw, Raw>,
    pub(crate) config: Config,
    pub(crate) index: Index,
    pub(crate) lfs: bool,
    /// The objects that the other fields refer to.
    pub(crate) reach: Reach,
}

impl State {
    /// Reads everything but `reach.tips`, which [`Self::find_tips`] fills in.
    pub(crate) fn read(repository: &Repository, prefix: &[u8], store: &Store) -> Result<(Self, Tracked)> {
        let head = repository.resolve("HEAD")?;
        let (index, tracked) = Index::read(repository, head.as_deref(), store)?;
        let mut state = Self {
            prefix: Raw(prefix.into()),
            format: repository.format,
            head,
            refs: BTreeMap::new(),
            symbolic: BTreeMap::new(),
            files: BTreeMap::new(),
            config: config::for_other_machine(&repository.config),
            index,
            lfs: repository.lfs_objects().is_dir()
                || config::get(&repository.config, "filter.lfs.clean").is_some(),
            reach: Reach {
                tips: Vec::new(),
                shallow: repository.shallow(),
                partial: repository.is_partial(),
            },
        };
        let refs = repository.query("for-each-ref --format=%(objectname):%(refname):%(symref)").run()?;
        for (id, rest) in refs.split(|byte| *byte == b'\n').filter_map(|line| cut(line, b':')) {
            match cut(rest, b':').filter(|_| !rest.starts_with(crate::pull::PULLED.as_bytes())) {
                Some((name, b"")) => drop(state.refs.insert(Raw(name.into()), text(id))),
                Some((name, target)) => drop(state.symbolic.insert(Raw(name.into()), Raw(target.into()))),
                None => {}
            }
        }
        if let Some(branch) = repository.query("symbolic-ref -q HEAD").accept(1).run()?.strip_suffix(b"\n") {
            state.set_branch(branch);
        }
        for (dir, names) in [(&repository.git_dir, OWN), (&repository.common_dir, SHARED)] {
            for file in Listing::of(dir, names.split(' ').map(Path::new)).files {
                let Some(mut content) = read_regular_file(&dir.join(crate::git::path(&file.path))) else {
                    continue;
                };
                if file.path.starts_with(b"logs/") {
                    // Reflogs quote command lines such as `git pull URL`, which may contain a login.
                    content = config::without_logins(&content);
                }
                state.files.insert(Raw(file.path), Raw(content));
            }
        }
        if config::get(&repository.config, "extensions.refstorage") == Some("reftable") {
            state.read_reftable(repository)?;
        }
        Ok((state, tracked))
    }

    /// Points HEAD at `branch`, and the branch at the commit against which the index was read, even if the branch has moved
    /// since.
    pub(crate) fn set_branch(&mut self, branch: &[u8]) {
        self.symbolic.insert(Raw(b"HEAD".into()), Raw(branch.into()));
        self.refs.remove(branch);
        self.refs.extend(self.head.clone().map(|head| (Raw(branch.into()), head)));
    }

    /// With the reftable backend, special refs and the stash's log are not files, so git is asked for them.
    fn read_reftable(&mut self, repository: &Repository) -> Result<()> {
        for name in ["ORIG_HEAD", "CHERRY_PICK_HEAD", "REVERT_HEAD", "REBASE_HEAD", "MERGE_AUTOSTASH"] {
            self.files.extend(repository.resolve(name)?.map(|id| (Raw(name.into()), Raw(list([id], b'\n')))));
        }
        if self.refs.contains_key(STASH) {
            let format = "--format=%H %H %gn <%ge> %ct +0000%x09%gs";
            let log =
                repository.query("log -g --no-show-signature").args([format, "refs/stash", "--"]).line()?;
            self.files.insert(Raw(STASH_LOG.into()), Raw(list(log.lines().rev(), b'\n')));
        }
        Ok(())
    }

    /// Fills in the tips, and returns those that are history rather than uncommitted work.
    pub(crate) fn find_tips(&mut self, repository: &Repository, store: &Store) -> Result<Reach> {
        let mut history: BTreeSet<String> = self.head.iter().cloned().collect();
        let mut work: BTreeSet<String> = self.index.blobs().map(|blob| blob.id).collect();
        for (name, id) in &self.refs {
            if name.0 == STASH { &mut work } else { &mut history }.insert(id.clone());
        }
        for (name, content) in &self.files {
            let is_log = name.0.starts_with(b"logs/");
            let content = text(&content.0);
            // The steps of a rebase or cherry-pick may name commits by abbreviated ids.
            let words = content.lines().flat_map(|line| line.split(' ').take(if is_log { 2 } else { 3 }));
            let ids =
                words.filter(|word| word.len() >= 7 && word.bytes().all(|byte| byte.is_ascii_hexdigit()));
            if is_log && name.0 != STASH_LOG { &mut history } else { &mut work }
                .extend(ids.map(str::to_owned));
        }
        let tips =
            store.sibling(self.format)?.existing(history.iter().chain(&work), Some(&repository.objects()))?;
        self.refs.retain(|_, id| tips.contains(id));
        let history = Reach { tips: history.intersection(&tips).cloned().collect(), ..self.reach.clone() };
        self.reach.tips = tips.into_iter().collect();
        Ok(history)
    }

    /// Creates `top/.git`, without objects and index. `self` may come from another machine and is not trusted; `settings` is
    /// trusted.
    pub(crate) fn create(&self, top: &Path, settings: &Config) -> Result<Repository> {
        let dir = top.join(".git");
        fs::create_dir(&dir).at(&dir)?;
        let mut place = TreeWriter::fresh(&dir);
        for name in ["objects/pack", "objects/info", "refs/heads", "refs/tags", "hooks", "info"] {
            place.directory(name.as_bytes())?;
        }
        if self.lfs {
            place.directory(b"lfs/objects")?;
        }
        let mut write = |name: &[u8], mut content: &[u8]| place.file(name, FILE, 0o644, &mut content);
        let filters = self.lfs && Git::new(Path::new("/"), "lfs version").run().is_ok();
        let entries = settings.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        let rendered = config::render(entries.chain(config::LFS.into_iter().filter(|_| filters)));
        write(b"config", [self.format.config(), "\tbare = false\n", &rendered].concat().as_bytes())?;
        let refs = self
            .refs
            .iter()
            .filter(|(_, id)| is_id(id))
            .map(|(name, id)| [id.as_bytes(), b" ", &name.0].concat());
        write(b"packed-refs", &list(refs, b'\n'))?;
        if !self.reach.shallow.is_empty() {
            write(b"shallow", &list(&self.reach.shallow, b'\n'))?;
        }
        if !self.symbolic.contains_key(&b"HEAD"[..]) {
            write(b"HEAD", &list(&self.head, b'\n'))?;
        }
        let refused = || damaged("it has a file under .git that checkpoints never include");
        for (name, target) in &self.symbolic {
            if name.0 != b"HEAD" && !name.0.starts_with(b"refs/") {
                return Err(refused());
            }
            write(&name.0, &[b"ref: ", &target.0[..], b"\n"].concat())?;
        }
        for (name, content) in &self.files {
            if !OWN
                .split(' ')
                .chain(SHARED.split(' '))
                .any(|known| crate::git::path(&name.0).starts_with(known))
            {
                return Err(refused());
            }
            write(&name.0, &content.0)?;
        }
        Ok(Repository {
            top: top.into(),
            git_dir: dir.clone(),
            common_dir: dir,
            config: Config::new(),
            format: self.format,
        })
    }
}
