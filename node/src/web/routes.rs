//! Maps the paths of the REST API to RPCs. Every RPC is available as `POST rpc/NAME`, and [`ROUTES`] adds conventional resource
//! paths for the common RPCs.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use http::Method;
use prost_reflect::{DescriptorPool, MethodDescriptor};

use super::call::SERVICES;
use super::reply::Problem;

/// An HTTP method, a path template under `/api/v1/`, the name of an RPC, and a list of aliases. An alias is a pair: the name of a
/// parameter in the HTTP request, and the field of the RPC's request message that the parameter sets.
pub(super) type Route = (&'static str, &'static str, &'static str, &'static [(&'static str, &'static str)]);

/// The first matching route wins.
pub(super) const ROUTES: &[Route] = &[
    // Paths that are kept for clients of Stratavore's predecessor.
    ("GET", "health", "CheckHealth", &[]),
    ("GET", "status", "GetStatus", &[]),
    // The cluster automatically brings the runners to their desired state after every change. A request to the path `reconcile`
    // therefore has nothing to trigger, and only returns the status.
    ("POST", "reconcile", "GetStatus", &[]),
    ("GET", "runners/list", "ListRunners", &[("project_name", "project")]),
    ("GET", "runners/get", "GetRunner", &[("id", "runner"), ("runner_id", "runner")]),
    ("POST", "runners/launch", "LaunchRunners", &[("project_name", "project")]),
    ("POST", "runners/stop", "KillRunners", &[("id", "runners"), ("runner_id", "runners")]),
    ("GET", "projects/list", "ListProjects", &[]),
    ("POST", "projects/create", "CreateProject", &[]),
    // Conventional resource paths.
    ("GET", "projects", "ListProjects", &[]),
    ("POST", "projects", "CreateProject", &[]),
    ("GET", "projects/{project}", "ListProjects", &[("project", "name")]),
    ("PATCH", "projects/{project}", "UpdateProject", &[]),
    ("DELETE", "projects/{project}", "RemoveProject", &[]),
    ("PUT", "projects/{project}/quota", "SetQuota", &[]),
    ("POST", "projects/{project}/tasks", "StartTask", &[]),
    ("GET", "projects/{project}/setup", "GetSetup", &[]),
    ("POST", "projects/{project}/setup", "StartSetup", &[]),
    ("GET", "runners", "ListRunners", &[]),
    ("POST", "runners", "LaunchRunners", &[]),
    ("GET", "runners/{runner}", "GetRunner", &[]),
    ("DELETE", "runners/{runner}", "KillRunners", &[("runner", "runners")]),
    ("POST", "runners/{runner}/restart", "RestartRunner", &[]),
    ("PUT", "runners/{runner}/pause", "SetRunnerPause", &[]),
    ("GET", "runners/{runner}/explanation", "ExplainRunner", &[]),
    ("GET", "runners/{runner}/logs", "ReadLogs", &[]),
    ("GET", "runners/{runner}/screen", "GetScreen", &[]),
    ("POST", "runners/{runner}/input", "SendInput", &[]),
    ("GET", "runners/{runner}/terminal", "Attach", &[("runner", "open.runner")]),
    ("GET", "sessions", "ListSessions", &[]),
    ("GET", "sessions/{session}", "GetSession", &[("session", "session_or_task")]),
    ("DELETE", "sessions/{session}", "DeleteSession", &[("session", "session_id")]),
    ("POST", "sessions/{session}/move", "MoveSession", &[("session", "session_id")]),
    ("GET", "sessions/{session}/messages", "ListMessages", &[]),
    ("DELETE", "sessions/{session}/messages/{message_id}", "WithdrawMessage", &[("session", "session_id")]),
    ("POST", "sessions/{session}/preview", "OpenPreview", &[]),
    ("GET", "previews", "ListPreviews", &[]),
    ("POST", "sessions/{session}/publish", "PublishSession", &[("session", "session_id")]),
    ("GET", "sessions/{session}/attempts", "ListAttempts", &[]),
    ("POST", "sessions/{session}/choose", "ChooseAttempt", &[]),
    ("POST", "sessions/{session}/accept", "AcceptTask", &[]),
    ("POST", "sessions/{session}/archive", "ArchiveSession", &[]),
    ("POST", "tasks", "LaunchTasks", &[]),
    ("POST", "tasks/{task}/continue", "ContinueTask", &[]),
    ("GET", "profiles", "ListProfiles", &[]),
    ("POST", "profiles", "SetProfile", &[]),
    ("DELETE", "profiles/{name}", "RemoveProfile", &[]),
    ("GET", "pulls", "ListPulls", &[]),
    ("GET", "outcomes", "GetOutcomes", &[]),
    ("GET", "forges", "ListForges", &[]),
    ("PUT", "forges/{project}", "ConnectForge", &[]),
    ("DELETE", "forges/{project}", "DisconnectForge", &[]),
    ("GET", "questions", "ListQuestions", &[]),
    ("GET", "questions/{question}", "GetQuestion", &[]),
    ("POST", "questions/{question}/answer", "AnswerQuestion", &[]),
    ("GET", "hosts", "ListHosts", &[]),
    ("DELETE", "hosts/{host}", "RemoveHost", &[]),
    ("PUT", "hosts/{host}/cordon", "SetHostCordon", &[]),
    ("POST", "hosts/{host}/drain", "DrainHost", &[]),
    ("GET", "pools", "ListPools", &[]),
    ("PUT", "pools/{name}", "SetPool", &[]),
    ("DELETE", "pools/{name}", "RemovePool", &[]),
    ("GET", "environments", "ListEnvironments", &[]),
    ("POST", "environments/clear", "ClearEnvironments", &[]),
    ("GET", "schedules", "ListSchedules", &[]),
    ("POST", "schedules", "CreateSchedule", &[]),
    ("DELETE", "schedules/{schedule}", "RemoveSchedule", &[]),
    ("GET", "budgets", "ListBudgets", &[]),
    ("PUT", "budgets", "SetBudget", &[]),
    ("GET", "bill", "GetBill", &[]),
    ("GET", "events", "SubscribeEvents", &[]),
    ("GET", "history", "ListHistory", &[]),
    ("GET", "audit", "ListAudit", &[]),
    ("GET", "users", "ListUsers", &[]),
    ("PUT", "users/{user}/roles", "SetRoles", &[]),
    ("DELETE", "users/{user}", "RemoveUser", &[]),
    ("GET", "devices", "ListDevices", &[]),
    ("DELETE", "devices/{device}", "RemoveDevice", &[]),
    ("GET", "tokens", "ListTokens", &[]),
    ("DELETE", "tokens/{token_id}", "RevokeToken", &[]),
];

