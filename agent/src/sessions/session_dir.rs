//! A session's directory on a host, and the plan that it holds for each run of the session. A run is one start of the session,
//! identified by its epoch. Its journal is an append-only log of the conversation and of the checkpoints (snapshots of the work
//! tree).
//!
//! ```text
//! sessions/ID/agent/             the program's own files     stays/EPOCH.json     the run's plan
//!             tree/              the session's work tree     stays/EPOCH.said     progress for the runner's terminal
//!             vault/             the objects of checkpoints  stays/EPOCH.journal  the journal, also of runs on other hosts
//! ```
//!
//! On disk a run is called a stay. The program is the coding agent, such as Claude Code; "the agent" alone is this host's daemon.
//!
//! A runner that is isolated under its own Unix account cannot enter the agent's data directory. The directories of the left column
//! are then among that account's files, and only an [`Owner`] accesses them. The `.said` file and a copy of the plan are put where
//! that account can read them.

use std::fs;
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use stratavore_adapter::{Kind, Mode, Start};
use stratavore_journal::Point;
use stratavore_proto::v1;

use super::{Error, Owner, blocking};
use crate::account::{self, Account};
use crate::data_dir::DataDir;
use crate::epoch::RunnerKey;

/// A session's paths, and their owner.
#[derive(Debug, Clone)]
pub(super) struct SessionDir {
    pub(super) session: String,
    pub(super) root: PathBuf,
    /// By default the agent itself. [`SessionDir::for_account`] changes it.
    pub(super) owner: Owner,
}

/// What a run of a session needs to start, and how far it has got. It contains no secret.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct RunPlan {
    /// The runner's id together with its epoch, as [`RunnerKey`] prints them.
    pub(super) runner: String,
    pub(super) epoch: u64,
    pub(super) project: String,
    /// The project's directory.
    pub(super) workdir: PathBuf,
    /// Where the work tree comes from, as the number of a `v1::Workspace`.
    pub(super) workspace: i32,
    /// The name under which the store on the nodes has the user's settings for the agent program. Empty if there are none.
    pub(super) home: String,
    /// The first of the network ports that are reserved for the session.
    pub(super) port: u16,
    /// How to start the program. It is complete once `ready` is set.
    pub(super) start: Start,
    /// Whose session it is. Empty until a node has said so during the preparation.
    pub(super) person: String,
    /// The account that its runner runs under. Each run of a session may have a different one.
    #[serde(default)]
    pub(super) account: Option<Account>,
    /// The journals of earlier runs, each with the offset up to which it belongs to the conversation (rule S2 in docs/protocol.md).
    pub(super) parts: Vec<Point>,
    /// A shell command to run before the program, set only if the work tree was just created.
    pub(super) setup: Option<String>,
    /// The files are in place, so the runner may start the program.
    pub(super) ready: bool,
    /// Why the preparation has failed.
    pub(super) failed: Option<String>,
    /// When the run ended, in milliseconds since 1970. It is 0 until the end is recorded in the journal.
    pub(super) ended_ms: u64,
    /// The store on the nodes has the complete journal and the last checkpoint.
    pub(super) stored: bool,
    #[serde(default)]
    pub(super) priority: i32,
    /// When the runner was launched.
    #[serde(default)]
    pub(super) created_ms: i64,
    /// The previous run was stopped because its host ran short of memory.
    #[serde(default)]
    pub(super) after_lack_of_memory: bool,
}

impl RunPlan {
    pub(super) fn new(
        key: &RunnerKey,
        epoch: u64,
        request: &v1::RunnerStart,
        spec: &v1::SessionSpec,
        port: u16,
    ) -> Self {
        let kind = Kind::parse(&spec.agent).unwrap_or(Kind::Command);
        let start = Start {
            kind,
            mode: if spec.chat { Mode::Chat } else { kind.mode(&request.command, spec.chat, request.tty) },
            command: request.command.clone(),
            session: spec.id.clone(),
            own_id: None,
            name: request.name.clone(),
            model: None,
            new_conversation: false,
            secrets: request.secrets.clone(),
            hook: None,
            dir: PathBuf::new(),
            tree: PathBuf::new(),
            message: Some(spec.message.clone()).filter(|message| !message.is_empty()),
        };
        Self {
            runner: key.to_string(),
            epoch,
            project: request.project.clone(),
            workdir: request.workdir.clone().into(),
            workspace: spec.workspace,
            home: spec.home.clone(),
            port,
            start,
            person: String::new(),
            account: None,
            parts: Vec::new(),
            setup: None,
            ready: false,
            failed: None,
            ended_ms: 0,
            stored: false,
            priority: request.priority,
            created_ms: request.created_at_unix_ms,
            after_lack_of_memory: request.after_lack_of_memory,
        }
    }

    pub(super) fn has_tree(&self) -> bool {
        self.ready && self.start.tree.is_dir()
    }
}

impl SessionDir {
    pub(super) fn of(dir: &DataDir, session: &str) -> Result<Self, Error> {
        let id: uuid::Uuid =
            session.parse().map_err(|_| Error::Failed(format!("{session:?} is not a session id")))?;
        Ok(Self {
            session: id.to_string(),
            root: dir.sessions().join(id.to_string()),
            owner: Owner::default(),
        })
    }

    /// The same session with the paths and the owner for a run under this Unix account.
    pub(super) fn for_account(&self, account: Option<&Account>) -> Self {
        if self.owner.account() == account {
            self.clone()
        } else {
            Self { owner: Owner::of(account), ..self.clone() }
        }
    }

