//! Creates a Unix account on this host for each *person* (a user of the cluster), so that the person's runners can run under it
//! (`--isolation user`). A session can be stopped and resumed, so it can have several *runs*.
//!
//! The host agent keeps the accounts in the directory `agent.accounts_dir`, shown here as ACCOUNTS:
//!
//! ```text
//! ACCOUNTS/uids/UID                     a symlink that reserves the uid; its target is the text CLUSTER_ID/PERSON
//!          HOST_ID/PERSON/              owned by root, and open to that person's group only
//!                         home/         owned by the account
//!                         sessions/ID/  owned by the account; see `sessions::session_dir`
//!                         stays/ID/     owned by root; holds the settings and progress messages of each run of session ID
//! ```
//!
//! If several host agents run on one machine, they share `uids/`. The host agent never opens a path inside a directory that an
//! account owns: the helper process in `sessions::worker` does that, running as the account.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use rustix::thread::{self, CapabilitySet};
use serde::{Deserialize, Serialize};
use serde_json::json;
use stratavore_proto::v1;
use stratavore_settings::dirs::CURRENT_EXE;

use crate::config::{AgentSection, Isolation};
use crate::data_dir::membership::Membership;
use crate::program::failure::{Code, Failure};

/// The lowest uid that an account can have. Lower uids belong to system users.
const UID_MIN: u32 = 1000;
/// The directory in which systemd's name service looks for users that are not in `/etc/passwd`. Accounts are registered there
/// because some programs, such as ssh, refuse to run under a uid without a name.
const USER_RECORDS_DIR: &str = "/run/userdb";

/// Creates and looks up the Unix accounts of this host.
#[derive(Debug, Clone)]
pub(crate) struct Accounts {
    config: AgentSection,
    cluster_id: String,
    host_id: String,
    /// The host agent's data directory.
    data_dir: PathBuf,
    /// Why this host agent cannot use accounts, or `None` if it can.
    unavailable_reason: Option<String>,
}

/// One person's account. Its gid equals its uid.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Account {
    /// The person's name in the cluster, in the form `user/NAME`.
    pub(crate) person: String,
    pub(crate) uid: u32,
    /// `ACCOUNTS/HOST_ID/PERSON`.
    dir: PathBuf,
}

impl Accounts {
    /// Checks the configuration, and fails if it asks for accounts that this host agent cannot provide. Creates nothing yet.
    /// `membership` holds the ids that this host received when it joined the cluster.
    pub(crate) fn new(
        config: &AgentSection,
        membership: &Membership,
        data_dir: &Path,
    ) -> Result<Self, Failure> {
        let config_error = |cause: String, advice: &str| {
            Failure::new(Code::Usage, "runners cannot get accounts of their own", cause, advice)
        };
        let AgentSection { uid_min, uid_max, .. } = *config;
        if uid_min < UID_MIN || uid_max < uid_min || uid_max == u32::MAX {
            let advice = format!("set agent.uid_min and agent.uid_max to unused ids from {UID_MIN} up");
            return Err(config_error(
                format!("{uid_min} to {uid_max} is not a valid range of uids"),
                &advice,
            ));
        }
        if !config.accounts_dir.is_absolute() || config.accounts_dir.starts_with(data_dir) {
            let cause = format!("the accounts would not be able to access {}", config.accounts_dir.display());
            return Err(config_error(
                cause,
                "set agent.accounts_dir to an absolute path outside of the data directory",
            ));
        }
        match why_unavailable(uid_min, uid_max) {
            Some(unavailable_reason) if config.isolation == Isolation::User => {
                Err(config_error(unavailable_reason, "fix that cause, or set agent.isolation to process"))
            }
            unavailable_reason => Ok(Self {
                config: config.clone(),
                cluster_id: membership.cluster_id.clone(),
                host_id: membership.host_id.clone(),
                data_dir: data_dir.into(),
                unavailable_reason,
            }),
        }
    }

    /// The feature names that this host reports to the cluster. They tell the scheduler and `stratavore doctor` whether accounts
    /// are available (`isolation:user`), and whether every runner gets one (`isolation:always`).
    pub(crate) fn host_features(&self) -> Vec<String> {
        let is_requested = false;
        let always_isolates = self.should_isolate(is_requested);
        let features =
            [("isolation:user", self.unavailable_reason.is_none()), ("isolation:always", always_isolates)];
        features.into_iter().filter(|(_, applies)| *applies).map(|(name, _)| name.into()).collect()
    }

    /// Whether this host agent can run processes as other users.
    pub(crate) fn are_available(&self) -> bool {
        self.unavailable_reason.is_none()
    }

