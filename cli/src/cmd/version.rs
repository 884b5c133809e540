//! The `version` command prints this program's version. If a node answers quickly, it also prints that node's version and the
//! cluster's id.

use std::process::ExitCode;
use std::time::Duration;

use serde::Serialize;
use stratavore_proto::v1::{GetStatusRequest, ReadOptions};

use crate::app::App;
use crate::args::Output;
use crate::client;
use crate::errors::{OK, Result};
use crate::view;
use crate::view::json::{self, Object};

/// The timeout is short, so that `version` stays fast when the cluster is down.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Serialize)]
struct VersionJson {
    /// This program's version.
    client: &'static str,
    /// The version of the node that answered.
    node: Option<String>,
    /// The cluster's id.
    cluster: Option<String>,
}

/// Prints the versions.
///
/// # Errors
/// An unreachable node is not an error.
pub(crate) async fn run(app: &App) -> Result<ExitCode> {
    let client_version = env!("CARGO_PKG_VERSION");
    let node_answer = fetch_version_and_cluster_id(app).await.ok();
    if app.output() == Output::Json {
        let (node, cluster) = node_answer.unzip();
        json::print(&Object::new("Version", VersionJson { client: client_version, node, cluster }))?;
        return OK;
    }
    let mut text = format!("stratavore {client_version}\n");
    if let Some((version, cluster)) = node_answer {
        text.push_str(&format!("node       {version} (cluster {cluster})\n"));
    }
    view::print(&text)?;
    OK
}

/// Returns a node's version and the cluster's id.
async fn fetch_version_and_cluster_id(app: &App) -> Result<(String, String)> {
    app.accept_any_release();
    // With `stale: true` the node answers from its own copy of the state, so the call works even if most nodes are down.
    // `local: true` would return only the node's own details, without the cluster's id.
    let request = app.client()?.read_within(NODE_TIMEOUT, "ask for the version", async |channel| {
        client::cluster(channel)
            .get_status(GetStatusRequest { read: Some(ReadOptions { stale: true }), local: false })
            .await
    });
    let status = request.await?;
    Ok((status.version, status.cluster_id))
}
