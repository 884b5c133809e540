//! A session's directory on a host. For each run of the session, the directory holds a *plan*: what the run needs to start.
//!
//! A *run* is one start of the session, and is identified by its epoch. The host agent uploads journals and checkpoints to the
//! session store.
//!
//! The directory `sessions/ID/` has this layout. The files of the runs are in `stays/` (a run is one stay on a host).
//!
//! ```text
//! agent/               the coding agent's home directory
//! tree/                the session's work tree
//! vault/               the data of the checkpoints
//! history/             links to the packs of the project's history
//! stays/EPOCH.json     a run's plan
//! stays/EPOCH.said     progress messages, which the runner prints while it waits for the run to be prepared
//! stays/EPOCH.journal  a run's journal; journals of earlier runs on other hosts are copied here too
//! ```
//!
//! An *isolated* runner has its own Unix account, which cannot enter the host agent's data directory. For such a runner,
//! `agent/`, `tree/` and `vault/` are kept among that account's files, and the host agent accesses them only through an
//! [`Owner`], which acts as that account. The `.said` file and a copy of the plan are *published*: put in a directory that the
//! account can read.
//!
//! A sandbox has those three in a directory of their own, which [`crate::isolation::sandbox`] describes.

use std::fs;
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use stratavore_adapter::{Kind, Mode, Start};
use stratavore_checkpoint::{PackDir, SharedHistory, SpareDir};
use stratavore_journal::{Point, names};
use stratavore_proto::v1;
use stratavore_settings::remove::force_remove_dir;

use super::repository::Repository;
use super::repository::launch_settings::LaunchSettings;
use super::start_log::StartLog;
use super::work::Work;
use super::{Error, Owner, run_blocking};
use crate::data_dir::DataDir;
use crate::epoch::RunnerKey;
use crate::isolation::account::{self, Account};
use crate::isolation::sandbox::{HISTORY, RunDir, Sandbox, history_dir};
use crate::isolation::setup::{Recipe, Steps};

/// A session's paths, and the Unix user who owns its working files.
#[derive(Debug, Clone)]
pub(super) struct SessionDir {
    pub(super) session: String,
    pub(super) root: PathBuf,
    /// By default, the host agent's own user. [`SessionDir::for_account`] changes the owner.
    pub(super) owner: Owner,
}

