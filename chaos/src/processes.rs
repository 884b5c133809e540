//! Finds, measures and kills processes through `/proc`. Tests use it to check that nothing is left running. A shim's
//! guardian is its parent process, which has the same command line.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::{Pid, Signal};

use crate::eventually::{SOON, eventually_true};

/// Killing is repeated, because a round can miss a process that is just being forked.
const KILL_ROUNDS: u32 = 100;
const KILL_PAUSE: Duration = Duration::from_millis(10);
/// Where machines mount the cgroups of version 2.
const CGROUP_ROOTS: [&str; 2] = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"];
/// The bits of SIGKILL and SIGSTOP in a mask of signals.
const HALTING_SIGNALS: u64 = (1 << 8) | (1 << 18);
/// The kernel's `PF_EXITING` and `PF_SIGNALED`.
const DYING_FLAGS: u64 = 0x4 | 0x400;

/// One live process (zombies do not count).
#[derive(Clone, Debug)]
pub struct Seen {
    /// Process id.
    pub pid: i32,
    /// Parent's process id.
    pub parent: i32,
    /// Command line, one entry per argument.
    pub arguments: Vec<String>,
    /// Environment as it was at exec; empty if it is not readable.
    pub environment: Vec<u8>,
    /// Working directory, if it is readable.
    pub directory: Option<PathBuf>,
}

impl Seen {
    fn read(pid: i32) -> Option<Self> {
        let root = PathBuf::from(format!("/proc/{pid}"));
        let stat = fs::read_to_string(root.join("stat")).ok()?;
        // The name in parentheses may contain any character, so fields are counted from the last `)`.
        let (_, fields) = stat.rsplit_once(") ")?;
        let mut fields = fields.split(' ');
        let state = fields.next()?;
        let parent = fields.next()?.parse().ok()?;
        if matches!(state, "Z" | "X") {
            return None;
        }
        let arguments = fs::read(root.join("cmdline")).ok()?;
        Some(Self {
            pid,
            parent,
            arguments: arguments
                .split(|b| *b == 0)
                .map(|a| String::from_utf8_lossy(a).into_owned())
                .collect(),
            environment: fs::read(root.join("environ")).unwrap_or_default(),
            directory: fs::read_link(root.join("cwd")).ok(),
        })
    }

    /// Whether `text` occurs in the arguments, environment or working directory, or for Stratavore's programs in an open
    /// file's path.
    #[must_use]
    pub fn mentions(&self, text: &str) -> bool {
        let has_text = |path: &Path| contains(path.as_os_str().as_bytes(), text.as_bytes());
        self.arguments.iter().any(|a| a.contains(text))
            || contains(&self.environment, text.as_bytes())
            || self.directory.as_deref().is_some_and(has_text)
            || self.is_ours() && self.open_files().iter().any(|f| has_text(f))
    }

    /// Whether this is a Stratavore program. Shims clear their environment and change to `/`, so only their open files
    /// identify their cluster.
    fn is_ours(&self) -> bool {
        self.arguments.first().is_some_and(|a| a.contains("stratavore"))
    }

    fn open_files(&self) -> Vec<PathBuf> {
        let Ok(entries) = fs::read_dir(format!("/proc/{}/fd", self.pid)) else { return Vec::new() };
        entries.flatten().filter_map(|e| fs::read_link(e.path()).ok()).collect()
    }

    /// Whether this is a shim or the guardian of one: `stratavore-agent shim RUNNER-EPOCH`.
    #[must_use]
    pub fn is_shim(&self) -> bool {
        self.is_ours() && self.arguments.get(1).is_some_and(|a| a == "shim")
    }

    /// Whether the program's file name is `name`.
    #[must_use]
    pub fn is_program(&self, name: &str) -> bool {
        self.arguments.first().is_some_and(|a| Path::new(a).file_name() == Some(OsStr::new(name)))
    }
}

fn contains(hay: &[u8], needle: &[u8]) -> bool {
    !needle.is_empty() && hay.windows(needle.len()).any(|w| w == needle)
}