    /// The directory with everything that the runner can change.
    pub(super) fn work(&self) -> PathBuf {
        self.owner.account().map_or_else(|| self.root.clone(), |account| account.session(&self.session))
    }

    /// The path at which the runner reads the plan.
    pub(super) fn published(&self, epoch: u64) -> PathBuf {
        match self.owner.account() {
            Some(account) => account.messages_dir(&self.session).join(format!("{epoch}.json")),
            None => self.plan(epoch),
        }
    }

    /// The Unix accounts that the runs of this session have used.
    fn accounts(&self) -> Vec<Account> {
        let mut accounts: Vec<_> = self.plans().into_iter().filter_map(|plan| plan.account).collect();
        accounts.dedup();
        accounts
    }

    /// Removes the files that the runs of this session keep under Unix accounts. Blocks.
    pub(super) fn remove_from_accounts(&self) -> Result<(), Error> {
        self.accounts()
            .iter()
            .try_for_each(|account| Owner::of(Some(account)).remove(account.session(&self.session)))
    }

    /// Removes the copies of the plans that were made for isolated runners.
    pub(super) fn unpublish(&self) -> std::io::Result<()> {
        self.accounts().iter().try_for_each(|account| remove(&account.messages_dir(&self.session)))
    }

    pub(super) fn all(dir: &DataDir) -> Vec<Self> {
        let entries = fs::read_dir(dir.sessions()).into_iter().flatten().flatten();
        entries.filter_map(|entry| Self::of(dir, entry.file_name().to_str()?).ok()).collect()
    }

    /// The agent program's home directory.
    pub(super) fn agent(&self) -> PathBuf {
        self.work().join("agent")
    }

    pub(super) fn tree(&self) -> PathBuf {
        self.work().join("tree")
    }

    pub(super) fn vault(&self) -> PathBuf {
        self.work().join("vault")
    }

    /// The path of a run's plan.
    pub(super) fn plan(&self, epoch: u64) -> PathBuf {
        self.root.join(format!("stays/{epoch}.json"))
    }

    pub(super) fn journal(&self, epoch: u64) -> PathBuf {
        self.plan(epoch).with_extension("journal")
    }

    /// Whether a tree was created for the session, rather than being a user's directory.
    pub(super) fn owns(&self, tree: &Path) -> bool {
        tree.starts_with(self.work())
    }

    /// The plans of all runs on this host, the oldest first.
    pub(super) fn plans(&self) -> Vec<RunPlan> {
        let paths =
            fs::read_dir(self.root.join("stays")).into_iter().flatten().flatten().map(|entry| entry.path());
        let mut plans: Vec<_> = paths
            .filter(|path| path.extension().is_some_and(|extension| extension == "json"))
            .filter_map(|path| read(&path))
            .collect();
        // The agent's data directory may have been moved since a plan was written, so the path of the work tree is corrected.
        for RunPlan { start, .. } in plans.iter_mut().filter(|plan: &&mut RunPlan| plan.account.is_none()) {
            if let Some(name) = start.tree.file_name().filter(|_| {
                start.tree.with_file_name("").ends_with(Path::new("sessions").join(&self.session))
            }) {
                start.tree = self.root.join(name);
            }
        }
        plans.sort_by_key(|plan| plan.epoch);
        plans
    }

    /// Writes the plan and, for an isolated runner, the copy that its account can read.
    pub(super) async fn save(&self, plan: &RunPlan) -> Result<(), Error> {
        let (path, content) = (self.plan(plan.epoch), serde_json::to_vec(plan)?);
        let copy = plan
            .account
            .as_ref()
            .map(|account| (self.for_account(Some(account)).published(plan.epoch), account.uid));
        blocking(move || {
            stratavore_settings::write::replace_private(&path, &content)?;
            Ok(copy.map_or(Ok(()), |(path, uid)| publish(&path, &content, uid))?)
        })
        .await
    }
}

/// Writes the copy of a plan for an isolated runner, and creates its progress file. The account owns both files, because a process
/// under that account writes progress too. The account cannot write to the directory, so it cannot replace them with symlinks.
fn publish(path: &Path, plan: &[u8], uid: u32) -> std::io::Result<()> {
    let (root_user, account_group) = (0, uid);
    account::create_owned_dir(&path.with_file_name(""), (root_user, account_group), 0o750)?;
    let open = |path: &Path| {
        let file = fs::File::options().create(true).append(true).mode(0o600).open(path)?;
        fchown(&file, Some(uid), Some(uid)).map(|()| file)
    };
    open(&path.with_extension("said"))?;
    let new = path.with_extension("new");
    fs::remove_file(&new).ok();
    open(&new)?.write_all(plan)?;
    fs::rename(new, path)
}

pub(super) fn read(path: &Path) -> Option<RunPlan> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

/// Joins `relative` to `dir`, or returns `None` if the result would lie outside `dir`. Such names come from other machines.
pub(super) fn join_inside(dir: &Path, relative: &str) -> Option<PathBuf> {
    let is_plain =
        Path::new(relative).components().all(|part| matches!(part, std::path::Component::Normal(_)));
    (is_plain && !relative.is_empty()).then(|| dir.join(relative))
}

/// Removes a directory, even if it has write-protected folders, as Go's module cache does.
pub(super) fn remove(dir: &Path) -> std::io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
            std::process::Command::new("chmod").args(["-R", "u+rwX"]).arg(dir).output()?;
            fs::remove_dir_all(dir)
        }
        other => other,
    }
}