/// What a run of a session needs to start, and how far it has got. It contains no secret.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct RunPlan {
    /// The runner's id and this run's epoch, as [`RunnerKey`] prints them: `ID-INCARNATION.INDEX`.
    pub(super) runner: String,
    /// This run's epoch, packed into one number. The high bits are the cluster's incarnation. The low bits are the index of the
    /// Raft log entry that placed the runner.
    pub(super) epoch: u64,
    pub(super) project: String,
    /// The project's directory.
    pub(super) workdir: PathBuf,
    /// Where the work tree comes from, as the number of a `v1::Workspace`.
    pub(super) workspace: i32,
    /// The name of an archive in the session store. The archive holds the user's settings files, which are unpacked into the
    /// coding agent's home directory. The name is empty if there is no such archive.
    pub(super) home: String,
    /// The first of the network ports that are reserved for the session.
    pub(super) port: u16,
    /// How to start the coding agent. Some of its fields are empty until `ready` is set.
    pub(super) start: Start,
    /// The user whose session this is. Empty until a node reports the name while the run is being prepared.
    pub(super) person: String,
    /// The Unix account of the runner, if it is isolated. Different runs of a session can have different accounts.
    #[serde(default)]
    pub(super) account: Option<Account>,
    /// Set if the runner is in a sandbox or container. `start` has the paths outside.
    #[serde(default)]
    pub(super) sandbox: Option<Sandbox>,
    /// Where the first tree comes from, if not from `workdir`.
    #[serde(default)]
    pub(super) repository: Option<Repository>,
    /// Set if the session begins with that repository.
    #[serde(default)]
    pub(super) launch_settings: Option<Box<LaunchSettings>>,
    #[serde(default)]
    pub(super) recipe: Recipe,
    #[serde(default)]
    pub(super) work: Work,
    /// Set if the session is a preview.
    #[serde(default)]
    pub(super) preview: Option<Box<super::preview::Plan>>,
    /// Only in the plan inside a sandbox, where they take the place of `setup`.
    #[serde(default)]
    pub(super) steps: Steps,
    #[serde(default)]
    pub(super) start_log: StartLog,
    /// The values of secrets that are not hidden, because the repository has them already.
    #[serde(default)]
    pub(super) public_values: Vec<String>,
    /// When the checkpoint was taken from which this run has made a new tree. What that one withholds is not in this tree.
    #[serde(default)]
    pub(super) restored_checkpoint_ms: Option<u64>,
    /// The earlier parts of the conversation. Each names an earlier run, and the offset up to which that run's journal belongs to
    /// the conversation (rule S2 in docs/internals/protocol.md).
    pub(super) parts: Vec<Point>,
    /// A shell command to run before the coding agent starts. It is set if the work tree was just created, or its last
    /// setup was interrupted.
    pub(super) setup: Option<String>,
    /// Whether the run is prepared: its files are in place, so the runner is allowed to start the coding agent.
    pub(super) ready: bool,
    /// The error message, if preparing the run has failed.
    pub(super) failed: Option<String>,
    /// Why the cluster has no credentials for the run. The preparation then fails.
    #[serde(default)]
    pub(super) refusal: Option<String>,
    /// When the run ended, in milliseconds since 1970. It is 0 until the end is recorded in the journal.
    pub(super) ended_ms: u64,
    /// Whether the session store has the complete journal and the last checkpoint.
    pub(super) stored: bool,
    /// The runner's priority. When the host runs short of memory, the runner with the lowest priority is stopped first.
    #[serde(default)]
    pub(super) priority: i32,
    /// When the runner was launched, in milliseconds since 1970.
    #[serde(default)]
    pub(super) created_ms: i64,
    /// Whether the previous run was stopped because its host ran short of memory.
    #[serde(default)]
    pub(super) after_lack_of_memory: bool,
    /// See [`super::core::opening::Circumstances::known_exits`].
    #[serde(default)]
    pub(super) known_exits: Option<Vec<u64>>,
    /// The runner only exits with this code, since its program has done its work in an earlier run.
    #[serde(default)]
    pub(super) finished_with: Option<i32>,
    /// The activity and the detail with which the run was closed.
    #[serde(default)]
    pub(super) last_state: (String, String),
}

