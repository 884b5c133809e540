//! Builds the keys of the session store. A key consists of a scope (usually a session's id), an epoch and a file name. Journals
//! hold a session's conversation, and git packs hold its files.

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};
use stratavore_checkpoint::Pack;
use stratavore_proto::v1::{Epoch, StoreKey};

pub const JOURNAL: &str = "journal";
/// Prefixes of file names: a git pack, a description of stored repository history, and a person's settings for a coding agent.
pub const PACK: &str = "pack.";
pub const HISTORY: &str = "history.";
pub const SETTINGS_PREFIX: &str = "home.";
/// The prefix of a long piece of a message that waits for the session.
pub const MESSAGE: &str = "message.";
/// The file of an upload with a git pack of new commits, and the prefix of its copy in a session's scope.
pub const UPDATE: &str = "update";
/// The file that says who has begun to import a session.
pub const IMPORTER: &str = "importer";
/// Prefixes of the scopes that are not sessions: a project's shared objects, and data uploaded for a new session to start from.
pub const PROJECT: &str = "project.";
pub const UPLOAD_PREFIX: &str = "seed.";
/// The prefix of a scope that holds one image of a message. The session need not exist yet.
pub const IMAGE_PREFIX: &str = "image.";

const INDEX_BITS: u32 = 48;

/// Packs an epoch into the single number that the store uses, preserving order. Number 0 holds the data that a session was created with.
#[must_use]
pub const fn pack_epoch(epoch: Epoch) -> u64 {
    epoch.incarnation << INDEX_BITS | epoch.index
}

/// The inverse of [`pack_epoch`].
#[must_use]
pub const fn unpack_epoch(number: u64) -> Epoch {
    Epoch { incarnation: number >> INDEX_BITS, index: number & ((1 << INDEX_BITS) - 1) }
}

/// The key of the journal that one epoch of a session writes.
#[must_use]
pub fn journal(scope: &str, epoch: u64) -> StoreKey {
    StoreKey { scope: scope.into(), epoch, file: JOURNAL.into() }
}

/// The key of a file that belongs to the scope as a whole, not to one epoch.
#[must_use]
pub fn object(scope: &str, file: &str) -> StoreKey {
    StoreKey { scope: scope.into(), epoch: 0, file: file.into() }
}

/// The session's own copy of the commits that were uploaded to the scope `upload`.
#[must_use]
pub fn update(session: &str, upload: &str) -> StoreKey {
    object(session, &with_content_hash(&format!("{UPDATE}."), upload.as_bytes()))
}

/// `name` is a UUID of version 7 with the file's ending.
#[must_use]
pub fn image(name: &str) -> StoreKey {
    object(&format!("{IMAGE_PREFIX}{name}"), "content")
}

/// An object that the sessions of a project share.
#[must_use]
pub fn project_object(project: &str, file: &str) -> StoreKey {
    object(&format!("{PROJECT}{project}"), file)
}

/// The key of a git pack: in the project's scope if its sessions share the pack, otherwise in `scope`.
#[must_use]
pub fn pack(scope: &str, project: &str, pack: &Pack) -> StoreKey {
    let file = format!("{PACK}{}.{}", pack.name, pack.copy);
    if pack.shared { project_object(project, &file) } else { object(scope, &file) }
}

/// The file name prefix of the memory files that a coding agent keeps for `person`.
#[must_use]
pub fn memory_prefix(person: &str) -> String {
    with_content_hash("memory.", person.as_bytes()) + "."
}

/// Like [`memory_prefix`], for what sandboxes write. Only sandboxes read it (rule X1 in docs/internals/protocol.md).
#[must_use]
pub fn sandbox_memory_prefix(person: &str) -> String {
    with_content_hash("memory.sandbox.", person.as_bytes()) + "."
}

/// The feature of a host that has an environment for these `inputs`. `person` is empty for one from the base branch, which also has
/// the feature with empty `inputs`.
#[must_use]
pub fn environment_feature(project: &str, person: &str, inputs: &str) -> String {
    with_content_hash("environment:", [project, person, inputs].join("\n").as_bytes())
}

/// Returns `prefix` followed by a hash of `content`, so that two writers of one name always write the same bytes.
#[must_use]
pub fn with_content_hash(prefix: &str, content: &[u8]) -> String {
    format!("{prefix}{}", HEXLOWER.encode(&Sha256::digest(content)[..16]))
}
