//! The fixture of the checkpoint tests: a temporary home directory. It holds a session's work tree in `a`, the session's vault
//! (its private git objects), and a directory `store` that stands in for the cluster's storage of packs.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::inotify;
use stratavore_checkpoint::{
    Baseline, BranchName, Checkpoint, CheckpointRequest, History, LargeFiles, NewCheckpoint, PackDir,
    PullOptions, PulledBranch, Result, SharedHistory, Vault, Workbench,
};

pub(crate) const SECRET: &str = "made-up-key-0123456789";
pub(crate) const SMALL: &str = "git init -q; mkdir d; echo 1 >f; echo 1 >d/g; save first";
/// Configures a filter that behaves like git-crypt's in an unlocked clone, and gives it to the files `*.key`.
pub(crate) const GIT_CRYPT: &str = r#"git config filter.git-crypt.clean 'c=$(cat); printf "\0GITCRYPT\0%.12s" "$(echo "$c" | md5sum)"; echo "$c" | tr a-z b-za'
    git config filter.git-crypt.smudge 'tail -c +23 | tr b-za a-z'; echo '*.key filter=git-crypt' >>.gitattributes"#;

pub(crate) struct World {
    dir: tempfile::TempDir,
    pub(crate) vault: Vault,
    pub(crate) histories: Vec<History>,
    pub(crate) base: Option<Checkpoint>,
    pub(crate) baseline: Option<Baseline>,
    pub(crate) root: Option<Checkpoint>,
    /// The session works in the person's own directory.
    pub(crate) is_in_place: bool,
    pub(crate) large_files: LargeFiles,
}

impl World {
    /// Creates the fixture and runs `script` in `a`.
    pub(crate) fn new(script: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let vault = Vault::open(&dir.path().join("vault")).unwrap();
        let world = Self {
            dir,
            vault,
            histories: Vec::new(),
            base: None,
            baseline: None,
            root: None,
            is_in_place: false,
            large_files: LargeFiles::Store,
        };
        let config = "[user]\nname=P\nemail=p@example.org\n[init]\ndefaultBranch=main\ntemplateDir=\n\
            [protocol]\nallow=always\n[gc]\nauto=0\n[maintenance]\nauto=false\n[uploadpack]\nallowFilter=true\n";
        fs::write(world.at(".gitconfig"), config).unwrap();
        world.sh("", &format!("mkdir a store; cd a; {script}"));
        world
    }