    /// Whether a runner must run under its person's account. `is_requested` says whether the runner was launched with
    /// `--isolation user`.
    pub(crate) fn should_isolate(&self, is_requested: bool) -> bool {
        is_requested || self.config.isolation == Isolation::User
    }

    /// Returns a person's account, creating any missing parts of it. This does blocking I/O.
    pub(crate) fn ensure_account(&self, person: &str) -> io::Result<Account> {
        if let Some(unavailable_reason) = &self.unavailable_reason {
            return Err(io::Error::other(unavailable_reason.clone()));
        }
        let name = short_name(person).ok_or_else(|| {
            io::Error::other("the cluster did not say who launched the runner; launch it again")
        })?;
        // Deny the accounts access to the host agent's data directory. That directory might have been created with access for
        // everyone, before this host joined the cluster.
        fs::set_permissions(&self.data_dir, Permissions::from_mode(0o700))?;
        let accounts_dir = &self.config.accounts_dir;
        let (uids_dir, host_dir) = (accounts_dir.join("uids"), accounts_dir.join(&self.host_id));
        if !accounts_dir.exists() {
            fs::create_dir_all(accounts_dir)?;
            create_owned_dir(accounts_dir, (0, 0), 0o755)?;
        }
        check_path_permissions(&accounts_dir.canonicalize()?)?;
        [&uids_dir, &host_dir].into_iter().try_for_each(|dir| create_owned_dir(dir, (0, 0), 0o755))?;
        let dir = host_dir.join(name);
        // An existing account keeps its uid, even if the configured range has changed. The uid is read from the group of `dir`,
        // because the owner of `dir` is root and an account's gid equals its uid.
        let uid = match dir.metadata().map(|metadata| metadata.gid()) {
            Ok(uid @ UID_MIN..) => uid,
            _ => reserve_uid(
                &uids_dir,
                &format!("{}/{name}", self.cluster_id),
                self.config.uid_min,
                self.config.uid_max,
            )?,
        };
        let account = Account { person: person.into(), uid, dir };
        create_owned_dir(&account.dir, (0, uid), 0o750)?;
        create_owned_dir(&account.dir.join("stays"), (0, uid), 0o750)?;
        create_owned_dir(&account.dir.join("sessions"), (uid, uid), 0o700)?;
        create_owned_dir(&account.home(), (uid, uid), 0o700)?;
        // A failure is ignored: most programs work without a user name.
        account.register_name().ok();
        Ok(account)
    }
}

impl Account {
    /// The Unix user name.
    pub(crate) fn name(&self) -> String {
        format!("sv-{}", short_name(&self.person).unwrap_or_default())
    }

    pub(crate) fn home(&self) -> PathBuf {
        self.dir.join("home")
    }

    /// The directory for a session's files. The account owns it.
    pub(crate) fn session_dir(&self, session: &str) -> PathBuf {
        self.dir.join("sessions").join(session)
    }

    /// The directory `stays/ID`, in which the host agent publishes files for a session's runners, such as the settings for each
    /// run of the session. The account can only read the directory.
    pub(crate) fn published_files_dir(&self, session: &str) -> PathBuf {
        self.dir.join("stays").join(session)
    }

    /// The environment variables that identify the account. A process that runs under the account gets these instead of the host
    /// agent's values.
    pub(crate) fn env_vars(&self) -> [v1::EnvVar; 3] {
        [("HOME", self.home().to_string_lossy().into()), ("USER", self.name()), ("LOGNAME", self.name())]
            .map(|(name, value)| v1::EnvVar { name: name.into(), value })
    }

    /// Gives the uid a user name until the next boot. The user has no password, so nobody can log in as that user.
    fn register_name(&self) -> io::Result<()> {
        let (dir, name, uid) = (Path::new(USER_RECORDS_DIR), self.name(), self.uid);
        if !dir.exists() {
            create_owned_dir(dir, (0, 0), 0o755)?;
        }
        let user = json!({"userName": name, "uid": uid, "gid": uid, "homeDirectory": self.home(), "shell": "/bin/sh"});
        for (kind, record) in [("user", user), ("group", json!({"groupName": name, "gid": uid}))] {
            let record = record.to_string();
            for path in [&name, &uid.to_string()].map(|key| dir.join(format!("{key}.{kind}"))) {
                if !fs::read(&path).is_ok_and(|content| content == record.as_bytes()) {
                    fs::write(&path, &record)?;
                    fs::set_permissions(path, Permissions::from_mode(0o644))?;
                }
            }
        }
        Ok(())
    }
}

