//! Where the sockets of an agent and its shims are, which `run` and `stop` have to agree on.

use std::path::PathBuf;

use stratavore_settings::dirs;
use tracing::warn;

use crate::data_dir::DataDir;
use crate::failure::{Code, Failure};
use crate::membership::Membership;
use crate::runner::{Host, Launcher};

/// The socket directory for a starting agent: the previous one, as long as it exists.
pub(crate) fn sockets(dir: &DataDir, membership: &Membership) -> Result<PathBuf, Failure> {
    let before = noted(dir);
    if let Some(before) = before.as_ref().filter(|before| dirs::is_private(before)) {
        return Ok(before.clone());
    }
    let chosen = choose(membership)?;
    let text = chosen.to_string_lossy();
    if let Err(error) = stratavore_settings::write::replace_private(&dir.sockets(), text.as_bytes()) {
        warn!(%error, "the socket directory cannot be recorded; `stop` may look elsewhere");
    }
    Ok(chosen)
}

pub(crate) fn noted(dir: &DataDir) -> Option<PathBuf> {
    std::fs::read_to_string(dir.sockets()).ok().map(|text| PathBuf::from(text.trim_end()))
}

pub(crate) fn choose(membership: &Membership) -> Result<PathBuf, Failure> {
    dirs::socket_dir(&dirs::host_scope(&membership.host_id)).map_err(|error| {
        Failure::of(Code::Generic, &error, "check XDG_RUNTIME_DIR, or the permissions of /run and /tmp")
    })
}

/// Starts and adopts shims of this host.
pub(crate) fn launcher(membership: &Membership, sockets: PathBuf) -> Launcher {
    Launcher::new(Host::prepare(&dirs::host_scope(&membership.host_id)), sockets)
}
