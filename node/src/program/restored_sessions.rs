//! The part of `stratavored restore` that brings the sessions back.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use stratavore_store::backup::{self, Imported, Segments};

use crate::config::Config;
use crate::exit::{Code, Failure};
use crate::program::restore::backup_failure;
use crate::sessions::STORE_DIR;

const NAMES_MAX: usize = 5;

/// The restored node's store. It is deleted on drop, so that the next attempt does not mix two backups.
pub(super) struct NewStore {
    dir: PathBuf,
    is_kept: bool,
}

impl NewStore {
    pub(super) fn at(data_dir: &Path) -> Self {
        let dir = data_dir.join(STORE_DIR);
        // Somebody may have saved it from a lost node.
        Self { is_kept: dir.exists(), dir }
    }

    pub(super) fn keep(mut self) {
        self.is_kept = true;
    }

    pub(super) async fn fill(
        &self,
        file: &Path,
        segments: Option<&Segments>,
        accept_loss: bool,
    ) -> Result<Imported, Failure> {
        let tail = stratavore_raft::open_backup_tail(file).map_err(|error| backup_failure(&error))?;
        let imported = backup::import(&self.dir, tail, segments).await.map_err(|error| {
            Failure::new(
                Code::Generic,
                "cannot unpack the backup's sessions",
                error.to_string(),
                "remove the cause, and run the command again",
            )
        })?;
        if let Some(index) = imported.missing_index.as_ref().filter(|_| !accept_loss) {
            return Err(Failure::new(
                Code::Corrupt,
                "the backup would bring back the cluster, but not its sessions",
                format!("{index} is missing"),
                "copy that folder and the list of removed keys together with the backup; `restore --accept-loss` goes on without them",
            ));
        }
        if imported.damage.is_empty() || accept_loss {
            return Ok(imported);
        }
        let next = "use another copy of this backup, or an older backup; nothing was restored. `restore --accept-loss` takes what can be read";
        // An encrypted backup is read from a temporary copy, and its damage names the files.
        let what = if segments.is_some() {
            "the backup is damaged".to_owned()
        } else {
            format!("{} is damaged", file.display())
        };
        Err(Failure::new(Code::Corrupt, what, some_of(&imported.damage), next))
    }
}

impl Drop for NewStore {
    fn drop(&mut self) {
        if !self.is_kept {
            std::fs::remove_dir_all(&self.dir).ok();
        }
    }
}

pub(super) fn some_of(names: &[String]) -> String {
    match names.split_at_checked(NAMES_MAX) {
        Some((first, more)) if !more.is_empty() => format!("{} and {} more", first.join(", "), more.len()),
        _ => names.join(", "),
    }
}

/// `expected` has the names of the state's sessions by scope.
pub(super) fn describe(
    imported: &Imported,
    expected: &BTreeMap<String, String>,
    config: &Config,
) -> Vec<String> {
    let count = imported.journals.iter().filter(|scope| scope.parse::<uuid::Uuid>().is_ok()).count();
    let has_archive = config.sessions.archive().is_some();
    let others = if has_archive { "; the node reads the others from the archive" } else { "" };
    let mut lines = vec![format!("sessions: {count} restored from the backup{others}")];
    lines.extend(imported.missing_index.iter().map(|index| {
        format!("warning: {index} is missing; to get the backup's sessions, copy that folder beside the backup and restore again")
    }));
    lines.extend(imported.damage.iter().map(|damage| format!("warning: sessions lack what is in {damage}")));
    let is_missing = |scope: &String| {
        !has_archive && !imported.journals.contains(scope) && !imported.deleted.contains(scope)
    };
    let missing =
        Vec::from_iter(expected.iter().filter(|(scope, _)| is_missing(scope)).map(|(_, name)| name.clone()));
    if !missing.is_empty() {
        lines.push(format!(
            "warning: the conversations and files of {} are not restored; they come back only from their hosts, or if you set \
             sessions.archive as it was",
            some_of(&missing)
        ));
    }
    lines
}