/// Extracts NAME from `user/NAME`. Returns `None` if NAME is not safe to use in a path.
fn short_name(person: &str) -> Option<&str> {
    let is_plain = |name: &&str| {
        !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    person.strip_prefix("user/").filter(is_plain)
}

/// Why this host agent cannot run anything under another user, or `None` if it can.
fn why_unavailable(uid_min: u32, uid_max: u32) -> Option<String> {
    let needed = CapabilitySet::SETUID
        | CapabilitySet::SETGID
        | CapabilitySet::CHOWN
        | CapabilitySet::FOWNER
        | CapabilitySet::KILL
        | CapabilitySet::DAC_OVERRIDE;
    // Whether a user namespace's `uid_map` or `gid_map` file has a line that covers the whole range from `uid_min` to `uid_max`.
    // Each line is `FIRST-ID-INSIDE FIRST-ID-OUTSIDE COUNT`.
    let covers_range = |map_path: &str| {
        // A kernel without user namespaces has no such file.
        let Ok(text) = fs::read_to_string(map_path) else { return true };
        text.lines().any(|line| {
            let numbers: Vec<u64> = line.split_whitespace().filter_map(|number| number.parse().ok()).collect();
            matches!(numbers[..], [first, _, count] if first <= uid_min.into() && u64::from(uid_max) < first + count)
        })
    };
    if !rustix::process::geteuid().is_root()
        || !thread::capabilities(None).is_ok_and(|capabilities| capabilities.effective.contains(needed))
    {
        Some("the host agent does not have root's rights".into())
    } else if !["/proc/self/uid_map", "/proc/self/gid_map"].into_iter().all(covers_range) {
        Some(format!(
            "the host agent's user namespace lacks the ids agent.uid_min to agent.uid_max ({uid_min} to {uid_max})"
        ))
    } else if fs::metadata(CURRENT_EXE).is_ok_and(|program| program.mode() & 0o001 == 0) {
        Some("other users are not allowed to execute stratavore-agent".into())
    } else {
        None
    }
}

/// Checks that every user can reach `accounts_dir`, and that only root can write to it or replace a directory above it. Otherwise
/// another user could redirect the host agent's writes.
fn check_path_permissions(accounts_dir: &Path) -> io::Result<()> {
    for dir in accounts_dir.ancestors() {
        let metadata = dir.metadata()?;
        // Other users are allowed to write to a directory above `accounts_dir` only if it has the sticky bit, as `/tmp` does.
        let others_can_write =
            metadata.mode() & 0o022 != 0 && (dir == accounts_dir || metadata.mode() & 0o1000 == 0);
        if metadata.uid() != 0 || others_can_write || metadata.mode() & 0o001 == 0 {
            let dir = dir.display();
            return Err(io::Error::other(format!(
                "{dir} must be open to every user and writable by root only; fix that, or choose another agent.accounts_dir"
            )));
        }
    }
    Ok(())
}

/// Reserves a uid for `owner` (`CLUSTER_ID/PERSON`), or finds the uid that was reserved earlier. The search starts at a hash of
/// `owner`, so that a person has the same uid on all hosts unless two hashes collide.
fn reserve_uid(uids_dir: &Path, owner: &str, min: u32, max: u32) -> io::Result<u32> {
    let fnv_hash =
        owner.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    let first = min + fnv_hash % (max - min + 1);
    for uid in (first..=max).chain(min..first) {
        let link = uids_dir.join(uid.to_string());
        match symlink(owner, &link) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ if fs::read_link(link)? == Path::new(owner) => {
                return fs::File::open(uids_dir)?.sync_all().map(|()| uid);
            }
            _ => {}
        }
    }
    Err(io::Error::other(format!("all ids from {min} to {max} are taken; raise agent.uid_max")))
}

/// Creates a directory if it is missing, and sets its owner and mode. Its parent must be writable by root only.
pub(crate) fn create_owned_dir(dir: &Path, (user, group): (u32, u32), mode: u32) -> io::Result<()> {
    match fs::create_dir(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => lchown(dir, Some(user), Some(group))?,
    }
    fs::set_permissions(dir, Permissions::from_mode(mode))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_person_keeps_their_own_uid_until_the_range_is_used_up() {
        let uids_dir = tempfile::tempdir().unwrap();
        let reserve = |owner| reserve_uid(uids_dir.path(), owner, 5000, 5002);
        let mut reserved_uids = ["c/ann", "c/bob", "d/ann"].map(|owner| reserve(owner).unwrap());
        assert_eq!(reserve("c/bob").unwrap(), reserved_uids[1]);
        reserved_uids.sort_unstable();
        assert_eq!(reserved_uids, [5000, 5001, 5002]);
        assert!(reserve("c/cat").unwrap_err().to_string().contains("uid_max"));
    }

    #[test]
    fn short_name_accepts_only_user_names_that_are_safe_in_a_path() {
        assert_eq!(["user/ann", "user/../x", "system", ""].map(short_name), [Some("ann"), None, None, None]);
    }
}
