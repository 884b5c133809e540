//! The outbound gate, which keeps a restored cluster from acting on the outside while its original may still do so (rule P30 in
//! docs/internals/protocol.md).
//!
//! Whatever opens a client of another system takes a [`Permit`]; `chaos/tests/architecture.rs` checks that. The gate is a file of the
//! restored node and no part of the replicated state, so it also holds for a backup of an earlier cluster version. No second node can
//! join while it is shut.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::exit::{Code, Failure};

const FILE_NAME: &str = "gate.json";

/// Proof that the gate is open. It stays valid, since an open gate never shuts.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Permit(());

/// Why the gate is shut.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Shut {
    #[error(
        "this cluster is a trial of a backup, so it changes nothing outside itself and takes no host or node"
    )]
    Trial,
    #[error("this restored cluster changes nothing outside itself yet, because {}", .0.life)]
    Restored(Original),
}

/// The cluster whose backup was restored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Original {
    /// The API addresses of its nodes.
    pub(crate) addresses: Vec<String>,
    pub(crate) restored_at_ms: u64,
    pub(crate) life: Life,
}

/// Whether the original cluster still runs. The texts say how that is known.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Life {
    #[error("the original cluster was not detected")]
    Silent,
    #[error("the original cluster may still run: {0}")]
    Uncertain(String),
    #[error("the original cluster still runs: {0}")]
    Alive(String),
    #[error("the original cluster has run since the restore, and may only be restarting")]
    SeenEarlier,
}

impl Shut {
    pub(crate) const fn next_step(&self) -> &'static str {
        match self {
            Self::Trial => {
                "to replace a lost cluster, restore again into an empty directory, without --trial"
            }
            Self::Restored(_) => {
                "once the original's nodes are stopped for good, run `stratavore cluster open-gate`"
            }
        }
    }

    pub(crate) fn with_next_step(&self) -> String {
        format!("{self}; {}", self.next_step())
    }

    pub(crate) fn save(&self, data_dir: &Path) -> io::Result<()> {
        stratavore_certs::files::write_private(&data_dir.join(FILE_NAME), &serde_json::to_vec(self)?)
            .map_err(io::Error::other)
    }
}

/// Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Gate {
    /// `None` once it is open.
    shut: watch::Sender<Option<Shut>>,
    data_dir: Arc<PathBuf>,
}

impl Gate {
    pub(crate) fn load(data_dir: &Path) -> Result<Self, Failure> {
        let path = data_dir.join(FILE_NAME);
        let shut = match fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Ok(shut) => Some(shut),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                let what = format!(
                    "cannot read {}, which says whether this restored cluster may act",
                    path.display()
                );
                return Err(Failure::new(Code::Corrupt, what, error.to_string(), "restore the backup again"));
            }
        };
        Ok(Self { shut: watch::Sender::new(shut), data_dir: Arc::new(data_dir.to_owned()) })
    }

    /// For a command that runs no cluster, and contacts a server because a person has asked for just that.
    pub(crate) fn without_cluster() -> Self {
        Self { shut: watch::Sender::new(None), data_dir: Arc::default() }
    }

    pub(crate) fn permit(&self) -> Result<Permit, Shut> {
        self.shut.borrow().clone().map_or(Ok(Permit(())), Err)
    }

    pub(crate) async fn opened(&self) -> Permit {
        // This cannot fail, because `self` owns a sender.
        drop(self.shut.subscribe().wait_for(Option::is_none).await);
        Permit(())
    }

    /// Holds a loop back, so that it does not record the gate's refusals as failed attempts.
    pub(crate) async fn run_when_open<F: Future<Output = ()>>(
        self,
        stop: CancellationToken,
        start: impl FnOnce(Permit) -> F,
    ) {
        if let Some(permit) = stop.run_until_cancelled(self.opened()).await {
            Box::pin(start(permit)).await;
        }
    }

    /// Hosts are let in before the gate opens, as soon as the original is silent: their runners stop without a cluster.
    pub(crate) fn admit_host(&self) -> Result<(), Shut> {
        match self.permit() {
            Err(shut @ (Shut::Trial | Shut::Restored(Original { life: Life::Alive(_), .. }))) => Err(shut),
            _ => Ok(()),
        }
    }

    pub(crate) fn record(&self, life: Life) -> io::Result<()> {
        let mut saved = Ok(());
        self.shut.send_modify(|shut| {
            if let Some(Shut::Restored(original)) = shut
                && original.life != life
            {
                original.life = life;
                saved = Shut::Restored(original.clone()).save(&self.data_dir);
            }
        });
        saved
    }

    /// Has no effect on a trial.
    pub(crate) fn open(&self) -> io::Result<()> {
        let mut removed = Ok(());
        self.shut.send_modify(|shut| {
            if matches!(shut, Some(Shut::Restored(_))) {
                removed = match fs::remove_file(self.data_dir.join(FILE_NAME)) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                    _ => fs::File::open(&*self.data_dir).and_then(|dir| dir.sync_all()),
                };
                shut.take_if(|_| removed.is_ok());
            }
        });
        removed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p30_the_gate_outlasts_a_restart_and_that_of_a_trial_never_opens() {
        let restored = |life| Shut::Restored(Original { addresses: Vec::new(), restored_at_ms: 1, life });
        for (shut, admits_hosts, opens) in [
            (Shut::Trial, false, false),
            (restored(Life::Alive("it answers".into())), false, true),
            (restored(Life::Uncertain("it wrote".into())), true, true),
            (restored(Life::SeenEarlier), true, true),
        ] {
            let dir = tempfile::tempdir().unwrap();
            shut.save(dir.path()).unwrap();
            let gate = Gate::load(dir.path()).unwrap();
            assert_eq!((gate.permit().err(), gate.admit_host().is_ok()), (Some(shut), admits_hosts));
            gate.open().unwrap();
            gate.record(Life::SeenEarlier).unwrap();
            assert_eq!([gate, Gate::load(dir.path()).unwrap()].map(|gate| gate.permit().is_ok()), [opens; 2]);
        }
    }

    #[test]
    fn a_damaged_file_does_not_open_the_gate() {
        let dir = tempfile::tempdir().unwrap();
        for content in ["", "null", "{}", "\"later\""] {
            fs::write(dir.path().join(FILE_NAME), content).unwrap();
            assert_eq!(Gate::load(dir.path()).unwrap_err().code, Code::Corrupt);
        }
    }
}