    pub(crate) fn at(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).env("HOME", self.dir.path());
        command.envs([("GIT_CONFIG_NOSYSTEM", "1"), ("GIT_EDITOR", "true"), ("SECRET", SECRET)]);
        command
    }

    #[track_caller]
    pub(crate) fn sh(&self, dir: &str, script: &str) -> String {
        let script = format!("save() {{ git add -A; git commit -qm \"$1\"; }}; {script}");
        output(self.command(Path::new("bash")).args(["-ec", &script]).current_dir(self.at(dir)))
    }

    /// Runs the calling test again in a child process with this directory as its home. There [`inner_home`] returns the
    /// directory.
    pub(crate) fn rerun_in_child(&self, variables: &[(&str, &str)]) {
        let mut command = self.command(&std::env::current_exe().unwrap());
        command.args(["--exact", std::thread::current().name().unwrap()]).env("INNER_HOME", self.dir.path());
        assert!(output(command.envs(variables.iter().copied())).contains("1 passed"));
    }

    pub(crate) fn try_take(&self, tree: &str, last: Option<&Checkpoint>) -> Result<Option<NewCheckpoint>> {
        let request = CheckpointRequest {
            tree: &self.at(tree),
            agent_dir: Some(&self.at("agent")),
            agent_files: &["plans".into(), "todo/s.json".into(), "absent".into()],
            base: self.base.as_ref(),
            last,
            baseline: self.baseline.as_ref(),
            base_rule: None,
            large_files: self.large_files,
            histories: &self.histories,
            secrets: &[SECRET.into(), "1".into()],
        };
        let take = if self.is_in_place { Vault::take_in_place } else { Vault::take };
        take(&self.vault, &request, &|_| ())
    }

    /// Takes a checkpoint and moves its new packs to `store`, as the agent does at the end of a turn.
    #[track_caller]
    pub(crate) fn take(&mut self, tree: &str) -> NewCheckpoint {
        let taken = self
            .try_take(tree, self.base.as_ref())
            .unwrap()
            .expect("the tree has changed since the last checkpoint");
        self.store(taken)
    }

    /// Takes the first checkpoint of a session from a person's directory, as the command line does.
    #[track_caller]
    pub(crate) fn upload(&mut self, tree: &str) -> NewCheckpoint {
        let request = CheckpointRequest {
            tree: &self.at(tree),
            agent_dir: None,
            agent_files: &[],
            base: None,
            last: None,
            baseline: None,
            base_rule: None,
            large_files: LargeFiles::Store,
            histories: &self.histories,
            secrets: &[],
        };
        let taken = self.vault.take_upload(&request, &|_| (), None).unwrap().unwrap();
        self.root = Some(taken.checkpoint.clone());
        self.store(taken)
    }

    fn store(&mut self, taken: NewCheckpoint) -> NewCheckpoint {
        for pack in &taken.new_packs {
            let (from, to) = (self.vault.pack_path(pack), self.at("store").join(&pack.name));
            fs::rename(&from, &to).or_else(|_| fs::copy(&from, &to).map(drop)).unwrap();
        }
        self.histories.extend(taken.descriptions());
        self.base = serde_json::from_str(&serde_json::to_string(&taken.checkpoint).unwrap()).unwrap();
        taken
    }

    /// Takes a checkpoint, and gives it to a node.
    #[track_caller]
    pub(crate) fn take_into(&mut self, tree: &str, bench: &Workbench) -> Checkpoint {
        let checkpoint = self.take(tree).checkpoint;
        for pack in bench.missing_packs(&checkpoint).unwrap() {
            fs::copy(self.at("store").join(&pack.name), bench.vault().pack_path(&pack)).unwrap();
        }
        bench.take_in(&checkpoint).unwrap();
        checkpoint
    }

    /// Takes a checkpoint without a base, as a host does when the store has lost packs.
    #[track_caller]
    pub(crate) fn take_anew(&mut self, tree: &str) {
        let last = self.base.take();
        self.histories.clear();
        self.sh("", "rm store/*");
        let taken = self.try_take(tree, last.as_ref()).unwrap().unwrap();
        self.store(taken);
    }

    pub(crate) fn last(&self) -> &Checkpoint {
        self.base.as_ref().unwrap()
    }

    pub(crate) fn new_vault(&self) -> Vault {
        Vault::open(&tempfile::tempdir_in(&self.dir).unwrap().keep()).unwrap()
    }

    pub(crate) fn new_session(&mut self) {
        (self.vault, self.base) = (self.new_vault(), None);
    }

    /// Copies the packs of the last checkpoint that `vault` lacks from `store` into it.
    pub(crate) fn fetch(&self, vault: Vault) -> Vault {
        for pack in vault.missing_packs(self.last()) {
            fs::copy(self.at("store").join(&pack.name), vault.pack_path(&pack)).unwrap();
        }
        if vault.confirm_borrowed(self.last()).unwrap() { vault } else { self.fetch(vault) }
    }

    /// Resumes the session in `tree`, using only the store.
    #[track_caller]
    pub(crate) fn restore(&mut self, tree: &str) {
        self.vault = self.fetch(self.new_vault());
        self.vault.restore(self.last(), &self.at(tree), &|_| ()).unwrap();
    }

    /// A vault with the last checkpoint, and with links to the shared packs.
    #[track_caller]
    pub(crate) fn as_host(&self, tree: &str) -> (Vault, SharedHistory) {
        let (vault, packs) = (self.new_vault(), PackDir(self.at(&format!("{tree}-packs"))));
        packs.create().unwrap();
        for history in self.histories.iter().filter(|history| self.last().packs.contains(&history.pack)) {
            packs
                .receive(&history.pack, fs::read(self.at("store").join(&history.pack.name)).into_iter())
                .unwrap();
            packs.describe(history).unwrap();
        }
        vault.share_from(&packs, self.last()).unwrap();
        assert!(vault.missing_packs(self.last()).iter().all(|pack| !pack.shared));
        (self.fetch(vault), SharedHistory { packs, seen_at: None })
    }

    /// Takes a checkpoint of `from`, restores it in `to`, and asserts that files and git state are equal.
    #[track_caller]
    pub(crate) fn round_trip(&mut self, from: &str, to: &str) -> NewCheckpoint {
        let taken = self.take(from);
        self.restore(to);
        let on_host = format!("{to}-on-host");
        let (vault, shared) = self.as_host(&on_host);
        vault.restore_sharing(self.last(), &self.at(&on_host), Some(&shared), &|_| ()).unwrap();
        for to in [to, &on_host] {
            assert_eq!(self.files(from), self.files(to));
            if self.at(from).join(".git").exists() {
                assert_eq!(self.git_state(from), self.git_state(to));
            }
        }
        taken
    }

    /// Pulls the last checkpoint into `repository` as the branch `s`.
    pub(crate) fn pull(&self, repository: &str) -> Result<PulledBranch> {
        self.pull_with(repository, pull_to("s"))
    }

    pub(crate) fn pull_with(&self, repository: &str, options: PullOptions) -> Result<PulledBranch> {
        let vault = self.new_vault();
        vault.borrow_from(&self.at(repository))?;
        for pack in self.root.iter().flat_map(|root| vault.missing_packs(root)) {
            fs::copy(self.at("store").join(&pack.name), vault.pack_path(&pack)).unwrap();
        }
        let options = PullOptions { root: self.root.clone(), ..options };
        self.fetch(vault).pull(self.last(), &self.at(repository), &options, &|_| ())
    }

    /// The files in the directories `d*` of `tree` that `work` opens.
    pub(crate) fn opened_by(&mut self, tree: &str, work: impl FnOnce(&mut Self)) -> Vec<String> {
        let events = inotify::init(inotify::CreateFlags::NONBLOCK).unwrap();
        for dir in self.sh(tree, "ls -d d*/").lines() {
            inotify::add_watch(&events, self.at(tree).join(dir), inotify::WatchFlags::OPEN).unwrap();
        }
        work(self);
        let mut buffer = [std::mem::MaybeUninit::uninit(); 4096];
        let mut reader = inotify::Reader::new(events, &mut buffer);
        let mut names = std::collections::BTreeSet::new();
        while let Ok(event) = reader.next() {
            names.extend(
                event
                    .file_name()
                    .filter(|_| !event.events().contains(inotify::ReadFlags::ISDIR))
                    .map(|name| name.to_string_lossy().into_owned()),
            );
        }
        Vec::from_iter(names)
    }

    pub(crate) fn files(&self, tree: &str) -> String {
        self.sh(
            tree,
            "find . -mindepth 1 -name .git -prune -o -printf '%p %y %m %l\\n' | sort
            find . -name .git -prune -o -type f -exec cksum {} + | sort",
        )
    }

    #[track_caller]
    pub(crate) fn git_state(&self, tree: &str) -> String {
        self.sh(
            tree,
            "git status --porcelain=v2 -b; git ls-files -sv --resolve-undo; git for-each-ref; git stash list
            git fsck --connectivity-only --no-dangling",
        )
    }

    /// Whether any object that the session's vault has fetched contains `text`.
    pub(crate) fn has_stored(&self, text: &str) -> bool {
        let dir = self.vault.pack_path(&self.last().packs[0]).with_file_name("../sha1");
        self.sh(dir.to_str().unwrap(), "git --git-dir=. cat-file --batch-all-objects --batch").contains(text)
    }
}

#[track_caller]
fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).trim_end().to_owned();
    assert!(output.status.success(), "{command:?}\n{text}\n{}", String::from_utf8_lossy(&output.stderr));
    text
}

pub(crate) fn pull_to(branch: &str) -> PullOptions {
    PullOptions {
        session: "1".into(),
        branch: BranchName::Exact(branch.into()),
        message: "Work".into(),
        root: None,
    }
}

pub(crate) fn inner_home() -> Option<PathBuf> {
    std::env::var_os("INNER_HOME").map(PathBuf::from)
}

/// The number of bytes that this checkpoint uploads.
pub(crate) fn sent(taken: &NewCheckpoint) -> u64 {
    taken.new_packs.iter().map(|pack| pack.bytes).sum()
}
