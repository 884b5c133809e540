//! Checks the input of terminals and tunnels, which reaches a runner without a replicated command.

use stratavore_model::identity::account::{Recipient, check_owner_has_access};
use stratavore_model::{Actor, Rejected, RunnerId, State};
use stratavore_proto::v1::attach_request::Message;
use stratavore_proto::v1::tunnel_open::Purpose;
use stratavore_proto::v1::{AttachRequest, AttachResponse, TunnelOpen};
use stratavore_raft::Handle;
use tokio::sync::mpsc;
use uuid::Uuid;

use crate::error::ApiError;

fn check_owner(state: &State, runner: Option<RunnerId>) -> Result<(), Rejected> {
    runner.and_then(|id| state.runner(id)).map_or(Ok(()), |runner| check_owner_has_access(state, runner))
}

/// A command or a forwarded port can reach the session's model proxy.
pub(super) fn check_tunnel(
    state: &State,
    caller: &Actor,
    session: Uuid,
    open: &TunnelOpen,
) -> Result<(), Rejected> {
    let Some(row) = state.session(session) else { return Ok(()) };
    match open.purpose {
        Some(Purpose::Exec(_)) => {
            row.check_is_no_preview()?;
            Recipient::session(row, state).check_input_from(state, caller)?;
            check_owner(state, row.runner)
        }
        Some(Purpose::Port(_)) => check_owner(state, row.runner),
        _ => Ok(()),
    }
}

/// A filter for an open stream. Once the runner's person has lost access, it answers input with the refusal.
pub(super) fn while_owner_has_access(
    raft: Handle,
    runner: Option<RunnerId>,
    to_client: mpsc::Sender<Result<AttachResponse, ApiError>>,
) -> impl FnMut(&AttachRequest) -> bool + Send + 'static {
    move |request: &AttachRequest| {
        if matches!(request.message, Some(Message::Resize(_) | Message::Answered(_))) {
            return true;
        }
        let Err(refusal) = raft.read(|state| check_owner(state, runner)) else { return true };
        to_client.try_send(Err(refusal.into())).ok();
        false
    }
}
