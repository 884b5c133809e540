//! Finds out before a move or drain whether the sessions' work can be stored, so that apply decides on fresh reports (rule S12 in
//! docs/internals/protocol.md).

use std::time::Duration;

use futures::StreamExt;
use stratavore_model::state::query;
use stratavore_model::{Actor, SessionRecord, State};
use stratavore_proto::v1::{self, stream_header, tunnel_open};
use uuid::Uuid;

use crate::api::Api;

/// Well below the time after which the command line tries another node. If a slower checkpoint fails, the session waits before it
/// starts on its new host.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(2);
const CHECKPOINTS_AT_ONCE: usize = 16;

/// The sessions that ran last on the host with this name or id.
pub(super) fn sessions_on<'a>(
    state: &'a State,
    host: &str,
) -> impl Iterator<Item = &'a SessionRecord> + use<'a> {
    query::resolve_host(state, host).ok().into_iter().flat_map(|host| state.sessions_last_on(host.id))
}

impl Api {
    /// Asks the sessions' hosts for a checkpoint. A host reports the outcome in the session's summary before it answers.
    pub(super) async fn checkpoint_before_leaving(&self, person: &Actor, sessions: Vec<Uuid>) {
        let all =
            futures::stream::iter(sessions).for_each_concurrent(CHECKPOINTS_AT_ONCE, |session| async move {
                self.ask_for_checkpoint(person, session).await;
            });
        tokio::time::timeout(CHECKPOINT_TIMEOUT, Box::pin(all)).await.ok();
    }

    async fn ask_for_checkpoint(&self, person: &Actor, session: Uuid) -> Option<()> {
        let host = self.raft.read(|state| {
            let row = state.session(session)?;
            let (point, owner) = (row.resume_point?, row.owning_runner(state)?);
            (owner.epoch == Some(point.epoch) && owner.lost.is_none()).then_some(point.host)
        })?;
        let open = v1::TunnelOpen {
            preview_server: None,
            session_id: session.to_string(),
            purpose: Some(tunnel_open::Purpose::Checkpoint(true)),
        };
        let tunnel = v1::TunnelStream { open: Some(open), person: person.to_string(), ..Default::default() };
        let (route, _) = self.route_to(host)?;
        let (_requests, mut replies) =
            route.open(host, person, stream_header::Request::Tunnel(tunnel)).await.ok()?;
        while replies.next().await.ok()?.is_some() {}
        Some(())
    }
}
