//! Builds the commands that run a private Postgres or RabbitMQ from the installed packages. Each server listens on loopback and
//! has its own directory, so it does not interfere with the system's services. The caller starts and stops the processes:
//! `stratavore up` leaves them running, and tests kill them.

mod postgres;
mod rabbitmq;

use std::path::{Path, PathBuf};

pub use postgres::Postgres;
pub use rabbitmq::{ErlangNode, Rabbitmq};

/// The error for a program or user that is missing because its package is not installed.
#[derive(Debug, thiserror::Error)]
#[error("{what} is missing")]
pub struct Missing {
    what: String,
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
) -> Result<PathBuf, Missing> {
    let versions = std::fs::read_dir(base).into_iter().flatten().flatten();
    let found = versions.map(|entry| entry.path().join(subdir)).filter(|path| path.join(program).exists());
    let version_numbers = |path: &PathBuf| -> Vec<u64> {
        path.to_string_lossy().split(|c: char| !c.is_ascii_digit()).filter_map(|n| n.parse().ok()).collect()
    };
    found.max_by_key(version_numbers).ok_or_else(|| Missing {
        what: format!("the program {program}"),
        cause: format!("it was looked for below {}", base.display()),
        package,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_version_with_a_server_is_taken() {
        let base = tempfile::tempdir().unwrap();
        let find = || newest_program_dir(base.path(), "bin", "initdb", "postgresql");
        assert_eq!(find().unwrap_err().to_string(), "the program initdb is missing");
        for file in ["9.6/bin/initdb", "15/bin/initdb", "17/bin/psql"] {
            stratavore_settings::write::replace_private(&base.path().join(file), b"").unwrap();
        }
        assert_eq!(find().unwrap(), base.path().join("15/bin"));
    }
}
