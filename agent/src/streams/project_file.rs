//! Reads `.stratavore.yaml` from a directory of this host. The file holds a project's settings, such as its quotas. A cluster
//! node asks the host agent for the file when a user launches a runner in that directory.

use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use stratavore_proto::v1;
use stratavore_proto::v1::host_stream_reply::Reply;
use stratavore_settings::project::ProjectFile;
use stratavore_settings::quotas::Quota;

use super::{StreamFailure, Writer};
use crate::sessions::Sessions;

/// Answers a node's request for the file.
pub(super) async fn serve(
    request: v1::ProjectFileStream,
    writer: &mut Writer,
    sessions: &Sessions,
) -> Result<(), StreamFailure> {
    // The private directories are the host agent's data directory and the one set by `agent.accounts_dir`. The latter holds the
    // home directories and session files of isolated runners.
    let private_dirs = sessions.private_dirs();
    let reply =
        tokio::task::spawn_blocking(move || read_project_file(request.directory.as_ref(), &private_dirs))
            .await;
    writer.write(Reply::ProjectFile(reply.map_err(|_| StreamFailure::Closed)?)).await
}

/// Reads `.stratavore.yaml` in `directory`. The reply is empty if `directory` is missing, relative, or inside one of
/// `private_dirs`. The host agent refuses to read those private directories on behalf of a user.
fn read_project_file(directory: &Path, private_dirs: &[PathBuf]) -> v1::ProjectFileReply {
    let opened =
        rustix::fs::open(directory, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
    let Some(opened) = opened.ok().filter(|_| directory.is_absolute()) else {
        return v1::ProjectFileReply::default();
    };
    // The directory is accessed through its descriptor, so that no symlink can be changed between the check and the read.
    let directory = &PathBuf::from(format!("/proc/self/fd/{}", opened.as_raw_fd()));
    let is_private = |real_path: PathBuf| {
        private_dirs.iter().flat_map(|dir| dir.canonicalize()).any(|dir| real_path.starts_with(dir))
    };
    // A directory that cannot be entered is not an error here. The error is reported later, when the runner starts.
    if directory.read_link().map_or(true, is_private) || !directory.join(".").is_dir() {
        return v1::ProjectFileReply::default();
    }
    let reply = v1::ProjectFileReply { has_directory: true, ..Default::default() };
    match ProjectFile::read(directory) {
        Err(error) => v1::ProjectFileReply { error, ..reply },
        Ok(parsed) => {
            let [max_runners, max_cpu_milli, max_memory_bytes, max_tokens_per_day] =
                Quota::ALL.map(|quota| parsed.quota(quota));
            let ProjectFile { description, model, max_tokens, warnings, .. } = parsed;
            let file = v1::ProjectFile {
                max_runners,
                max_cpu_milli,
                max_memory_bytes,
                max_tokens_per_day,
                description,
                model,
                max_tokens,
                is_missing: stratavore_settings::project::lacks_setup(directory),
            };
            v1::ProjectFileReply { file: Some(file), warnings, ..reply }
        }
    }
}