/// Every RPC of the API, by name.
pub(super) static RPCS: LazyLock<BTreeMap<String, MethodDescriptor>> = LazyLock::new(|| {
    let pool =
        DescriptorPool::decode(stratavore_proto::DESCRIPTORS).expect("the build has checked the descriptors");
    let services = SERVICES.iter().filter_map(|name| pool.get_service_by_name(name));
    let methods = services.flat_map(|service| service.methods().collect::<Vec<_>>());
    methods.map(|method| (method.name().to_owned(), method)).collect()
});

/// The route that a request matched.
#[derive(Debug)]
pub(super) struct RouteMatch {
    pub(super) rpc: MethodDescriptor,
    /// The names and values of the placeholders in the path.
    pub(super) path_values: Vec<(&'static str, String)>,
    pub(super) aliases: &'static [(&'static str, &'static str)],
}

/// Returns `name` if the segment is a placeholder `{name}`.
pub(super) fn placeholder(segment: &str) -> Option<&str> {
    segment.strip_prefix('{')?.strip_suffix('}')
}

/// Matches a path against a template, and returns the names and values of the placeholders.
fn match_template(template: &'static str, path: &str) -> Option<Vec<(&'static str, String)>> {
    let (mut path_values, mut segments) = (Vec::new(), path.split('/'));
    for template_segment in template.split('/') {
        let segment = segments.next().filter(|segment| !segment.is_empty())?;
        match placeholder(template_segment) {
            Some(name) => path_values
                .push((name, percent_encoding::percent_decode_str(segment).decode_utf8_lossy().into())),
            None if template_segment == segment => {}
            None => return None,
        }
    }
    segments.next().is_none().then_some(path_values)
}

/// Finds the route for a request. `path` is the part after `/api/v1/`. A [`Problem`] is an HTTP error response.
pub(super) fn match_route(method: &Method, path: &str) -> Result<RouteMatch, Problem> {
    if let Some(name) = path.strip_prefix("rpc/") {
        let rpc = RPCS.get(name).ok_or_else(Problem::unknown_path)?.clone();
        // Streaming RPCs also accept GET, since browsers open event streams and WebSockets only with that method.
        return match (method.as_str(), rpc.is_server_streaming()) {
            ("POST", _) | ("GET", true) => Ok(RouteMatch { rpc, path_values: Vec::new(), aliases: &[] }),
            (_, true) => Err(Problem::method_not_allowed("GET, POST".to_owned())),
            (_, false) => Err(Problem::method_not_allowed("POST".to_owned())),
        };
    }
    let mut allowed_methods = Vec::new();
    for (route_method, template, rpc_name, aliases) in ROUTES {
        let (Some(path_values), Some(rpc)) = (match_template(template, path), RPCS.get(*rpc_name)) else {
            continue;
        };
        if *route_method == method.as_str() {
            return Ok(RouteMatch { rpc: rpc.clone(), path_values, aliases });
        }
        if !allowed_methods.contains(route_method) {
            allowed_methods.push(*route_method);
        }
    }
    Err(if allowed_methods.is_empty() {
        Problem::unknown_path()
    } else {
        Problem::method_not_allowed(allowed_methods.join(", "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::web::json::resolve_field_path;

    #[test]
    fn every_route_refers_to_an_existing_rpc_and_existing_request_fields() {
        for (_, template, rpc, aliases) in ROUTES {
            let request = RPCS.get(*rpc).unwrap_or_else(|| panic!("there is no RPC named {rpc}")).input();
            for name in
                template.split('/').filter_map(placeholder).chain(aliases.iter().map(|(alias, _)| *alias))
            {
                assert!(
                    resolve_field_path(&request, aliases, name).is_some(),
                    "{template}: the request of {rpc} has no field for {name}"
                );
            }
        }
    }

    #[test]
    fn a_path_segment_is_decoded_only_once_and_is_not_split_at_special_characters() {
        let found = match_route(&Method::GET, "runners/a+b&c=d%2Fe%2541").unwrap();
        assert_eq!(found.path_values, [("runner", "a+b&c=d/e%41".to_owned())]);
    }
}
