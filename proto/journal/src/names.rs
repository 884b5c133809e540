//! Scopes and keys.

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};
use stratavore_checkpoint::Pack;
use stratavore_proto::v1::{Epoch, StoreKey};

pub const JOURNAL: &str = "journal";
/// Prefixes of file names.
pub const PACK: &str = "pack.";
pub const HISTORY: &str = "history.";
pub const HOME: &str = "home.";
/// Prefixes of the scopes that are not sessions.
pub const PROJECT: &str = "project.";
pub const SEED: &str = "seed.";

const INDEX_BITS: u32 = 48;

/// An epoch as the store numbers it, in the same order. 0 holds what a session was given at its creation.
#[must_use]
pub const fn number(epoch: Epoch) -> u64 {
    epoch.incarnation << INDEX_BITS | epoch.index
}

/// The inverse of [`number`].
#[must_use]
pub const fn epoch(number: u64) -> Epoch {
    Epoch { incarnation: number >> INDEX_BITS, index: number & ((1 << INDEX_BITS) - 1) }
}

#[must_use]
pub fn journal(scope: &str, epoch: u64) -> StoreKey {
    StoreKey { scope: scope.into(), epoch, file: JOURNAL.into() }
}

#[must_use]
pub fn object(scope: &str, file: &str) -> StoreKey {
    StoreKey { scope: scope.into(), epoch: 0, file: file.into() }
}

/// An object that the sessions of a project share.
#[must_use]
pub fn shared(project: &str, file: &str) -> StoreKey {
    object(&format!("{PROJECT}{project}"), file)
}

#[must_use]
pub fn pack(scope: &str, project: &str, pack: &Pack) -> StoreKey {
    let file = format!("{PACK}{}.{}", pack.name, pack.copy);
    if pack.shared { shared(project, &file) } else { object(scope, &file) }
}

/// The name prefix of a person's memory.
#[must_use]
pub fn memory(person: &str) -> String {
    by_content("memory.", person.as_bytes()) + "."
}

/// A content-addressed name, under which two writers cannot differ.
#[must_use]
pub fn by_content(beginning: &str, content: &[u8]) -> String {
    format!("{beginning}{}", HEXLOWER.encode(&Sha256::digest(content)[..16]))
}
