//! Support for compatibility tests, which check that scripts and data from a release work with every later version.
//! `stratavore-chaos record` saves a release's interface and data in a directory below `chaos/releases`, and the tests
//! check all those directories.

pub mod automation;
pub mod life;
pub mod programs;
pub mod promises;
pub mod record;
pub mod sessions;
pub mod stored;
pub mod team;
pub mod unattended;

mod doors;
pub mod grammar;
mod rpcs;
mod schemas;
mod shapes;

use std::path::{Path, PathBuf};

/// The directories of all releases.
///
/// # Panics
/// When there are none.
#[must_use]
pub fn all() -> Vec<PathBuf> {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("releases");
    let entries = std::fs::read_dir(releases).expect("list the releases").flatten();
    let mut found: Vec<PathBuf> = entries.map(|entry| entry.path()).filter(|path| path.is_dir()).collect();
    assert!(!found.is_empty(), "chaos/releases contains no recorded release");
    found.sort();
    found
}

/// The directories of the releases that have sessions, which came with the second.
#[must_use]
pub fn with_sessions() -> Vec<PathBuf> {
    let found = all().split_off(1);
    assert!(!found.is_empty(), "chaos/releases contains only the first release");
    found
}

/// The records of the scenario in [`automation`], which came with the third release.
#[must_use]
pub fn automation_records() -> Vec<PathBuf> {
    let found = Vec::from_iter(all().iter().skip(2).map(|release| release.join(automation::DIRECTORY)));
    assert!(!found.is_empty(), "chaos/releases lacks the third release");
    found
}

/// The records of the scenario in [`team`], which came with the fourth release.
#[must_use]
pub fn team_records() -> Vec<PathBuf> {
    let found = Vec::from_iter(all().iter().skip(3).map(|release| release.join(team::DIRECTORY)));
    assert!(!found.is_empty(), "chaos/releases lacks the fourth release");
    found
}

/// The records of the scenario in [`unattended`], which came with the fifth release.
#[must_use]
pub fn unattended_records() -> Vec<PathBuf> {
    let found = Vec::from_iter(all().iter().skip(4).map(|release| release.join(unattended::DIRECTORY)));
    assert!(!found.is_empty(), "chaos/releases lacks the fifth release");
    found
}
