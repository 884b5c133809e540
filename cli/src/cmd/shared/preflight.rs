//! Names what would make a task fail before anything starts. At a terminal it offers to start the local cluster and to store a key.

use std::collections::BTreeSet;

use stratavore_adapter::CODING_AGENTS;
use stratavore_proto::v1::{
    Host, HostState, Obstacle, ObstacleKind, ResolveLaunchRequest, ResolveLaunchResponse, SetSecretRequest,
    StartTaskRequest,
};

use crate::app::App;
use crate::args::isolation;
use crate::check::Check;
use crate::cmd::{doctor, secrets};
use crate::context::{self, LOCAL};
use crate::errors::{Exit, Failure, Result};
use crate::remedy::{Advice, Remedy, Sites};
use crate::session::env_variable;
use crate::term::prompt::{Usually, can_ask, offer};
use crate::{client, cluster_reads, view};

const SUBSCRIPTION_SECRET: &str = "CLAUDE_CODE_OAUTH_TOKEN";
const SUBSCRIPTION_PREFIX: &str = "sk-ant-oat";

/// Whether the person has no cluster at all, or has chosen the local one and that is stopped.
pub(crate) fn lacks_local_cluster(app: &App) -> bool {
    // Not `app.target`, which would keep the context from before `up`.
    app.globals.cluster.is_empty()
        && client::runner_access().is_none()
        && match context::resolve(&app.globals) {
            Ok(target) => target.name == LOCAL && is_local_cluster_stopped(),
            Err(failure) => failure.is_no_context() && app.globals.context.is_none(),
        }
}

#[cfg(target_os = "linux")]
fn is_local_cluster_stopped() -> bool {
    let record = crate::local::Layout::for_current_user()
        .and_then(|layout| crate::local::record::LocalClusterRecord::load(&layout));
    record
        .ok()
        .flatten()
        .is_some_and(|record| record.members().all(|member| member.running_process().is_none()))
}

#[cfg(not(target_os = "linux"))]
fn is_local_cluster_stopped() -> bool {
    false
}

/// Without a yes, the first call to the cluster says what to do.
pub(crate) async fn offer_local_cluster(app: &App) -> Result<()> {
    #[cfg(target_os = "linux")]
    if lacks_local_cluster(app)
        && offer(app, "No cluster is running. Start one on this machine?", Usually::Yes)?
    {
        Box::pin(crate::cmd::up::start(app, Default::default())).await?;
        view::print_message("it runs until `stratavore down`");
    }
    app.client().map(drop)
}

pub(crate) async fn resolve(app: &App, request: &ResolveLaunchRequest) -> Result<ResolveLaunchResponse> {
    let call = async |channel| client::runners(channel).resolve_launch(request.clone()).await;
    Box::pin(app.client()?.read(&format!("prepare a task in {}", request.project), call)).await
}

/// Asks about the task that `request` would start.
pub(super) fn question_about(request: &StartTaskRequest) -> ResolveLaunchRequest {
    ResolveLaunchRequest {
        project: request.project.clone(),
        profile: request.profile.clone(),
        agent: request.agent.clone(),
        command: request.command.clone(),
        isolation: request.isolation,
        host: request.host.clone(),
        ..Default::default()
    }
}

/// Fails with the obstacles of a new task, for the coding agent of each attempt.
pub(crate) async fn check_task(app: &App, request: &StartTaskRequest) -> Result<()> {
    let mut agents = BTreeSet::new();
    for attempt in &request.attempts {
        agents.insert(if attempt.agent.is_empty() { &request.agent } else { &attempt.agent });
    }
    if agents.is_empty() {
        agents.insert(&request.agent);
    }
    for agent in agents {
        check(app, &ResolveLaunchRequest { agent: agent.clone(), ..question_about(request) }).await?;
    }
    Ok(())
}

