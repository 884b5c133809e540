//! Handles the gRPC calls that a runner makes without a login. The runner sends them to its host's agent, which forwards them to a node
//! and states which runner made them. A runner can reach only the methods that [`dispatch`] lists.

use prost::Message;
use stratavore_model::{HostId, Rejected};
use stratavore_proto::v1::{RunnerAnswer, RunnerCall};
use tonic::Status;

use crate::api::Api;
use crate::api::error::ApiError;
use crate::api::for_runner::needs_login;
use crate::convert::id;

/// Executes a call that the agent of `host` has forwarded. The gRPC status is returned as trailers, in text form.
pub(crate) async fn answer(api: &Api, host: HostId, call: RunnerCall) -> RunnerAnswer {
    let (response, status) = match Box::pin(dispatch(api, host, call)).await {
        Ok(response) => (Some(response.into()), Status::ok("")),
        Err(error) => (None, error.into()),
    };
    let mut headers = http::HeaderMap::new();
    status.add_header(&mut headers).ok();
    let trailers =
        headers.iter().filter_map(|(name, value)| Some((name.to_string(), value.to_str().ok()?.into())));
    RunnerAnswer { response, trailers: trailers.collect() }
}

async fn dispatch(api: &Api, host: HostId, call: RunnerCall) -> Result<Vec<u8>, ApiError> {
    // The epoch says which start of the runner is calling.
    let caller =
        api.authenticate_runner(host, &call.runner, id::epoch_of(call.epoch.unwrap_or_default())).await?;
    let unreadable = |error: prost::DecodeError| {
        Rejected::bad_argument("request", error.to_string(), "update stratavore on the host")
    };
    macro_rules! call_api {
        ($function:ident) => {{
            let request = Message::decode(call.request).map_err(unreadable)?;
            Ok(Box::pin(api.$function(caller, request)).await?.encode_to_vec())
        }};
    }
    match call.path.strip_prefix("/stratavore.v1.").unwrap_or_default() {
        "ProjectService/ListProjects" => call_api!(list_projects_for),
        "RunnerService/LaunchRunners" => call_api!(launch_runners_for),
        "RunnerService/KillRunners" => call_api!(kill_runners_for),
        "SessionService/ListSessions" => call_api!(list_sessions_for),
        "SessionService/GetSession" => call_api!(get_session_for),
        "SessionService/UseStore" => call_api!(use_store_for),
        "TerminalService/SendInput" => call_api!(send_input_for),
        other => Err(needs_login(&format!("call {}", other.escape_debug())).into()),
    }
}
