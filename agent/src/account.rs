//! Creates a Unix account on this host for each person, so that their runners can run under it (`--isolation user`). The accounts'
//! files are under `agent.accounts_dir`:
//!
//! ```text
//! ACCOUNTS/uids/UID                  a symlink to CLUSTER/PERSON that reserves the uid; shared by all agents of a machine
//!          HOST/PERSON/              owned by root, and open to that person's group only
//!                      home/         owned by the account
//!                      sessions/ID/  owned by the account; see `sessions::session_dir`
//!                      stays/ID/     owned by root: the agent's messages to a runner that waits for its session's files
//! ```
//!
//! The agent never opens a path under an account's files: `sessions::worker` does that as the account.

use std::fs::{self, Permissions};
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::Mode;
use rustix::process::{Gid, Uid};
use rustix::thread::{self, CapabilitySet};
use serde::{Deserialize, Serialize};
use serde_json::json;
use stratavore_proto::v1;

use crate::config::{AgentSection, Isolation};
use crate::failure::{Code, Failure};
use crate::membership::Membership;
use crate::sessions::entrypoint::OWN_PROGRAM;

/// Lower uids belong to system users.
const UID_MIN: u32 = 1000;
/// The directory in which systemd's name service looks for users that are not in `/etc/passwd`. Some programs, such as ssh, refuse to
/// run under a uid without a name.
const USER_RECORDS: &str = "/run/userdb";

/// Provides the accounts of one host.
#[derive(Debug, Clone)]
pub(crate) struct Accounts {
    config: AgentSection,
    cluster_id: String,
    host_id: String,
    /// The agent's data directory.
    data_dir: PathBuf,
    /// Why this agent cannot use accounts, if it cannot.
    unavailable: Option<String>,
}

/// One person's account. Its gid equals its uid.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Account {
    /// The person's name in the cluster, in the form `user/NAME`.
    pub(crate) person: String,
    pub(crate) uid: u32,
    /// `ACCOUNTS/HOST/PERSON`.
    dir: PathBuf,
}

impl Accounts {
    /// Checks the configuration, and fails if it asks for accounts that this agent cannot provide. Creates nothing yet.
    pub(crate) fn new(config: &AgentSection, membership: &Membership, data: &Path) -> Result<Self, Failure> {
        let invalid = |cause: String, next: &str| {
            Failure::new(Code::Usage, "runners cannot get accounts of their own", cause, next)
        };
        let AgentSection { uid_min, uid_max, .. } = *config;
        if uid_min < UID_MIN || uid_max < uid_min || uid_max == u32::MAX {
            let next = format!("set agent.uid_min and agent.uid_max to unused ids from {UID_MIN} up");
            return Err(invalid(format!("{uid_min} to {uid_max} is not a valid range of uids"), &next));
        }
        if !config.accounts_dir.is_absolute() || config.accounts_dir.starts_with(data) {
            let cause = format!("their accounts could not reach {}", config.accounts_dir.display());
            return Err(invalid(
                cause,
                "set agent.accounts_dir to an absolute path outside of the data directory",
            ));
        }
        match why_unavailable(uid_min, uid_max) {
            Some(unavailable) if config.isolation == Isolation::User => {
                Err(invalid(unavailable, "change that, or set agent.isolation to process"))
            }
            unavailable => Ok(Self {
                config: config.clone(),
                cluster_id: membership.cluster_id.clone(),
                host_id: membership.host_id.clone(),
                data_dir: data.into(),
                unavailable,
            }),
        }
    }

    /// The host features that tell the scheduler and `stratavore doctor` whether accounts are available, and whether they are
    /// mandatory.
    pub(crate) fn features(&self) -> Vec<String> {
        let isolates_unasked = self.isolates(false);
        let all = [("isolation:user", self.unavailable.is_none()), ("isolation:always", isolates_unasked)];
        all.into_iter().filter(|(_, has)| *has).map(|(name, _)| name.into()).collect()
    }

