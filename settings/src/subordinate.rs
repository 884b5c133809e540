//! Lets an ordinary user act on its *subordinate ids*, which `/etc/subuid` and `/etc/subgid` give it for the users of containers.

use std::io::{self, BufRead, BufReader};
use std::process::{Child, Command, Stdio};

/// The pid is that in `/proc`, which can belong to an outer namespace.
const HOLD_SCRIPT: &str = "read -r pid rest </proc/self/stat; echo $pid; read -r rest";

/// A process that keeps new namespaces alive until it is dropped.
#[derive(Debug)]
pub struct Holder {
    process: Child,
    pub pid: u32,
}

impl Holder {
    /// `options` are those of `unshare`.
    pub fn start(options: &[&str]) -> io::Result<Self> {
        let mut command = system_command("unshare");
        command.args(options).args(["/bin/sh", "-c", HOLD_SCRIPT]);
        let mut process =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let line = process.stdout.take().and_then(|output| BufReader::new(output).lines().next()?.ok());
        match line.and_then(|line| line.parse().ok()) {
            Some(pid) => Ok(Self { process, pid }),
            None => Err(to_error(&process.wait_with_output()?.stderr)),
        }
    }

    /// A user namespace in which this user is root, and its subordinate ids follow from 1 on, as with rootless podman.
    pub fn with_subordinate_ids() -> io::Result<Self> {
        let holder = Self::start(&["--user"])?;
        let own_ids =
            [("uid", rustix::process::geteuid().as_raw()), ("gid", rustix::process::getegid().as_raw())];
        for (kind, own) in own_ids {
            let mut command = system_command(&format!("new{kind}map"));
            command.args([holder.pid, 0, own, 1].map(|number| number.to_string()));
            let mut next = 1_u32;
            for (first, count) in ranges(&format!("/etc/sub{kind}")) {
                command.args([next, first, count].map(|number| number.to_string()));
                next = next.saturating_add(count);
            }
            let output = command.output()?;
            if !output.status.success() {
                return Err(to_error(&output.stderr));
            }
        }
        Ok(holder)
    }

    /// Runs `program` in the user namespace.
    #[must_use]
    pub fn command(&self, program: &str) -> Command {
        let mut command = system_command("nsenter");
        command.args([&format!("--user=/proc/{}/ns/user", self.pid), "--preserve-credentials", program]);
        command
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        // This closes its input first.
        self.process.wait().ok();
    }
}

/// Our own variables can hold a launch's secrets.
fn system_command(program: &str) -> Command {
    let mut command = Command::new(program);
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command
}

fn to_error(message: &[u8]) -> io::Error {
    io::Error::other(String::from_utf8_lossy(message).trim())
}

/// The first id and the length of each range that `file` gives this user.
#[must_use]
pub fn ranges(file: &str) -> Vec<(u32, u32)> {
    let uid = rustix::process::geteuid().as_raw().to_string();
    // A user of a directory service is not in /etc/passwd.
    let name = system_command("id").arg("-un").output().map(|output| output.stdout).unwrap_or_default();
    parse_ranges(
        &std::fs::read_to_string(file).unwrap_or_default(),
        [&uid, String::from_utf8_lossy(&name).trim()],
    )
}

fn parse_ranges(text: &str, owners: [&str; 2]) -> Vec<(u32, u32)> {
    let range_of = |line: &str| match Vec::from_iter(line.trim().split(':'))[..] {
        [owner, first, count] if owners.contains(&owner) => first.parse().ok().zip(count.parse().ok()),
        _ => None,
    };
    let mut ranges = Vec::from_iter(text.lines().filter_map(range_of));
    ranges.sort_unstable();
    ranges.dedup();
    ranges
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_range_counts_once_by_name_or_by_number() {
        let text = "# ci:1:1\nci:300:10\r\n\nother:5:5\n1000:100:10\nci:100:10\nci:x:1";
        assert_eq!(super::parse_ranges(text, ["1000", "ci"]), [(100, 10), (300, 10)]);
    }
}