/// Names all obstacles at once, so that nobody finds them one by one.
pub(crate) async fn check(app: &App, request: &ResolveLaunchRequest) -> Result<()> {
    let mut resolved = resolve(app, request).await?;
    if Box::pin(super::own_provider::offer_to_store(app, &resolved)).await? {
        resolved = resolve(app, request).await?;
    }
    if let [Obstacle { what, secret: Some(secret), .. }] = &resolved.obstacles[..]
        && can_ask(app)
    {
        view::print_message(&format!(
            "{what}. The cluster keeps the key for all your sessions, and no sandbox sees it."
        ));
        return Box::pin(ask_for_key(app, secret)).await;
    }
    let mut failures = Vec::new();
    for obstacle in &resolved.obstacles {
        failures.push(Box::pin(to_failure(app, obstacle, &resolved, &request.host)).await);
    }
    let last = failures.pop();
    failures.iter().for_each(Failure::print);
    last.map_or(Ok(()), Err)
}

/// Adds the cause and the remedy that `doctor` knows. `pinned` is the only host that the task may use, or empty.
async fn to_failure(
    app: &App,
    obstacle: &Obstacle,
    resolved: &ResolveLaunchResponse,
    pinned: &str,
) -> Failure {
    let failure = Failure::new(Exit::Conflict, &obstacle.what)
        .cause("a task requires this, so the task was not started")
        .advise(&obstacle.next);
    let level = match obstacle.kind() {
        ObstacleKind::Isolation => isolation::non_default_name(resolved.isolation()),
        ObstacleKind::Docker => Some("docker"),
        ObstacleKind::Program => None,
        ObstacleKind::Login => return failure.advise(Advice::for_login(obstacle)),
        ObstacleKind::Host | ObstacleKind::Unspecified => return failure,
    };
    let include_removed = false;
    let stale = false;
    let hosts = cluster_reads::fetch_hosts(app, include_removed, stale).await.unwrap_or_default().hosts;
    let is_candidate = |host: &&Host| {
        host.state() == HostState::Ready && ["", host.name.as_str(), host.id.as_str()].contains(&pinned)
    };
    let (ready, sites) = (Vec::from_iter(hosts.iter().filter(is_candidate)), Sites::of(app));
    if let Some(level) = level {
        return match doctor::isolation::check_level(&ready, level, &sites).into_iter().next() {
            Some(Check { detail, next: Some(next), .. }) => failure.cause(detail).advise(next),
            _ => failure,
        };
    }
    let Some(host) = ready.first().filter(|_| obstacle.kind() == ObstacleKind::Program) else {
        return failure;
    };
    let site = sites.site(host);
    let next = match CODING_AGENTS.iter().find(|agent| obstacle.what.ends_with(agent.label)) {
        Some(agent) => Remedy::InstallAgent.at(&site).with("AGENT", agent.program),
        // The program is git.
        None => Remedy::SetUp.at(&site),
    };
    failure.advise(format!("for the host {}, {next}", host.name))
}

async fn ask_for_key(app: &App, secret: &str) -> Result<()> {
    let store = |name: &str, value: String| {
        secrets::set(app, SetSecretRequest { name: name.into(), value: Some(value), ..Default::default() })
    };
    let agents = CODING_AGENTS.iter();
    let logins = agents.map(|agent| agent.logins).find(|logins| logins.contains(&secret)).unwrap_or_default();
    let of_shell = |name: &str| Some((name.to_owned(), env_variable(name)?));
    if let Some(key) = logins.iter().find_map(|name| of_shell(name)) {
        // A gateway's key must not go to the provider, so its address is stored first.
        let all = Vec::from_iter(of_shell(&secret.replace("API_KEY", "BASE_URL")).into_iter().chain([key]));
        let names = Vec::from_iter(all.iter().map(|(name, _)| name.as_str())).join(" and ");
        if offer(app, &format!("Store {names} from this shell?"), Usually::Yes)? {
            for (name, value) in all {
                store(&name, value).await?;
            }
            return Ok(());
        }
    }
    if logins.contains(&SUBSCRIPTION_SECRET) {
        view::print_message("With a subscription, paste the token that `claude setup-token` prints.");
    }
    let value = secrets::read_value(secret).await?;
    store(if value.starts_with(SUBSCRIPTION_PREFIX) { SUBSCRIPTION_SECRET } else { secret }, value).await
}
