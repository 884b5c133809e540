//! Writes a sandbox's `/etc/hosts` and `/etc/resolv.conf`. The host's would give programs addresses that lead nowhere inside, and
//! append its search domains to every name.

use std::io;
use std::path::{Component, Path, PathBuf};

use super::SandboxContext;
use super::bubblewrap::Mount;

const LINKS_MAX: usize = 8;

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
        let path = Path::new("/etc").join(name);
        let place = match context.sandbox.runtime {
            Some(_) => Some(path),
            None => mount_point(path, |path| context.sandbox.bubblewrap.shows(path)),
        };
        mounts.extend(place.map(|place| Mount::read_only(context.run.shown().join(name), place)));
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

/// Where a program inside ends up when it opens `path`. With systemd, `/etc/resolv.conf` is a link into `/run`.
pub(super) fn mount_point(mut path: PathBuf, is_shown: impl Fn(&Path) -> bool) -> Option<PathBuf> {
    for _ in 0..LINKS_MAX {
        if !is_shown(&path) {
            return Some(path);
        }
        let Ok(target) = path.read_link() else { return path.canonicalize().ok() };
        path.pop();
        for part in target.components() {
            if part == Component::ParentDir {
                path.pop();
            } else {
                path.push(part);
            }
        }
    }
    None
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

    #[test]
    fn a_link_is_followed_as_far_as_the_sandbox_sees() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        let etc = root.join("etc");
        std::fs::create_dir(&etc).unwrap();
        std::fs::write(etc.join("plain"), "").unwrap();
        for (name, target) in
            [("systemd", "../run/stub"), ("twice", "systemd"), ("near", "plain"), ("loop", "loop")]
        {
            std::os::unix::fs::symlink(target, etc.join(name)).unwrap();
        }
        for (name, place) in [
            ("plain", Some("etc/plain")),
            ("near", Some("etc/plain")),
            ("twice", Some("run/stub")),
            ("loop", None),
            ("missing", None),
        ] {
            assert_eq!(
                mount_point(etc.join(name), |path| path.starts_with(&etc)),
                place.map(|place| root.join(place)),
                "{name}"
            );
        }
    }
}
