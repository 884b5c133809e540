//! Sends a host a request about its environments, through the node that it is connected to.

use stratavore_model::{Actor, HostId, HostRecord, HostState, NodeId};
use stratavore_proto::v1::{EnvironmentsReply, host_stream_reply, stream_header};
use stratavore_raft::Handle;

use crate::hub::Hub;
use crate::hub::relay::RelayError;
use crate::peer::channels::Channels;
use crate::peer::terminal::HostRoute;

pub(crate) fn keeps_environments(host: &HostRecord) -> bool {
    matches!(host.state, HostState::Ready | HostState::Unreachable)
}

#[derive(Clone)]
pub(crate) struct EnvironmentCalls {
    pub(crate) node: NodeId,
    pub(crate) raft: Handle,
    pub(crate) hub: Hub,
    pub(crate) channels: Channels,
}

impl EnvironmentCalls {
    /// Returns `None` if the host is away, or gives no usable answer in time.
    pub(crate) async fn ask(
        &self,
        host: HostId,
        caller: &Actor,
        request: stream_header::Request,
    ) -> Option<EnvironmentsReply> {
        let (route, _) = self.raft.read(|state| {
            let host = state.host(host).filter(|host| host.state == HostState::Ready)?;
            HostRoute::for_host(host, self.node, &self.hub, &self.channels)
        })?;
        let call = Box::pin(async {
            let (_requests, replies) = route.open(host, caller, request).await?;
            match replies.single_reply().await? {
                host_stream_reply::Reply::Environments(reply) => Ok(reply),
                _ => Err(RelayError::UnexpectedReply),
            }
        });
        call.await
            .inspect_err(|error| tracing::info!(%host, %error, "a request about environments has failed"))
            .ok()
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn hosts_and_the_state_give_an_environment_the_same_feature() {
        for inputs in (0..64).map(|length| "i".repeat(length)) {
            assert_eq!(
                stratavore_model::session::start::environment_feature("web", "user/a", &inputs),
                stratavore_journal::names::environment_feature("web", "user/a", &inputs)
            );
        }
    }
}