    /// Whether a runner gets an account here, given whether it asked for one.
    pub(crate) fn isolates(&self, asked: bool) -> bool {
        asked || self.config.isolation == Isolation::User
    }

    /// Returns a person's account, creating any missing parts of it. Blocks.
    pub(crate) fn ensure_account(&self, person: &str) -> io::Result<Account> {
        if let Some(unavailable) = &self.unavailable {
            return Err(io::Error::other(unavailable.clone()));
        }
        let name = short_name(person)
            .ok_or_else(|| io::Error::other("the nodes do not say whose runner it is; update them"))?;
        // The data directory may have been created before this host joined, with access for everyone.
        fs::set_permissions(&self.data_dir, Permissions::from_mode(0o700))?;
        let root = &self.config.accounts_dir;
        let (uids, host) = (root.join("uids"), root.join(&self.host_id));
        if !root.exists() {
            fs::create_dir_all(root)?;
            create_owned_dir(root, (0, 0), 0o755)?;
        }
        check_reachable(&root.canonicalize()?)?;
        [&uids, &host].into_iter().try_for_each(|dir| create_owned_dir(dir, (0, 0), 0o755))?;
        let dir = host.join(name);
        // An existing account keeps its uid, even if the configured range has changed. Root owns the directory, so its group
        // tells the uid.
        let uid = match dir.metadata().map(|found| found.gid()) {
            Ok(uid @ UID_MIN..) => uid,
            _ => reserve_uid(
                &uids,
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
        account.register().ok();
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

    /// The account's own directory for a session.
    pub(crate) fn session(&self, session: &str) -> PathBuf {
        self.dir.join("sessions").join(session)
    }

    /// The directory in which the agent leaves messages for a session's runners. The account can only read it.
    pub(crate) fn messages_dir(&self, session: &str) -> PathBuf {
        self.dir.join("stays").join(session)
    }

    /// The variables that replace the agent's own in an environment.
    pub(crate) fn variables(&self) -> [v1::EnvVar; 3] {
        [("HOME", self.home().to_string_lossy().into()), ("USER", self.name()), ("LOGNAME", self.name())]
            .map(|(name, value)| v1::EnvVar { name: name.into(), value })
    }

    /// Gives the uid a name until the next boot. It has no password, so login is impossible.
    fn register(&self) -> io::Result<()> {
        let (dir, name, uid) = (Path::new(USER_RECORDS), self.name(), self.uid);
        if !dir.exists() {
            create_owned_dir(dir, (0, 0), 0o755)?;
        }
        let user = json!({"userName": name, "uid": uid, "gid": uid, "homeDirectory": self.home(), "shell": "/bin/sh"});
        for (kind, record) in [("user", user), ("group", json!({"groupName": name, "gid": uid}))] {
            let record = record.to_string();
            for path in [&name, &uid.to_string()].map(|key| dir.join(format!("{key}.{kind}"))) {
                if !fs::read(&path).is_ok_and(|there| there == record.as_bytes()) {
                    fs::write(&path, &record)?;
                    fs::set_permissions(path, Permissions::from_mode(0o644))?;
                }
            }
        }
        Ok(())
    }
}

/// The name in `user/NAME`, if it is safe in a path.
fn short_name(person: &str) -> Option<&str> {
    let is_plain = |name: &&str| {
        !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    person.strip_prefix("user/").filter(is_plain)
}

/// Why this agent cannot run anything under another user, or `None` if it can.
fn why_unavailable(uid_min: u32, uid_max: u32) -> Option<String> {
    let needed = CapabilitySet::SETUID
        | CapabilitySet::SETGID
        | CapabilitySet::CHOWN
        | CapabilitySet::FOWNER
        | CapabilitySet::KILL
        | CapabilitySet::DAC_OVERRIDE;
    // Each line of such a map is `FIRST-ID-INSIDE FIRST-ID-OUTSIDE COUNT`. One line must cover the whole range.
    let is_mapped = |map: &str| {
        // A kernel without user namespaces has no such file.
        let Ok(text) = fs::read_to_string(map) else { return true };
        text.lines().any(|line| {
            let numbers: Vec<u64> = line.split_whitespace().filter_map(|number| number.parse().ok()).collect();
            matches!(numbers[..], [first, _, count] if first <= uid_min.into() && u64::from(uid_max) < first + count)
        })
    };
    if !rustix::process::geteuid().is_root()
        || !thread::capabilities(None).is_ok_and(|has| has.effective.contains(needed))
    {
        Some("the agent does not have root's rights".into())
    } else if !["/proc/self/uid_map", "/proc/self/gid_map"].into_iter().all(is_mapped) {
        Some(format!(
            "the agent's user namespace lacks agent.uid_min to agent.uid_max ({uid_min} to {uid_max})"
        ))
    } else if fs::metadata(OWN_PROGRAM).is_ok_and(|program| program.mode() & 0o001 == 0) {
        Some("other users may not execute stratavore-agent".into())
    } else {
        None
    }
}

/// Checks that every user can reach the directory `root`, and that only the superuser can change the path to it.
/// Anyone else who could change it could redirect the agent's writes.
fn check_reachable(root: &Path) -> io::Result<()> {
    for dir in root.ancestors() {
        let found = dir.metadata()?;
        // Others may write to an ancestor of `root` only if it is sticky, as `/tmp` is.
        let others_write = found.mode() & 0o022 != 0 && (dir == root || found.mode() & 0o1000 == 0);
        if found.uid() != 0 || others_write || found.mode() & 0o001 == 0 {
            let dir = dir.display();
            return Err(io::Error::other(format!(
                "{dir} must be open to every user and writable by root only; or choose another agent.accounts_dir"
            )));
        }
    }
    Ok(())
}

/// Reserves a uid for `who`, or finds the one reserved earlier. The search starts at a hash of the name, so that a person has the same
/// uid on all hosts unless two names collide.
fn reserve_uid(uids: &Path, who: &str, min: u32, max: u32) -> io::Result<u32> {
    let fnv =
        who.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    let first = min + fnv % (max - min + 1);
    for uid in (first..=max).chain(min..first) {
        let link = uids.join(uid.to_string());
        match symlink(who, &link) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ if fs::read_link(link)? == Path::new(who) => {
                return fs::File::open(uids)?.sync_all().map(|()| uid);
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

/// Makes the account the owner of a terminal or of pipes, so that its programs can open `/dev/stdout` and the like.
pub(crate) fn chown_stdio(ends: &[BorrowedFd<'_>], uid: u32) -> rustix::io::Result<()> {
    ends.iter().try_for_each(|end| rustix::fs::fchown(end, Some(Uid::from_raw(uid)), None))
}

/// Switches this process to the user permanently. The process must be single-threaded. This allocates nothing, so it may be called
/// between fork and exec.
pub(crate) fn switch_user(uid: u32) -> rustix::io::Result<()> {
    let (user, group) = (Uid::from_raw(uid), Gid::from_raw(uid));
    thread::set_thread_groups(&[])?;
    thread::set_thread_res_gid(group, group, group)?;
    thread::set_thread_res_uid(user, user, user)?;
    keep_files_private();
    Ok(())
}

/// Sets the umask so that other users cannot read this process's new files, including those in `/tmp`.
pub(crate) fn keep_files_private() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_person_keeps_their_own_uid_until_the_range_is_used_up() {
        let uids = tempfile::tempdir().unwrap();
        let reserve_uid = |who| reserve_uid(uids.path(), who, 5000, 5002);
        let mut numbers = ["c/ann", "c/bob", "d/ann"].map(|who| reserve_uid(who).unwrap());
        assert_eq!(reserve_uid("c/bob").unwrap(), numbers[1]);
        numbers.sort_unstable();
        assert_eq!(numbers, [5000, 5001, 5002]);
        assert!(reserve_uid("c/cat").unwrap_err().to_string().contains("uid_max"));
        assert_eq!(["user/ann", "user/../x", "system", ""].map(short_name), [Some("ann"), None, None, None]);
    }
}
