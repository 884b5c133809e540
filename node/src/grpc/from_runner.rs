//! gRPC calls that a host's agent has taken from one of its runners. The list below is all that a runner can reach.

use prost::Message;
use stratavore_model::{HostId, Rejected};
use stratavore_proto::v1::{RunnerAnswer, RunnerCall};
use tonic::Status;

use crate::api::Api;
use crate::api::error::ApiError;
use crate::api::for_runner::needs_login;
use crate::convert::id;

pub(crate) async fn answer(api: &Api, host: HostId, call: RunnerCall) -> RunnerAnswer {
    let (response, status) = match Box::pin(dispatch(api, host, call)).await {
        Ok(response) => (Some(response.into()), Status::ok("")),
        Err(error) => (None, error.into()),
    };
    let mut headers = http::HeaderMap::new();
    status.add_header(&mut headers).ok();
    let text =
        headers.iter().filter_map(|(name, value)| Some((name.to_string(), value.to_str().ok()?.into())));
    RunnerAnswer { response, trailers: text.collect() }
}

async fn dispatch(api: &Api, host: HostId, call: RunnerCall) -> Result<Vec<u8>, ApiError> {
    let caller = api.vouch(host, &call.runner, id::epoch_of(call.epoch.unwrap_or_default())).await?;
    let unreadable = |error: prost::DecodeError| {
        Rejected::bad_argument("request", error.to_string(), "update stratavore on the host")
    };
    macro_rules! with {
        ($function:ident) => {{
            let request = Message::decode(call.request).map_err(unreadable)?;
            Ok(Box::pin(api.$function(caller, request)).await?.encode_to_vec())
        }};
    }
    match call.path.strip_prefix("/stratavore.v1.").unwrap_or_default() {
        "ProjectService/ListProjects" => with!(list_projects_for),
        "RunnerService/LaunchRunners" => with!(launch_runners_for),
        "RunnerService/KillRunners" => with!(kill_runners_for),
        "SessionService/ListSessions" => with!(list_sessions_for),
        "SessionService/GetSession" => with!(get_session_for),
        "SessionService/UseStore" => with!(use_store_for),
        "TerminalService/SendInput" => with!(send_input_for),
        other => Err(needs_login(&format!("call {}", other.escape_debug())).into()),
    }
}
