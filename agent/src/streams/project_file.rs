//! Reads `.stratavore.yaml` in a directory of this host, for a launch that is not committed yet.

use std::path::Path;

use stratavore_proto::v1;
use stratavore_proto::v1::host_stream_reply::Reply;
use stratavore_settings::project::ProjectFile;
use stratavore_settings::quotas::Quota;

use super::{StreamFailure, Writer};

pub(super) async fn serve(wish: v1::ProjectFileStream, writer: &mut Writer) -> Result<(), StreamFailure> {
    let reply = tokio::task::spawn_blocking(move || read(wish.directory.as_ref())).await;
    writer.write(Reply::ProjectFile(reply.map_err(|_| StreamFailure::Closed)?)).await
}

fn read(directory: &Path) -> v1::ProjectFileReply {
    // One that cannot be entered is for the start to complain about.
    if !directory.is_absolute() || !directory.join(".").is_dir() {
        return v1::ProjectFileReply::default();
    }
    let reply = v1::ProjectFileReply { has_directory: true, ..Default::default() };
    match ProjectFile::read(directory) {
        Err(error) => v1::ProjectFileReply { error, ..reply },
        Ok(read) => {
            let [max_runners, max_cpu_milli, max_memory_bytes, max_tokens_per_day] =
                Quota::ALL.map(|quota| read.quota(quota));
            let ProjectFile { description, model, max_tokens, warnings, .. } = read;
            let file = v1::ProjectFile {
                max_runners,
                max_cpu_milli,
                max_memory_bytes,
                max_tokens_per_day,
                description,
                model,
                max_tokens,
            };
            v1::ProjectFileReply { file: Some(file), warnings, ..reply }
        }
    }
}
