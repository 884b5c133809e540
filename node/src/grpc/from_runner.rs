//! Handles gRPC calls from runners. A runner has no credentials for the API. It sends its calls to the host agent, which
//! forwards them to a node and states which runner made them. A runner can reach only the methods that [`dispatch`] lists.

use futures::future::BoxFuture;
use prost::Message;
use stratavore_model::{HostId, Rejected};
use stratavore_proto::v1::{RunnerAnswer, RunnerCall};
use tonic::Status;

use crate::api::Api;
use crate::api::runner_calls::not_allowed_for_runner;
use crate::convert::id;
use crate::error::ApiError;
use crate::sessions::calls::RunnerApi;

impl RunnerApi for Api {
    fn answer(&self, host: HostId, call: RunnerCall) -> BoxFuture<'_, RunnerAnswer> {
        Box::pin(handle_call(self, host, call))
    }
}

/// Executes a call that the host agent of `host` has forwarded. The answer carries the gRPC status as HTTP trailers, which are
/// pairs of name and value strings.
async fn handle_call(api: &Api, host: HostId, call: RunnerCall) -> RunnerAnswer {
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
    let caller = api
        .authenticate_runner(host, &call.runner, id::epoch_from_proto(call.epoch.unwrap_or_default()))
        .await?;
    let to_bad_argument = |error: prost::DecodeError| {
        Rejected::bad_argument("request", error.to_string(), "update stratavore on the host")
    };
    macro_rules! call_api {
        ($function:ident) => {{
            let request = Message::decode(call.request).map_err(to_bad_argument)?;
            Ok(Box::pin(api.$function(caller, request)).await?.encode_to_vec())
        }};
    }
    match call.path.strip_prefix("/stratavore.v1.").unwrap_or_default() {
        "ProjectService/ListProjects" => call_api!(list_projects_as_runner),
        "ProfileService/ListProfiles" => call_api!(list_profiles_as_runner),
        "RunnerService/LaunchRunners" => call_api!(launch_runners_as_runner),
        "RunnerService/KillRunners" => call_api!(kill_runners_as_runner),
        "SessionService/ListSessions" => call_api!(list_sessions_as_runner),
        "SessionService/GetSession" => call_api!(get_session_as_runner),
        "SessionService/UseStore" => call_api!(use_store_as_runner),
        "TaskService/StartTask" => call_api!(start_task_as_runner),
        "TaskService/ContinueTask" => call_api!(continue_task_as_runner),
        "TerminalService/SendInput" => call_api!(send_input_as_runner),
        other => Err(not_allowed_for_runner(&format!("call {}", other.escape_debug())).into()),
    }
}