impl RunPlan {
    pub(super) fn new(
        runner_key: &RunnerKey,
        epoch: u64,
        request: &v1::RunnerStart,
        spec: &v1::SessionSpec,
        port: u16,
    ) -> Self {
        // `spec.agent` names the coding agent.
        let kind = Kind::parse(&spec.agent).unwrap_or(Kind::Command);
        // A stored spec can lack the mode.
        let launched_as = Mode::parse(&spec.mode).filter(|_| kind != Kind::Command);
        let launched_as = launched_as.unwrap_or_else(|| kind.mode(&request.command, spec.chat, request.tty));
        let mut start = Start {
            kind,
            mode: if spec.chat { Mode::Chat } else { launched_as },
            prompt: Some(spec.prompt.clone()).filter(|prompt| !prompt.is_empty()),
            program_mark: None,
            command: request.command.clone(),
            session: spec.id.clone(),
            own_id: None,
            name: request.name.clone(),
            model: None,
            mail: stratavore_adapter::mail::MailStart::default(),
            new_conversation: false,
            secrets: request.secrets.clone(),
            hook: None,
            unattended: false,
            lacks_web_tools: false,
            has_egress_list: false,
            is_woken: false,
            is_guarded: spec.guarded,
            instructions: spec.instructions.clone(),
            briefing: String::new(),
            retry: Default::default(),
            dir: PathBuf::new(),
            tree: PathBuf::new(),
            subdirectory: String::new(),
            person: String::new(),
            message: Some(spec.message.clone()).filter(|message| !message.is_empty()),
        };
        let is_woken = spec.publishing.as_ref().is_some_and(|publishing| publishing.woken);
        if is_woken || (spec.action.is_some() && spec.message.is_empty()) || request.check_run.is_some() {
            start.wake();
        }
        let names = request.env.iter().map(|var| var.name.clone());
        Self {
            runner: runner_key.to_string(),
            epoch,
            project: request.project.clone(),
            workdir: request.workdir.clone().into(),
            workspace: spec.workspace,
            home: spec.home.clone(),
            port,
            work: if spec.preview.is_some() { Work::default() } else { Work::new(request, spec, &start) },
            preview: spec.preview.clone().map(|spec| Box::new(spec.into())),
            start,
            person: String::new(),
            account: None,
            sandbox: None,
            repository: spec.repository.clone().map(Into::into),
            launch_settings: request.project_file.clone().map(|file| Box::new(file.into())),
            recipe: Recipe {
                variables: names.filter(|name| !request.secrets.contains(name)).collect(),
                ..Recipe::default()
            },
            steps: Steps::default(),
            start_log: StartLog::new(epoch),
            public_values: Vec::new(),
            restored_checkpoint_ms: None,
            parts: Vec::new(),
            setup: None,
            ready: false,
            failed: None,
            refusal: request.refusal.clone(),
            ended_ms: 0,
            stored: false,
            priority: request.priority,
            created_ms: request.created_at_unix_ms,
            after_lack_of_memory: request.after_lack_of_memory,
            known_exits: request
                .known_exits
                .as_ref()
                .map(|exits| exits.epochs.iter().copied().map(names::pack_epoch).collect()),
            finished_with: None,
            last_state: Default::default(),
        }
    }

    /// The session whose files a preview or a check run has.
    pub(super) fn helped_session(&self) -> Option<&String> {
        let of_preview = self.preview.as_ref().map(|preview| &preview.source);
        of_preview.or_else(|| Some(&self.work.check_run.as_ref()?.task))
    }

    /// Whether both runs keep the session's files in the same place, for the same user.
    pub(super) fn shares_files_with(&self, other: &Self) -> bool {
        let place =
            |plan: &Self| plan.sandbox.as_ref().map(|sandbox| (sandbox.dir_name(), sandbox.bubblewrap.uid));
        self.account == other.account && place(self) == place(other)
    }

    /// Whether the run was prepared and its work tree still exists.
    pub(super) fn has_tree(&self) -> bool {
        // A sandbox can have put a link of its own where ours leads.
        let target = self.start.tree.read_link().ok().filter(|_| self.sandbox.is_some());
        self.ready
            && self.start.tree.is_dir()
            && !target.is_some_and(|target| self.start.tree.with_file_name(target).is_symlink())
    }
}

impl SessionDir {
    pub(super) fn new(dir: &DataDir, session: &str) -> Result<Self, Error> {
        let id: uuid::Uuid =
            session.parse().map_err(|_| Error::Failed(format!("{session:?} is not a session id")))?;
        Ok(Self {
            session: id.to_string(),
            root: dir.sessions().join(id.to_string()),
            owner: Owner::default(),
        })
    }

    /// Returns a copy with the paths and the owner for a run under the Unix account `account`. `None` means a runner that is
    /// not isolated.
    pub(super) fn for_account(&self, account: Option<&Account>) -> Self {
        if self.owner.account() == account && self.owner.sandbox_dir().is_none() {
            self.clone()
        } else {
            Self { owner: Owner::for_account(account), ..self.clone() }
        }
    }

    /// Returns a copy with the paths and the owner for this run.
    pub(super) fn for_plan(&self, plan: &RunPlan) -> Self {
        let Some(sandbox) = &plan.sandbox else { return self.for_account(plan.account.as_ref()) };
        self.for_sandbox(sandbox, &plan.project)
    }

