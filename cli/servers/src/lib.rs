//! Builds the commands that run a separate Postgres or RabbitMQ server for Stratavore, using the programs that are installed on
//! this machine. Each server listens on loopback and has its own directory, so it does not interfere with the system's services.
//! The caller starts and stops the processes: `stratavore up` leaves them running, and tests kill them.

mod postgres;
mod rabbitmq;

use std::path::{Path, PathBuf};

pub use postgres::Postgres;
pub use rabbitmq::{ErlangNode, Rabbitmq};

/// The error for a program or Unix user that is missing because its package is not installed.
#[derive(Debug, thiserror::Error)]
#[error("{what} is missing")]
pub struct NotInstalled {
    /// What is missing, such as "the program initdb".
    what: String,
    /// An explanation for the user, such as where the program was searched for.
    pub cause: String,
    /// The name of the Debian package to install.
    pub package: &'static str,
}

/// Returns the directory `base/VERSION/subdir` of the newest installed version that has `program` in that directory.
fn newest_program_dir(
    base: &Path,
    subdir: &str,
    program: &str,
    package: &'static str,
) -> Result<PathBuf, NotInstalled> {
    let versions = std::fs::read_dir(base).into_iter().flatten().flatten();
    let candidates =
        versions.map(|entry| entry.path().join(subdir)).filter(|path| path.join(program).exists());
    let version_numbers = |path: &PathBuf| -> Vec<u64> {
        path.to_string_lossy().split(|c: char| !c.is_ascii_digit()).filter_map(|n| n.parse().ok()).collect()
    };
    candidates.max_by_key(version_numbers).ok_or_else(|| NotInstalled {
        what: format!("the program {program}"),
        cause: format!("it was not found under {}", base.display()),
        package,
    })
}

/// Returns the directory that holds the `program` of a search path. Links are followed, since its siblings are needed too.
fn program_dir_on(path: &std::ffi::OsStr, program: &str) -> Option<PathBuf> {
    let file = std::env::split_paths(path).find_map(|dir| dir.join(program).canonicalize().ok())?;
    file.parent().map(Path::to_path_buf)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_on_the_path_leads_to_the_programs_own_directory() {
        let links = tempfile::tempdir().unwrap();
        let programs = tempfile::tempdir().unwrap();
        let path = std::env::join_paths([Path::new("/nowhere"), links.path()]).unwrap();
        std::os::unix::fs::symlink(programs.path().join("initdb"), links.path().join("initdb")).unwrap();
        assert_eq!(program_dir_on(&path, "initdb"), None);
        std::fs::write(programs.path().join("initdb"), "").unwrap();
        assert_eq!(program_dir_on(&path, "initdb"), programs.path().canonicalize().ok());
    }

    #[test]
    fn the_newest_version_that_has_the_program_is_chosen() {
        let base = tempfile::tempdir().unwrap();
        let find = || newest_program_dir(base.path(), "bin", "initdb", "postgresql");
        assert_eq!(find().unwrap_err().to_string(), "the program initdb is missing");
        for file in ["9.6/bin/initdb", "15/bin/initdb", "17/bin/psql"] {
            stratavore_settings::write::replace_private(&base.path().join(file), b"").unwrap();
        }
        assert_eq!(find().unwrap(), base.path().join("15/bin"));
    }
}
