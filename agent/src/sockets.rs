//! Chooses the directory for the Unix sockets of the agent and of its *shims*, the processes that own the runners' terminals. The
//! choice is recorded in the data directory, so that the commands `run` and `stop` agree on it.

use std::path::PathBuf;

use stratavore_settings::dirs;
use tracing::warn;

use crate::data_dir::DataDir;
use crate::failure::{Code, Failure};
use crate::membership::Membership;
use crate::runner::{Host, Launcher};

/// The socket directory for a starting agent: the previous one, as long as it exists and is private to this user.
pub(crate) fn socket_dir(dir: &DataDir, membership: &Membership) -> Result<PathBuf, Failure> {
    let previous = recorded_socket_dir(dir);
    if let Some(previous) = previous.as_ref().filter(|previous| dirs::is_private(previous)) {
        return Ok(previous.clone());
    }
    let chosen = default_socket_dir(membership)?;
    let text = chosen.to_string_lossy();
    let record_file = dir.sockets();
    if let Err(error) = stratavore_settings::write::replace_private(&record_file, text.as_bytes()) {
        warn!(%error, "the socket directory cannot be recorded; `stop` may look elsewhere");
    }
    Ok(chosen)
}

/// Reads the path that an agent has recorded in the file `sockets` of the data directory.
pub(crate) fn recorded_socket_dir(dir: &DataDir) -> Option<PathBuf> {
    std::fs::read_to_string(dir.sockets()).ok().map(|text| PathBuf::from(text.trim_end()))
}

/// The directory to use if none is recorded. The host scope, derived from the host id, tells the agents of one machine apart.
pub(crate) fn default_socket_dir(membership: &Membership) -> Result<PathBuf, Failure> {
    dirs::socket_dir(&dirs::host_scope(&membership.host_id)).map_err(|error| {
        Failure::of(Code::Generic, &error, "check XDG_RUNTIME_DIR, or the permissions of /run and /tmp")
    })
}

/// Builds the launcher that starts this host's shims and reconnects to them.
pub(crate) fn launcher(membership: &Membership, sockets: PathBuf) -> Launcher {
    Launcher::new(Host::prepare(&dirs::host_scope(&membership.host_id)), sockets)
}
