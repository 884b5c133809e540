//! Support for compatibility tests, which check that scripts and data from a release work with every later version.
//! `stratavore-chaos record` saves a release's interface and data in a directory below `chaos/releases`, and the tests
//! check all those directories.

pub mod automation;
pub mod changes;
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

/// The directory of the newest release. Only it has a record of the interface.
#[must_use]
pub fn newest() -> PathBuf {
    all().pop().unwrap_or_default()
}

/// The directories of the releases that have sessions, which came with the second.
#[must_use]
pub fn with_sessions() -> Vec<PathBuf> {
    all().split_off(1)
}

/// The records of the scenario in [`automation`].
#[must_use]
pub fn automation_records() -> Vec<PathBuf> {
    records_named(automation::DIRECTORY)
}

/// The records of the scenario in [`team`].
#[must_use]
pub fn team_records() -> Vec<PathBuf> {
    records_named(team::DIRECTORY)
}

/// The records of the scenario in [`unattended`].
#[must_use]
pub fn unattended_records() -> Vec<PathBuf> {
    records_named(unattended::DIRECTORY)
}

/// The records of the scenario in [`changes`].
#[must_use]
pub fn changes_records() -> Vec<PathBuf> {
    records_named(changes::DIRECTORY)
}

/// Every release has the record, from the one that added its scenario on.
fn records_named(name: &str) -> Vec<PathBuf> {
    let records = all().into_iter().map(|release| release.join(name));
    let found = Vec::from_iter(records.skip_while(|record| !record.exists()));
    assert!(!found.is_empty(), "no release in chaos/releases has the record {name}");
    found
}