    pub(super) fn for_sandbox(&self, sandbox: &Sandbox, project: &str) -> Self {
        let files = self.root.join(sandbox.dir_name());
        if self.owner.sandbox_dir() == Some(&files) {
            return self.clone();
        }
        Self { owner: Owner::for_sandbox(sandbox.bubblewrap.clone(), files, project.into()), ..self.clone() }
    }

    /// Creates what a sandbox and its worker mount. This blocks.
    pub(super) fn create_sandbox_dirs(&self, sandbox: &Sandbox) -> Result<(), Error> {
        sandbox.create_files_dir(&self.writable_dir())?;
        Ok(self.shared_history().packs.create()?)
    }

    /// The session's links to its project's history. A confined session can read them, and not change them.
    pub(super) fn shared_history(&self) -> SharedHistory {
        let (dir, seen_at) = match (self.owner.account(), self.owner.sandbox_dir()) {
            (Some(account), _) => {
                let dir = account.published_files_dir(&self.session).join("history");
                (dir.clone(), Some(dir))
            }
            (None, Some(files)) => (history_dir(files), Some(HISTORY.into())),
            (None, None) => (history_dir(&self.tree_dir()), None),
        };
        SharedHistory { packs: PackDir(dir), seen_at }
    }

    pub(super) fn run_dir(&self, plan: &RunPlan) -> Option<RunDir> {
        plan.sandbox.as_ref().map(|_| RunDir::of_plan(&self.plan_path(plan.epoch)))
    }

    /// The directory that holds everything the runner can change: `agent/`, `tree/` and `vault/`.
    pub(super) fn writable_dir(&self) -> PathBuf {
        match self.owner.account() {
            Some(account) => account.session_dir(&self.session),
            None => self.owner.sandbox_dir().unwrap_or(&self.root).clone(),
        }
    }

    /// The path at which the runner reads the plan.
    pub(super) fn published_plan_path(&self, epoch: u64) -> PathBuf {
        match self.owner.account() {
            Some(account) => account.published_files_dir(&self.session).join(format!("{epoch}.json")),
            None => self.plan_path(epoch),
        }
    }

    /// The Unix accounts that the runs of this session have used.
    fn accounts(&self) -> Vec<Account> {
        let mut accounts: Vec<_> = self.read_plans().into_iter().filter_map(|plan| plan.account).collect();
        accounts.dedup();
        accounts
    }

    /// Removes the files that this session has under the Unix accounts of its isolated runners. This function blocks the thread.
    pub(super) fn remove_files_of_unix_accounts(&self) -> Result<(), Error> {
        self.accounts().iter().try_for_each(|account| {
            Owner::for_account(Some(account)).remove(account.session_dir(&self.session))
        })
    }

    /// Removes the files that were published for isolated runners.
    pub(super) fn remove_plan_copies(&self) -> std::io::Result<()> {
        self.accounts()
            .iter()
            .try_for_each(|account| force_remove_dir(&account.published_files_dir(&self.session)))
    }

    /// Lists the directories of all sessions on this host.
    pub(super) fn list_all(dir: &DataDir) -> Vec<Self> {
        let entries = fs::read_dir(dir.sessions()).into_iter().flatten().flatten();
        entries.filter_map(|entry| Self::new(dir, entry.file_name().to_str()?).ok()).collect()
    }

    /// The coding agent's home directory.
    pub(super) fn coding_agent_home(&self) -> PathBuf {
        self.writable_dir().join("agent")
    }

    pub(super) fn tree_dir(&self) -> PathBuf {
        self.writable_dir().join("tree")
    }

    /// Where the owner finds a spare tree. The session cannot change the directories above it.
    pub(super) fn spare_dir(&self) -> SpareDir {
        let published = self.owner.account().map(|account| account.published_files_dir(&self.session));
        SpareDir(published.unwrap_or_else(|| self.writable_dir()).join("spare"))
    }

    /// The directory with the data of the checkpoints.
    pub(super) fn vault_dir(&self) -> PathBuf {
        self.writable_dir().join("vault")
    }

