//! Refuses a cluster that is too old for this program. Its nodes would silently ignore what they do not know, such as a cost limit.

use stratavore_proto::release::{self, OLDEST_CLUSTER_VERSION, OLDEST_SUPPORTED};
use stratavore_proto::v1::{GetStatusRequest, GetStatusResponse, Host, ReadOptions};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::errors::{Exit, Failure};
use crate::remedy::{Advice, Remedy};

/// Why this program cannot work with a cluster.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Unsupported {
    Node { id: u64, release: String },
    ClusterVersion(u32),
}

impl Unsupported {
    pub(crate) fn find(status: &GetStatusResponse) -> Option<Self> {
        if !release::is_supported(&status.version) {
            return Some(Self::Node { id: status.answered_by, release: status.version.clone() });
        }
        // This rules out older nodes. Their recorded releases do not, since those lag behind a restart.
        if status.cluster_version >= OLDEST_CLUSTER_VERSION {
            return None;
        }
        Some(match status.nodes.iter().find(|node| !release::is_supported(&node.version)) {
            Some(node) => Self::Node { id: node.id, release: node.version.clone() },
            None => Self::ClusterVersion(status.cluster_version),
        })
    }

    pub(crate) fn cause(&self) -> String {
        match self {
            Self::Node { id, release } => {
                format!(
                    "node {id} runs release {release}, and the oldest supported release is {OLDEST_SUPPORTED}"
                )
            }
            Self::ClusterVersion(version) => format!(
                "the cluster was not finalized: its version is {version}, and the oldest supported version is {OLDEST_CLUSTER_VERSION}"
            ),
        }
    }

    pub(crate) fn next_step(&self) -> Advice {
        match self {
            Self::Node { .. } => Remedy::UpgradeNodes.into(),
            Self::ClusterVersion(_) => Remedy::Finalize.into(),
        }
    }
}

impl From<Unsupported> for Failure {
    fn from(unsupported: Unsupported) -> Self {
        Self::new(Exit::Conflict, format!("the cluster is too old for release {}", release::CURRENT))
            .cause(unsupported.cause())
            .advise(unsupported.next_step())
    }
}

/// Whether nodes of this release refuse the host. One that has never connected has reported no release.
pub(crate) fn is_unsupported_host(host: &Host) -> bool {
    !host.agent_version.is_empty() && !release::is_supported(&host.agent_version)
}

/// Asks the node at the other end of `channel` for a status with the cluster's version.
pub(super) async fn ask(channel: Channel) -> Result<Option<GetStatusResponse>, Status> {
    let fetch = async |local| {
        let request = GetStatusRequest { read: Some(ReadOptions { stale: true }), local };
        super::cluster(channel.clone()).get_status(request).await.map(tonic::Response::into_inner)
    };
    // For a local status the node calls no other node.
    let mut status = match fetch(true).await {
        // Somebody who may not read the status can change no project. The call itself tells them what they lack.
        Err(refusal) if matches!(refusal.code(), Code::PermissionDenied | Code::Unimplemented) => {
            return Ok(None);
        }
        answer => answer?,
    };
    // A node of release 0.6.0 has the cluster's version only in its full status.
    if status.cluster_version == 0 && release::is_supported(&status.version) {
        status = fetch(false).await?;
    }
    Ok(Some(status))
}

#[cfg(test)]
mod tests {
    use stratavore_proto::v1::Node;

    use super::*;

    #[test]
    fn an_old_node_or_cluster_version_is_unsupported() {
        let node = |id, release: &str| Some(Unsupported::Node { id, release: release.into() });
        // The answering node's release, the recorded release of node 2, and the cluster's version.
        let cases = [
            (release::CURRENT, release::CURRENT, 11, None),
            (release::CURRENT, "0.5.0", 11, None),
            (release::CURRENT, "0.6.0", 10, None),
            ("0.6.0", "0.6.0", 10, None),
            ("1.0.0", "1.0.0", 12, None),
            ("0.6.0", "0.6.0", 9, Some(Unsupported::ClusterVersion(9))),
            ("0.6.0", "0.5.0", 9, node(2, "0.5.0")),
            ("0.5.0", "0.6.0", 9, node(1, "0.5.0")),
            ("0.1.0", "0.1.0", 0, node(1, "0.1.0")),
        ];
        for (own, other, cluster_version, expected) in cases {
            let other = Node { id: 2, version: other.into(), ..Default::default() };
            let status = GetStatusResponse {
                answered_by: 1,
                version: own.into(),
                nodes: vec![other],
                cluster_version,
                ..Default::default()
            };
            assert_eq!(Unsupported::find(&status), expected, "{status:?}");
        }
    }

    #[test]
    fn the_refusal_is_a_conflict_that_names_the_upgrade_step() {
        for unsupported in
            [Unsupported::Node { id: 1, release: "0.5.0".into() }, Unsupported::ClusterVersion(9)]
        {
            let failure = Failure::from(unsupported);
            assert_eq!(failure.exit_status(), Exit::Conflict);
            assert!(failure.into_report().next.contains("stratavore cluster finalize"));
        }
    }

    #[test]
    fn a_host_is_unsupported_only_if_it_has_reported_an_old_release() {
        for (release, expected) in [("", false), ("0.5.0", true), ("0.6.0", false), (release::CURRENT, false)]
        {
            let host = Host { agent_version: release.into(), ..Default::default() };
            assert_eq!(is_unsupported_host(&host), expected, "{release}");
        }
    }
}