/// All live processes but this one.
#[must_use]
pub fn all() -> Vec<Seen> {
    let own = i32::try_from(std::process::id()).unwrap_or(0);
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    entries
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok())
        .filter(|pid| *pid != own)
        .filter_map(Seen::read)
        .collect()
}

/// Processes with an argument equal to `argument`.
#[must_use]
pub fn with_argument(argument: &str) -> Vec<Seen> {
    all().into_iter().filter(|p| p.arguments.iter().any(|a| a == argument)).collect()
}

/// Processes that mention `text` (see [`Seen::mentions`]), the guardians of any shims among them, and all their descendants.
#[must_use]
pub fn family_of(text: &str) -> Vec<Seen> {
    let everything = all();
    let mut family: BTreeSet<i32> = everything.iter().filter(|p| p.mentions(text)).map(|p| p.pid).collect();
    // A guardian has no open files, so it is identified by the command line that it shares with its shim.
    let shims: Vec<&Vec<String>> =
        everything.iter().filter(|p| p.is_shim() && family.contains(&p.pid)).map(|p| &p.arguments).collect();
    let guardians = everything.iter().filter(|p| p.is_shim() && shims.contains(&&p.arguments));
    family.extend(guardians.map(|p| p.pid));
    let family = with_descendants(&everything, family);
    everything.into_iter().filter(|p| family.contains(&p.pid)).collect()
}

/// Returns `family` extended by all its descendants in `everything`.
fn with_descendants(everything: &[Seen], mut family: BTreeSet<i32>) -> BTreeSet<i32> {
    loop {
        let before = family.len();
        family.extend(
            everything.iter().filter(|p| family.contains(&p.parent)).map(|p| p.pid).collect::<Vec<_>>(),
        );
        if family.len() == before {
            return family;
        }
    }
}

/// Whether a process that is not a zombie has this id.
#[must_use]
pub fn is_alive(pid: i32) -> bool {
    Seen::read(pid).is_some()
}

/// Whether a process can execute its own code. One that is stopped, frozen with its cgroup, being killed or gone cannot.
#[must_use]
pub fn can_run(pid: i32) -> bool {
    // The files are read in the order in which a frozen process dies, so that it never seems to run in between.
    let read = |file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
    let is_frozen = read("cgroup").lines().filter_map(|line| line.strip_prefix("0::")).any(is_cgroup_frozen);
    let is_halted = read("status").lines().any(|line| match line.split_once(":\t") {
        Some(("State", state)) => state.starts_with(['T', 't']),
        Some(("SigPnd" | "ShdPnd", mask)) => {
            u64::from_str_radix(mask, 16).is_ok_and(|mask| mask & HALTING_SIGNALS != 0)
        }
        _ => false,
    });
    let flags =
        read("stat").rsplit_once(") ").and_then(|(_, fields)| fields.split(' ').nth(6)?.parse::<u64>().ok());
    !is_frozen && !is_halted && flags.is_some_and(|flags| flags & DYING_FLAGS == 0)
}

fn is_cgroup_frozen(path: &str) -> bool {
    Path::new(path).ancestors().any(|group| {
        let state = |root: &&str| fs::read_to_string(format!("{root}{}/cgroup.freeze", group.display())).ok();
        CGROUP_ROOTS.iter().filter_map(state).any(|state| state.trim() == "1")
    })
}

/// The processes that have this file open, under whatever path.
#[must_use]
pub fn with_open_file(path: &Path) -> Vec<i32> {
    let identity = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    let Some(wanted) = identity(path) else { return Vec::new() };
    let has_it = |pid: &i32| {
        let mut files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        files.any(|file| identity(&file.path()) == Some(wanted))
    };
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).filter(has_it).collect()
}

/// Sends a signal; a process that is already gone is not an error.
pub fn signal(pid: i32, signal: Signal) {
    if let Some(pid) = Pid::from_raw(pid) {
        rustix::process::kill_process(pid, signal).ok();
    }
    // One thread receives SIGSTOP and stops the others. Until it gets a core, they go on answering requests.
    if signal == Signal::STOP {
        eventually_true("the process to stop", SOON, || !is_alive(pid) || has_stopped_thread(pid));
    }
}

