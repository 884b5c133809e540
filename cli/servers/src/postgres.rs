//! Builds the commands that run the installed Postgres programs. Postgres refuses to run as root, so if this process is root,
//! the commands run as the `postgres` user.

use std::io;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{NotInstalled, newest_program_dir};

/// The installed Postgres programs. Each command takes a `directory`; the server keeps its files in `directory/data`.
#[derive(Debug)]
pub struct Postgres {
    program_dir: PathBuf,
    /// The uid and gid of the `postgres` user if this process is root, otherwise `None`.
    run_as: Option<(u32, u32)>,
}

impl Postgres {
    /// Finds the newest version in Debian's place for it, or else the one on `PATH`, where most other distributions have it.
    ///
    /// # Errors
    /// Fails when the programs are missing, or when this process is root and there is no `postgres` user.
    pub fn find() -> Result<Self, NotInstalled> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let debians = newest_program_dir(Path::new("/usr/lib/postgresql"), "bin", "initdb", "postgresql");
        Self::at(debians.or_else(|error| crate::program_dir_on(&path, "initdb").ok_or(error))?)
    }

    /// Uses the programs in `program_dir`.
    ///
    /// # Errors
    /// Fails when this process is root and there is no `postgres` user.
    pub fn at(program_dir: PathBuf) -> Result<Self, NotInstalled> {
        Ok(Self {
            program_dir,
            run_as: rustix::process::getuid().is_root().then(postgres_uid_and_gid).transpose()?,
        })
    }

    /// Whether the commands run as another user. If so, that user needs access to the server's directory.
    #[must_use]
    pub const fn runs_as_other_user(&self) -> bool {
        self.run_as.is_some()
    }

    /// Changes the owner of `path` to the `postgres` user if the commands run as that user. Otherwise it does nothing.
    pub fn chown_to_server_user(&self, path: &Path) -> io::Result<()> {
        self.run_as.map_or(Ok(()), |(uid, gid)| chown(path, Some(uid), Some(gid)))
    }

    /// Builds a command that runs the Postgres program named `program`, with `directory` as its working directory.
    #[must_use]
    pub fn command(&self, program: &str, directory: &Path) -> Command {
        let mut command = Command::new(self.program_dir.join(program));
        command.current_dir(directory).env("HOME", directory).env("LC_ALL", "C");
        if let Some((uid, gid)) = self.run_as {
            command.uid(uid).gid(gid);
        }
        command
    }

    /// Builds the command that runs the server on a loopback port.
    #[must_use]
    pub fn server_command(&self, directory: &Path, port: u16) -> Command {
        let mut command = self.command("postgres", directory);
        command.arg("-D").arg(directory.join("data"));
        command.args(["-p", &port.to_string(), "-c", "listen_addresses=127.0.0.1"]);
        command
    }
}

fn postgres_uid_and_gid() -> Result<(u32, u32), NotInstalled> {
    let users = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let line = users.lines().find(|line| line.starts_with("postgres:")).unwrap_or_default();
    let numeric_field = |index| line.split(':').nth(index)?.parse().ok();
    numeric_field(2).zip(numeric_field(3)).ok_or_else(|| NotInstalled {
        what: "the user postgres".to_owned(),
        cause: "Postgres refuses to run as root".to_owned(),
        package: "postgresql",
    })
}
