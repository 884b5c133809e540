//! API calls that this node makes to other nodes on behalf of its own callers.

use stratavore_model::NodeId;
use stratavore_proto::v1::cluster_service_client::ClusterServiceClient;
use stratavore_proto::v1::history_service_client::HistoryServiceClient;
use stratavore_proto::v1::{
    CheckHealthRequest, CheckHealthResponse, GetStatusRequest, GetStatusResponse, HandOverRequest,
    ReadOptions,
};

use crate::api::REQUEST_BYTES_MAX;
use crate::api::error::ApiError;
use crate::grpc::status;
use crate::peer::channels::Channels;

/// The size limit of a status response. One that lists 20,000 hosts is under 10 MiB.
const STATUS_BYTES_MAX: usize = 16 * REQUEST_BYTES_MAX;

impl Channels {
    /// Asks `leader` to transfer leadership to `node` (0 = any voter); returns the new leader.
    ///
    /// # Errors
    /// The leader's refusal, or that it was not reached.
    pub(crate) async fn hand_over(&self, leader: NodeId, node: u64) -> Result<u64, ApiError> {
        let channel = self.channel(leader).map_err(|error| ApiError::Internal(error.to_string()))?;
        let answer = ClusterServiceClient::new(channel).hand_over(HandOverRequest { node }).await;
        Ok(answer.map_err(status::relayed)?.into_inner().leader)
    }

    /// The status that `node` reports for itself.
    pub(crate) async fn status(&self, node: NodeId) -> Option<GetStatusResponse> {
        let mut client =
            ClusterServiceClient::new(self.channel(node).ok()?).max_decoding_message_size(STATUS_BYTES_MAX);
        // The node answers from its own state, without waiting for a quorum and without asking other nodes.
        let request = GetStatusRequest { read: Some(ReadOptions { stale: true }), local: true };
        Some(client.get_status(request).await.ok()?.into_inner())
    }

    /// Asks `node` for the health of Postgres and RabbitMQ.
    pub(crate) async fn health(
        &self,
        node: NodeId,
        request: CheckHealthRequest,
    ) -> Option<CheckHealthResponse> {
        let mut client = HistoryServiceClient::new(self.channel(node).ok()?);
        Some(client.check_health(request).await.ok()?.into_inner())
    }
}
