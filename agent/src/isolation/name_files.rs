//! Writes a sandbox's `/etc/hosts` and `/etc/resolv.conf`. The host's would give programs addresses that lead nowhere inside, and
//! append its search domains to every name.

use std::io;
use std::path::Path;

use super::SandboxContext;
use super::bubblewrap::Mount;
use super::etc::ETC;

/// It is the same inside.
pub(super) fn hostname() -> String {
    rustix::system::uname().nodename().to_string_lossy().into()
}

pub(super) fn write(context: &SandboxContext) -> io::Result<Vec<Mount>> {
    let hosts = hosts_file(&std::fs::read_to_string("/etc/hosts").unwrap_or_default(), &hostname());
    let mut mounts = Vec::new();
    // Without a search list, resolvers take the domain of the host's name.
    for (name, content) in [("hosts", hosts.as_str()), ("resolv.conf", "nameserver 127.0.0.1\nsearch .\n")] {
        context.run.show_file(name, content)?;
        mounts.push(Mount::read_only(context.run.shown().join(name), Path::new(ETC).join(name)));
    }
    Ok(mounts)
}

/// Keeps the names that the host has for its own loopback interface, which people add for their development servers.
fn hosts_file(of_host: &str, hostname: &str) -> String {
    let is_loopback = |line: &&str| matches!(line.split_whitespace().next(), Some("127.0.0.1" | "::1"));
    let kept: String = of_host.lines().filter(is_loopback).flat_map(|line| [line, "\n"]).collect();
    let has_localhost = kept.split_whitespace().any(|word| word == "localhost");
    format!("{}{kept}127.0.0.1 {hostname}\n", if has_localhost { "" } else { "127.0.0.1 localhost\n" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_of_the_loopback_interface_are_kept() {
        let of_host = "127.0.0.1\tlocalhost app.test\r\n10.0.0.5 registry\n# 127.0.0.1 old\n127.0.1.1 big";
        assert_eq!(hosts_file(of_host, "big"), "127.0.0.1\tlocalhost app.test\n127.0.0.1 big\n");
        assert_eq!(hosts_file("", "big"), "127.0.0.1 localhost\n127.0.0.1 big\n");
    }
}