fn has_stopped_thread(pid: i32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let mut stats = threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
    stats.any(|stat| stat.rsplit_once(") ").is_some_and(|(_, fields)| fields.starts_with('T')))
}

/// Kills all processes that mention `text`, and their descendants.
pub fn kill_family_of(text: &str) {
    for _ in 0..KILL_ROUNDS {
        let family = family_of(text);
        if family.is_empty() {
            return;
        }
        for process in &family {
            signal(process.pid, Signal::KILL);
        }
        std::thread::sleep(KILL_PAUSE);
    }
}

/// Kills all descendants of this process.
pub fn kill_descendants() {
    for _ in 0..KILL_ROUNDS {
        let everything = all();
        // `all` omits this process, so it does not kill itself.
        let below = with_descendants(&everything, BTreeSet::from([std::process::id().cast_signed()]));
        let mut left = everything.iter().filter(|p| below.contains(&p.pid)).peekable();
        if left.peek().is_none() {
            return;
        }
        left.for_each(|p| signal(p.pid, Signal::KILL));
        std::thread::sleep(KILL_PAUSE);
    }
}

/// Memory of one process in KiB: (VmRSS, Pss); zeros when it is gone.
#[must_use]
pub fn memory_kib(pid: i32) -> (u64, u64) {
    let field = |file: &str, name: &str| {
        fs::read_to_string(format!("/proc/{pid}/{file}")).ok().and_then(|text| {
            let line = text.lines().find(|l| l.starts_with(name))?.to_owned();
            line.split_whitespace().nth(1)?.parse().ok()
        })
    };
    (field("status", "VmRSS:").unwrap_or(0), field("smaps_rollup", "Pss:").unwrap_or(0))
}

/// Processor time that the threads of a process have used.
#[must_use]
pub fn cpu_time(pid: i32) -> Duration {
    let Ok(tasks) = fs::read_dir(format!("/proc/{pid}/task")) else { return Duration::ZERO };
    let used = |task: fs::DirEntry| -> Option<u64> {
        let text = fs::read_to_string(task.path().join("schedstat")).ok()?;
        text.split_whitespace().next()?.parse().ok()
    };
    Duration::from_nanos(tasks.flatten().filter_map(used).sum())
}

/// Datagrams that this machine has dropped because a socket's buffer was full.
#[must_use]
pub fn udp_drops() -> u64 {
    let text = fs::read_to_string("/proc/net/snmp").unwrap_or_default();
    let mut lines = text.lines().filter_map(|line| line.strip_prefix("Udp: "));
    let (Some(names), Some(values)) = (lines.next(), lines.next()) else { return 0 };
    let mut pairs = names.split(' ').zip(values.split(' '));
    let found = pairs.find(|(name, _)| *name == "RcvbufErrors");
    found.and_then(|(_, value)| value.parse().ok()).unwrap_or(0)
}

/// Datagrams that the local UDP socket bound to `port` has dropped because its buffer was full.
#[must_use]
pub fn udp_drops_at(port: u16) -> u64 {
    let text = fs::read_to_string("/proc/net/udp").unwrap_or_default();
    let end = format!(":{port:04X}");
    let drops = |line: &str| -> Option<u64> {
        let mut fields = line.split_whitespace();
        fields.nth(1).filter(|local| local.ends_with(&end))?;
        fields.last()?.parse().ok()
    };
    text.lines().skip(1).filter_map(drops).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn a_child_is_found_by_argument_environment_and_family_and_gone_after_the_kill() {
        let tag = format!("scan-{}", uuid::Uuid::new_v4());
        let mut child =
            Command::new("sh").args(["-c", "sleep 1000 & wait"]).env("CHAOS_TAG", &tag).spawn().unwrap();
        let pid = i32::try_from(child.id()).unwrap();
        eventually_true("shell and sleep are seen", SOON, || family_of(&tag).len() == 2);
        assert!(is_alive(pid));
        kill_family_of(&tag);
        child.wait().unwrap();
        assert!(!is_alive(pid));
        assert!(family_of(&tag).is_empty());
    }
}
