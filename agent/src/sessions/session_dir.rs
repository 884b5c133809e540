//! A session's directory on a host, and its record of each session run.
//!
//! ```text
//! sessions/ID/agent/             the program's own home      stays/EPOCH.json     the plan
//!             tree/              its work tree, if its own   stays/EPOCH.said     lines for the runner's terminal
//!             vault/             the objects of checkpoints  stays/EPOCH.journal  also those of earlier hosts
//! ```
//!
//! An isolated runner cannot enter the data directory. The left column is then stored with its user's account, and only the [`Owner`]
//! touches it; `.said` and a copy of the plan are stored where that account can read them.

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
    /// The agent, until [`SessionDir::under`] says otherwise.
    pub(super) owner: Owner,
}

/// The plan of one session run. It contains no secret.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Plan {
    /// With its epoch.
    pub(super) runner: String,
    pub(super) epoch: u64,
    pub(super) project: String,
    pub(super) workdir: PathBuf,
    /// A `v1::Workspace`.
    pub(super) workspace: i32,
    pub(super) home: String,
    pub(super) port: u16,
    /// Complete when it is `ready`.
    pub(super) start: Start,
    pub(super) person: String,
    /// The account that its runner runs under. Each run of a session may have a different one.
    #[serde(default)]
    pub(super) account: Option<Account>,
    /// The journals before its own (S2).
    pub(super) parts: Vec<Point>,
    /// Runs in a tree that was just made.
    pub(super) setup: Option<String>,
    pub(super) ready: bool,
    /// Why it never will be.
    pub(super) failed: Option<String>,
    /// 0 until its journal has its end.
    pub(super) ended_ms: u64,
    /// The store has that end, and the last tree.
    pub(super) stored: bool,
    #[serde(default)]
    pub(super) priority: i32,
    /// Of its runner's launch.
    #[serde(default)]
    pub(super) created_ms: i64,
    #[serde(default)]
    pub(super) after_lack_of_memory: bool,
}

impl Plan {
    pub(super) fn new(
        key: &RunnerKey,
        epoch: u64,
        order: &v1::RunnerStart,
        spec: &v1::SessionSpec,
        port: u16,
    ) -> Self {
        let kind = Kind::parse(&spec.agent).unwrap_or(Kind::Command);
        let start = Start {
            kind,
            mode: if spec.chat { Mode::Chat } else { kind.mode(&order.command, false, order.tty) },
            command: order.command.clone(),
            session: spec.id.clone(),
            own_id: None,
            name: order.name.clone(),
            model: None,
            anew: false,
            secrets: order.secrets.clone(),
            hook: None,
            dir: PathBuf::new(),
            tree: PathBuf::new(),
            message: Some(spec.message.clone()).filter(|message| !message.is_empty()),
        };
        Self {
            runner: key.to_string(),
            epoch,
            project: order.project.clone(),
            workdir: order.workdir.clone().into(),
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
            priority: order.priority,
            created_ms: order.created_at_unix_ms,
            after_lack_of_memory: order.after_lack_of_memory,
        }
    }

    pub(super) fn has_tree(&self) -> bool {
        self.ready && self.start.tree.is_dir()
    }
}

impl SessionDir {
    pub(super) fn of(dir: &DataDir, session: &str) -> Result<Self, Error> {
        let id: uuid::Uuid =
            session.parse().map_err(|_| Error::Failed(format!("{session:?} is no session id")))?;
        Ok(Self {
            session: id.to_string(),
            root: dir.sessions().join(id.to_string()),
            owner: Owner::default(),
        })
    }

    /// The directory as a session run under this account sees it.
    pub(super) fn under(&self, account: Option<&Account>) -> Self {
        if self.owner.account() == account {
            self.clone()
        } else {
            Self { owner: Owner::of(account), ..self.clone() }
        }
    }

    /// Holds what a runner can change.
    pub(super) fn work(&self) -> PathBuf {
        self.owner.account().map_or_else(|| self.root.clone(), |account| account.session(&self.session))
    }

    /// The plan where its runner reads it.
    pub(super) fn published(&self, epoch: u64) -> PathBuf {
        match self.owner.account() {
            Some(account) => account.stays(&self.session).join(format!("{epoch}.json")),
            None => self.plan(epoch),
        }
    }

    /// The accounts that its session runs have used.
    fn accounts(&self) -> Vec<Account> {
        let mut accounts: Vec<_> = self.plans().into_iter().filter_map(|plan| plan.account).collect();
        accounts.dedup();
        accounts
    }

    /// Removes the files that its session runs keep under accounts. Blocks.
    pub(super) fn remove_from_accounts(&self) -> Result<(), Error> {
        self.accounts()
            .iter()
            .try_for_each(|account| Owner::of(Some(account)).remove(account.session(&self.session)))
    }

    /// Removes the copies of its plans.
    pub(super) fn unpublish(&self) -> std::io::Result<()> {
        self.accounts().iter().try_for_each(|account| remove(&account.stays(&self.session)))
    }

    pub(super) fn all(dir: &DataDir) -> Vec<Self> {
        let entries = fs::read_dir(dir.sessions()).into_iter().flatten().flatten();
        entries.filter_map(|entry| Self::of(dir, entry.file_name().to_str()?).ok()).collect()
    }

    pub(super) fn agent(&self) -> PathBuf {
        self.work().join("agent")
    }

    pub(super) fn tree(&self) -> PathBuf {
        self.work().join("tree")
    }

    pub(super) fn vault(&self) -> PathBuf {
        self.work().join("vault")
    }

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

    /// The oldest first.
    pub(super) fn plans(&self) -> Vec<Plan> {
        let paths =
            fs::read_dir(self.root.join("stays")).into_iter().flatten().flatten().map(|entry| entry.path());
        let mut plans: Vec<_> = paths
            .filter(|path| path.extension().is_some_and(|end| end == "json"))
            .filter_map(|path| read(&path))
            .collect();
        // The data directory may have been moved since.
        for Plan { start, .. } in plans.iter_mut().filter(|plan: &&mut Plan| plan.account.is_none()) {
            if let Some(name) = start.tree.file_name().filter(|_| {
                start.tree.with_file_name("").ends_with(Path::new("sessions").join(&self.session))
            }) {
                start.tree = self.root.join(name);
            }
        }
        plans.sort_by_key(|plan| plan.epoch);
        plans
    }

    pub(super) async fn save(&self, plan: &Plan) -> Result<(), Error> {
        let (path, content) = (self.plan(plan.epoch), serde_json::to_vec(plan)?);
        let copy = plan
            .account
            .as_ref()
            .map(|account| (self.under(Some(account)).published(plan.epoch), account.uid));
        blocking(move || {
            stratavore_settings::write::replace_private(&path, &content)?;
            Ok(copy.map_or(Ok(()), |(path, uid)| publish(&path, &content, uid))?)
        })
        .await
    }
}

/// The account owns the files, since its worker reports progress, too. It cannot replace them with a link.
fn publish(path: &Path, plan: &[u8], uid: u32) -> std::io::Result<()> {
    account::make(&path.with_file_name(""), (0, uid), 0o750)?;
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

pub(super) fn read(path: &Path) -> Option<Plan> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

/// `relative` below `dir`; none if it would lead elsewhere. Such names come from other machines.
pub(super) fn below(dir: &Path, relative: &str) -> Option<PathBuf> {
    let is_plain =
        Path::new(relative).components().all(|part| matches!(part, std::path::Component::Normal(_)));
    (is_plain && !relative.is_empty()).then(|| dir.join(relative))
}

/// Removes a directory, also one with write-protected folders, as Go's module cache has them.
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