    /// A file that exists from the creation of a tree until its setup command has ended.
    pub(super) fn setup_marker(coding_agent_home: &Path) -> PathBuf {
        coding_agent_home.join(crate::isolation::setup::delivery::SETUP_MARKER)
    }

    pub(super) fn plan_path(&self, epoch: u64) -> PathBuf {
        self.root.join(format!("stays/{epoch}.json"))
    }

    pub(super) fn journal_path(&self, epoch: u64) -> PathBuf {
        self.plan_path(epoch).with_extension("journal")
    }

    /// Whether the work tree `tree` was created for the session, rather than being an existing directory of the user.
    pub(super) fn owns_tree(&self, tree: &Path) -> bool {
        tree.starts_with(self.writable_dir())
    }

    /// Reads the plans of the session's runs on this host, the oldest first.
    pub(super) fn read_plans(&self) -> Vec<RunPlan> {
        let paths =
            fs::read_dir(self.root.join("stays")).into_iter().flatten().flatten().map(|entry| entry.path());
        let mut plans: Vec<_> = paths
            .filter(|path| path.extension().is_some_and(|extension| extension == "json"))
            .filter_map(|path| read_plan(&path))
            .collect();
        // The host agent's data directory might have been moved since a plan was written. If the plan's work tree is directly
        // inside some `sessions/ID/`, point it to the current location of that directory.
        for RunPlan { start, sandbox, .. } in
            plans.iter_mut().filter(|plan: &&mut RunPlan| plan.account.is_none())
        {
            let below = sandbox.as_ref().map_or("", Sandbox::dir_name);
            if let Some(tree_name) = start.tree.file_name().filter(|_| {
                start.tree.with_file_name("").ends_with(Path::new("sessions").join(&self.session).join(below))
            }) {
                start.tree = self.root.join(below).join(tree_name);
            }
        }
        plans.sort_by_key(|plan| plan.epoch);
        plans
    }

    /// Writes the plan and, for an isolated runner, the copy that its account can read.
    pub(super) async fn save(&self, plan: &RunPlan) -> Result<(), Error> {
        let (path, content) = (self.plan_path(plan.epoch), serde_json::to_vec(plan)?);
        let published_copy = plan
            .account
            .as_ref()
            .map(|account| (self.for_account(Some(account)).published_plan_path(plan.epoch), account.uid));
        run_blocking(move || {
            stratavore_settings::write::replace_private(&path, &content)?;
            Ok(published_copy.map_or(Ok(()), |(path, uid)| publish(&path, &content, uid))?)
        })
        .await
    }
}

/// Writes the copy of a plan for an isolated runner, and creates the `.said` file. The runner's account `uid` owns both files.
/// The account needs write access to the `.said` file, because operations on the session's files run as that account and write
/// their progress messages there. The account cannot write to the directory that holds the two files, so it cannot replace them
/// with symlinks.
fn publish(path: &Path, plan: &[u8], uid: u32) -> std::io::Result<()> {
    let (root_user, account_group) = (0, uid);
    account::create_owned_dir(&path.with_file_name(""), (root_user, account_group), 0o750)?;
    let open_for_account = |path: &Path| {
        let file = fs::File::options().create(true).append(true).mode(0o600).open(path)?;
        fchown(&file, Some(uid), Some(uid)).map(|()| file)
    };
    open_for_account(&path.with_extension("said"))?;
    let temp_path = path.with_extension("new");
    fs::remove_file(&temp_path).ok();
    open_for_account(&temp_path)?.write_all(plan)?;
    fs::rename(temp_path, path)
}

pub(super) fn read_plan(path: &Path) -> Option<RunPlan> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

/// Joins `relative` to `dir`, or returns `None` if the result would lie outside `dir`. Use this for paths that come from other
/// machines and so cannot be trusted.
pub(super) fn join_inside(dir: &Path, relative: &str) -> Option<PathBuf> {
    let stays_inside =
        Path::new(relative).components().all(|part| matches!(part, std::path::Component::Normal(_)));
    (stays_inside && !relative.is_empty()).then(|| dir.join(relative))
}
