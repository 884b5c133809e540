//! Finds every descendant of a process through /proc. If that process is a subreaper (see `PR_SET_CHILD_SUBREAPER`), the kernel
//! makes it the parent of every orphaned descendant, so none can escape the search. A caller can therefore kill them all: it
//! kills what is found, and searches again until nothing is found.

use std::collections::BTreeMap;
use std::fs;

use rustix::process::{Pid, Signal, kill_process};

/// The pids of all descendants of `root`, parents before children.
#[must_use]
pub fn descendants(root: i32) -> Vec<i32> {
    if fs::metadata(format!("/proc/{root}/task/{root}/children")).is_ok() {
        let mut found = Vec::new();
        let mut unvisited = children(root);
        while let Some(pid) = unvisited.pop() {
            found.push(pid);
            unvisited.extend(children(pid));
        }
        return found;
    }
    descendants_by_full_scan(root)
}

/// The child processes that any thread of the process `pid` has started.
fn children(pid: i32) -> Vec<i32> {
    let Ok(tasks) = fs::read_dir(format!("/proc/{pid}/task")) else { return Vec::new() };
    let mut found = Vec::new();
    for task in tasks.flatten() {
        let list = fs::read_to_string(task.path().join("children")).unwrap_or_default();
        found.extend(list.split_ascii_whitespace().filter_map(|pid| pid.parse::<i32>().ok()));
    }
    found
}

/// Finds the descendants by scanning all processes, for kernels that lack `/proc/<pid>/task/<tid>/children`.
fn descendants_by_full_scan(root: i32) -> Vec<i32> {
    let mut by_parent: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for pid in all_pids() {
        if let Some(stat) = Stat::read(pid) {
            by_parent.entry(stat.parent).or_default().push(pid);
        }
    }
    let mut found = Vec::new();
    let mut unvisited = by_parent.remove(&root).unwrap_or_default();
    while let Some(pid) = unvisited.pop() {
        found.push(pid);
        unvisited.extend(by_parent.remove(&pid).unwrap_or_default());
    }
    found
}

/// The ids of all processes that are visible in /proc.
#[must_use]
pub fn all_pids() -> Vec<i32> {
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

/// Sends `signal` to each process, ignoring those that have exited.
pub fn signal_all(pids: &[i32], signal: Signal) {
    for pid in pids.iter().filter_map(|pid| Pid::from_raw(*pid)) {
        kill_process(pid, signal).ok();
    }
}

/// What `/proc/<pid>/stat` says of a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stat {
    /// The command name, as in `/proc/<pid>/comm`.
    pub name: String,
    /// The kernel's state letter, such as `R` for running or `Z` for a zombie.
    pub state: char,
    /// The parent's pid.
    pub parent: i32,
    /// The id of its Unix session (see `setsid`).
    pub session: i32,
    /// When the process started, in clock ticks since boot. Together with the pid it identifies a process uniquely.
    pub start_ticks: u64,
}

impl Stat {
    /// Reads `/proc/<pid>/stat`. Returns `None` if the process no longer exists.
    #[must_use]
    pub fn read(pid: i32) -> Option<Self> {
        Self::parse(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
    }

    /// Parses the content of a `stat` file. The command name is in parentheses and can itself contain parentheses and spaces,
    /// so the remaining fields start after the last `)`.
    fn parse(text: &str) -> Option<Self> {
        let (head, tail) = text.rsplit_once(')')?;
        let name = head.split_once('(')?.1.to_owned();
        let fields: Vec<&str> = tail.split_ascii_whitespace().collect();
        Some(Self {
            name,
            state: fields.first()?.chars().next()?,
            parent: fields.get(1)?.parse().ok()?,
            session: fields.get(3)?.parse().ok()?,
            start_ticks: fields.get(19)?.parse().ok()?,
        })
    }

    /// Whether the process has not exited yet. A zombie counts as exited.
    #[must_use]
    pub const fn is_alive(&self) -> bool {
        !matches!(self.state, 'Z' | 'X')
    }
}

/// Describes each of `pids` that is still alive as `PID NAME`.
#[must_use]
pub fn describe_living(pids: &[i32]) -> Vec<String> {
    let describe_if_alive =
        |pid: &i32| Stat::read(*pid).filter(Stat::is_alive).map(|stat| format!("{pid} {}", stat.name));
    pids.iter().filter_map(describe_if_alive).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_name_with_parentheses_and_spaces_is_parsed() {
        let stat =
            Stat::parse("42 (a) b (c)) S 7 42 43 0 -1 4194304 1 0 0 0 1 2 0 0 20 0 1 0 98765 1 1").unwrap();
        assert_eq!(
            (stat.name.as_str(), stat.parent, stat.session, stat.start_ticks),
            ("a) b (c)", 7, 43, 98765)
        );
        assert!(Stat::parse("42 (truncated").is_none());
    }

    #[test]
    fn both_search_methods_find_a_grandchild() {
        let mut child = std::process::Command::new("sh").args(["-c", "sleep 60 & wait"]).spawn().unwrap();
        let root = i32::try_from(std::process::id()).unwrap();
        let shell = i32::try_from(child.id()).unwrap();
        let start = std::time::Instant::now();
        while children(shell).is_empty() && start.elapsed().as_secs() < 20 {
            std::thread::yield_now();
        }
        let sleeper = children(shell)[0];
        assert!(descendants(root).contains(&sleeper));
        assert!(descendants_by_full_scan(root).contains(&sleeper));
        signal_all(&[shell, sleeper], Signal::KILL);
        child.wait().unwrap();
    }
}
