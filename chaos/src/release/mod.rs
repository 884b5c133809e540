//! Release compatibility: anything written against a release or stored by it works with every later version. Each release has a
//! directory below `chaos/releases`, created by its own programs (`stratavore-chaos record`), and the tests open and compare all of
//! them.

pub mod first;
pub mod life;
pub mod promises;
pub mod record;
pub mod stored;

mod grammar;
mod rpcs;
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
    assert!(!found.is_empty(), "no release has left anything");
    found.sort();
    found
}
