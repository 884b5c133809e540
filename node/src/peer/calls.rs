//! API calls that this node makes to other nodes on behalf of its own callers.

use stratavore_model::NodeId;
use stratavore_proto::v1::cluster_service_client::ClusterServiceClient;
use stratavore_proto::v1::history_service_client::HistoryServiceClient;
use stratavore_proto::v1::{
    CheckHealthRequest, CheckHealthResponse, GetStatusRequest, GetStatusResponse, HandOverRequest,
    ReadOptions,
};

use crate::error::ApiError;
use crate::error::status;
use crate::limits::REQUEST_BYTES_MAX;
use crate::peer::channels::Channels;

/// The size limit of a status response. It is 16 MiB, which leaves room: a response with 20,000 hosts is under 10 MiB.
const STATUS_BYTES_MAX: usize = 16 * REQUEST_BYTES_MAX;

impl Channels {
    /// Asks `leader` to transfer leadership to `node` (0 means any voter), and returns the id of the new leader.
    ///
    /// # Errors
    /// Fails if the leader refuses or cannot be reached.
    pub(crate) async fn request_leadership_transfer(
        &self,
        leader: NodeId,
        node: u64,
    ) -> Result<u64, ApiError> {
        let channel = self.channel(leader).map_err(|error| ApiError::Internal(error.to_string()))?;
        let answer = ClusterServiceClient::new(channel).hand_over(HandOverRequest { node }).await;
        Ok(answer.map_err(status::to_api_error)?.into_inner().leader)
    }

    /// Asks `node` for its own status. Returns `None` if the call fails.
    pub(crate) async fn fetch_status(&self, node: NodeId) -> Option<GetStatusResponse> {
        let mut client =
            ClusterServiceClient::new(self.channel(node).ok()?).max_decoding_message_size(STATUS_BYTES_MAX);
        // The node answers from its own state, without waiting for a quorum and without asking other nodes.
        let request = GetStatusRequest { read: Some(ReadOptions { stale: true }), local: true };
        Some(client.get_status(request).await.ok()?.into_inner())
    }

    /// Asks `node` for the health of Postgres and RabbitMQ, which receive the cluster's events. Returns `None` if the call fails.
    pub(crate) async fn fetch_health(
        &self,
        node: NodeId,
        request: CheckHealthRequest,
    ) -> Option<CheckHealthResponse> {
        let mut client = HistoryServiceClient::new(self.channel(node).ok()?);
        Some(client.check_health(request).await.ok()?.into_inner())
    }
}
