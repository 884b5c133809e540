//! The `ListDestinations` call.

use stratavore_journal::conversation;
use stratavore_proto::v1::{DestinationUse, ListDestinationsRequest, ListDestinationsResponse};

use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::error::ApiError;

const DESTINATIONS_MAX: usize = 500;

impl Api {
    pub(crate) async fn list_destinations(
        &self,
        caller: Authorized<Operate>,
        request: ListDestinationsRequest,
    ) -> Result<ListDestinationsResponse, ApiError> {
        let session = self.get_session_checked(&caller, request.session).await?;
        let mut destinations = Vec::new();
        for (destination, traffic) in Box::pin(conversation::traffic(&self.sessions, &session.id)).await? {
            let (connections, refused) = (traffic.connections, traffic.refused);
            destinations.push(DestinationUse { destination, connections, refused, reason: traffic.reason });
        }
        destinations.sort_by_key(|used| used.refused == 0);
        destinations.truncate(DESTINATIONS_MAX);
        Ok(ListDestinationsResponse { destinations })
    }
}
