//! Chooses the directory for the Unix sockets of the host agent and of its shims. `stratavore-agent run` records the chosen path
//! in a file in the host agent's data directory, so that `stratavore-agent stop` can find the sockets.

use std::path::PathBuf;

use stratavore_settings::dirs;
use tracing::warn;

use crate::data_dir::DataDir;
use crate::data_dir::membership::Membership;
use crate::program::failure::{Code, Failure};
use crate::runner::{HostCapabilities, Launcher};

/// Returns the socket directory for a host agent that is starting. The recorded directory is reused if it exists and only this
/// Unix user can access it. Otherwise the default directory is chosen and recorded. `membership` holds the identity that this
/// host got when it joined the cluster.
pub(crate) fn socket_dir(data_dir: &DataDir, membership: &Membership) -> Result<PathBuf, Failure> {
    let previous = recorded_socket_dir(data_dir);
    if let Some(previous) = previous.as_ref().filter(|previous| dirs::is_private(previous)) {
        return Ok(previous.clone());
    }
    let chosen = default_socket_dir(membership)?;
    let text = chosen.to_string_lossy();
    let record_file = data_dir.socket_dir_path_file();
    if let Err(error) = stratavore_settings::write::replace_private(&record_file, text.as_bytes()) {
        warn!(%error, "the socket directory cannot be recorded; `stratavore-agent stop` might not find the sockets");
    }
    Ok(chosen)
}

/// Reads the path that the host agent has recorded in the file `sockets` of the data directory.
pub(crate) fn recorded_socket_dir(data_dir: &DataDir) -> Option<PathBuf> {
    std::fs::read_to_string(data_dir.socket_dir_path_file()).ok().map(|text| PathBuf::from(text.trim_end()))
}

/// Returns the directory to use if none is recorded. Its name includes a short hash of the host id (`host_scope`), so that
/// several host agents on one machine get different directories.
pub(crate) fn default_socket_dir(membership: &Membership) -> Result<PathBuf, Failure> {
    dirs::socket_dir(&dirs::host_scope(&membership.host_id)).map_err(|error| {
        Failure::from_error(
            Code::Generic,
            &error,
            "check XDG_RUNTIME_DIR, or the permissions of /run and /tmp",
        )
    })
}

/// Builds the launcher that starts this host's shims and reconnects to them. This also sets up the cgroups that limit the
/// commands, if the host supports that.
pub(crate) fn build_launcher(membership: &Membership, socket_dir: PathBuf) -> Launcher {
    Launcher::new(HostCapabilities::prepare(&dirs::host_scope(&membership.host_id)), socket_dir)
}
