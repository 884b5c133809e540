//! Names the edits that stay in a project's own directory, because git would hide or filter them (see [`crate::as_committed`]).

use std::collections::BTreeMap;
use std::{fs, io};

use crate::as_committed::Replaced;
use crate::beside::on_disk;
use crate::error::{Result, WithPath};
use crate::location::fingerprint;
use crate::manifest::ByteString;
use crate::store::Store;
use crate::survey::{LeftOutReason, Listing};

/// In the store. It has a hash of each replaced file at the first checkpoint. A short password can be guessed from its hash, so this
/// never leaves the host.
const AT_START_FILE: &str = "replaced-at-start";

/// An edit that was there before the session is the person's own. Any later one may be work, and counts as unsaved.
pub(crate) fn name_edits(store: &Store, replaced: &Replaced, listing: &mut Listing) -> Result<()> {
    let mut now = BTreeMap::new();
    for path in replaced.converted.iter().chain(&replaced.without_edits) {
        now.insert(ByteString(path.clone()), fingerprint(&on_disk(&listing.root, path)));
    }
    let at_start: BTreeMap<ByteString, String> = match fs::read(store.dir.join(AT_START_FILE)) {
        Ok(json) => serde_json::from_slice(&json).unwrap_or_default(),
        Err(_) => {
            let json = serde_json::to_vec(&now).map_err(io::Error::from).with_path(&store.dir)?;
            store.write(AT_START_FILE, &json)?;
            now.clone()
        }
    };
    for path in &replaced.without_edits {
        let reason = if at_start.get(&path[..]) == now.get(&path[..]) {
            LeftOutReason::EarlierPrivateEdit
        } else {
            LeftOutReason::PrivateEdit
        };
        listing.left_out.insert((reason, path.clone()));
    }
    Ok(())
}
