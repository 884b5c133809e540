//! Builds the commands that run the installed Postgres programs. Postgres refuses to run as root, so for root the commands switch
//! to the `postgres` user.

use std::io;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{Missing, newest_program_dir};

/// The installed Postgres programs. Each command takes a `directory`; the server keeps its files in `directory/data`.
#[derive(Debug)]
pub struct Postgres {
    programs: PathBuf,
    /// The uid and gid of the `postgres` user if this process is root, otherwise `None`.
    owner: Option<(u32, u32)>,
}

impl Postgres {
    /// Finds the newest installed version.
    ///
    /// # Errors
    /// Fails when the programs are missing, or when this process is root and there is no `postgres` user.
    pub fn find() -> Result<Self, Missing> {
        let programs = newest_program_dir(Path::new("/usr/lib/postgresql"), "bin", "initdb", "postgresql")?;
        Ok(Self {
            programs,
            owner: rustix::process::getuid().is_root().then(postgres_uid_and_gid).transpose()?,
        })
    }

    /// Whether the commands run as another user. If so, that user needs access to the server's directory.
    #[must_use]
    pub const fn changes_user(&self) -> bool {
        self.owner.is_some()
    }

    /// Makes the user that Postgres runs as the owner of a file or directory.
    ///
    /// # Errors
    /// Fails when the file system reports an error.
    pub fn chown_to_server_user(&self, path: &Path) -> io::Result<()> {
        self.owner.map_or(Ok(()), |(uid, gid)| chown(path, Some(uid), Some(gid)))
    }

    /// Builds a command that runs the Postgres program named `program` in `directory`.
    #[must_use]
    pub fn command(&self, program: &str, directory: &Path) -> Command {
        let mut command = Command::new(self.programs.join(program));
        command.current_dir(directory).env("HOME", directory).env("LC_ALL", "C");
        if let Some((uid, gid)) = self.owner {
            command.uid(uid).gid(gid);
        }
        command
    }

    /// Builds the command that runs the server on a loopback port.
    #[must_use]
    pub fn server(&self, directory: &Path, port: u16) -> Command {
        let mut command = self.command("postgres", directory);
        command.arg("-D").arg(directory.join("data"));
        command.args(["-p", &port.to_string(), "-c", "listen_addresses=127.0.0.1"]);
        command
    }
}

fn postgres_uid_and_gid() -> Result<(u32, u32), Missing> {
    let users = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let line = users.lines().find(|line| line.starts_with("postgres:")).unwrap_or_default();
    let number = |at| line.split(':').nth(at)?.parse().ok();
    number(2).zip(number(3)).ok_or_else(|| Missing {
        what: "the user postgres".to_owned(),
        cause: "Postgres refuses to run as root".to_owned(),
        package: "postgresql",
    })
}
