//! The Postgres programs, run as a user that they accept.

use std::io;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{Missing, installed};

/// The installed Postgres. A server's files are in `data` below the directory that its commands are given.
#[derive(Debug)]
pub struct Postgres {
    programs: PathBuf,
    /// User and group of `postgres`, used when we are root, which Postgres refuses.
    owner: Option<(u32, u32)>,
}

impl Postgres {
    /// # Errors
    /// When the programs are missing or, for root, their user is.
    pub fn find() -> Result<Self, Missing> {
        let programs = installed(Path::new("/usr/lib/postgresql"), "bin", "initdb", "postgresql")?;
        Ok(Self { programs, owner: rustix::process::getuid().is_root().then(owner).transpose()? })
    }

    /// Whether it runs as another user, who must be able to reach its directory.
    #[must_use]
    pub const fn changes_user(&self) -> bool {
        self.owner.is_some()
    }

    /// Gives a file or directory to the user that it runs as.
    ///
    /// # Errors
    /// File system errors.
    pub fn give(&self, path: &Path) -> io::Result<()> {
        self.owner.map_or(Ok(()), |(uid, gid)| chown(path, Some(uid), Some(gid)))
    }

    /// One of its programs.
    #[must_use]
    pub fn command(&self, program: &str, directory: &Path) -> Command {
        let mut command = Command::new(self.programs.join(program));
        command.current_dir(directory).env("HOME", directory).env("LC_ALL", "C");
        if let Some((uid, gid)) = self.owner {
            command.uid(uid).gid(gid);
        }
        command
    }

    /// The server.
    #[must_use]
    pub fn server(&self, directory: &Path, port: u16) -> Command {
        let mut command = self.command("postgres", directory);
        command.arg("-D").arg(directory.join("data"));
        command.args(["-p", &port.to_string(), "-c", "listen_addresses=127.0.0.1"]);
        command
    }
}

fn owner() -> Result<(u32, u32), Missing> {
    let users = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let line = users.lines().find(|line| line.starts_with("postgres:")).unwrap_or_default();
    let number = |at| line.split(':').nth(at)?.parse().ok();
    number(2).zip(number(3)).ok_or_else(|| Missing {
        what: "the user postgres".to_owned(),
        cause: "Postgres refuses to run as root".to_owned(),
        package: "postgresql",
    })
}
