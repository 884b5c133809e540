//! Checks that the hosts can run sessions.

use futures::{StreamExt, stream};
use stratavore_adapter::CODING_AGENTS;
use stratavore_journal::progress::format_size;
use stratavore_proto::v1::{Host, HostState, ObstacleKind, ResolveLaunchRequest};

use super::isolation::group;
use crate::app::App;
use crate::check::Check;
use crate::cluster_reads;
use crate::cmd::shared::preflight;
use crate::cmd::shared::repository::Repository;
use crate::remedy::{Advice, Remedy, Sites};
use crate::test_session::{self, Verdict, coding_agents};

const TESTS_AT_ONCE: usize = 8;

fn ready(hosts: &[Host]) -> impl Iterator<Item = &Host> {
    hosts.iter().filter(|host| host.state() == HostState::Ready)
}

pub(super) fn check_programs(hosts: &[Host], sites: &Sites) -> Vec<Check> {
    let (hosts, mut checks) = (Vec::from_iter(ready(hosts)), Vec::new());
    for (site, names) in group(&hosts, |host| coding_agents(host).is_empty().then(|| sites.site(host))) {
        let next = Remedy::InstallAgent.at(&site).with("AGENT", CODING_AGENTS[0].program);
        checks.push(Check::warn(
            "coding agents",
            format!("none is on the host agent's PATH on {names}"),
            next,
        ));
    }
    let lacks_lfs = |host: &Host| host.features.iter().any(|feature| feature == "program:no-git-lfs");
    for (site, names) in group(&hosts, |host| lacks_lfs(host).then(|| sites.site(host))) {
        let detail = format!(
            "it is not on the host agent's PATH on {names}, so tasks there start without Git LFS files"
        );
        checks.push(Check::warn("git-lfs", detail, Remedy::InstallGitLfs.at(&site)));
    }
    checks
}

/// How much disk space the host's copies of finished tasks take.
pub(super) fn check_finished_tasks(host: &Host) -> Option<Check> {
    let figures = host.features.iter().find_map(|feature| feature.strip_prefix("finished-tasks:"))?;
    let [count, bytes, limit] = Vec::from_iter(figures.split(':').flat_map(str::parse::<u64>))[..] else {
        return None;
    };
    let name = format!("disk of {}", host.name);
    let detail = format!(
        "finished tasks: {count}, taking {} of {} (agent.finished_tasks_bytes)",
        format_size(bytes),
        format_size(limit)
    );
    Some(if bytes > limit {
        Check::warn(
            name,
            format!("{detail}; they are kept because the store lacks some of their work"),
            Remedy::FreeDisk,
        )
    } else {
        Check::ok(name, detail)
    })
}

/// Asks as `stratavore run` would in this directory. People who may not launch there get no answer.
pub(super) async fn check_login(app: &App) -> Option<Check> {
    let project = match Repository::around(".".as_ref()) {
        Ok(repository) => repository.project(app).await.ok()?,
        Err(_) => "new-project".into(),
    };
    let resolved =
        preflight::resolve(app, &ResolveLaunchRequest { project, ..Default::default() }).await.ok()?;
    let found = resolved.obstacles.into_iter().find(|obstacle| obstacle.kind() == ObstacleKind::Login)?;
    Some(Check::warn(
        "login",
        format!("for a task in this directory, {}", found.what),
        Advice::for_login(&found),
    ))
}

/// Runs a test session on each ready host.
pub(super) async fn test_all(app: &App) -> Vec<Check> {
    let include_removed = false;
    let stale = false;
    let hosts = match cluster_reads::fetch_hosts(app, include_removed, stale).await {
        Ok(answer) => answer.hosts,
        Err(failure) => return vec![not_tested(&super::cause_of(&failure))],
    };
    if ready(&hosts).next().is_none() {
        return vec![not_tested("no host is ready")];
    }
    test_session::remove_abandoned(app).await;
    stream::iter(ready(&hosts)).map(|host| test(app, host)).buffered(TESTS_AT_ONCE).collect().await
}

fn not_tested(cause: &str) -> Check {
    Check::fail("sessions", format!("not tested: {cause}"), Remedy::FollowOtherChecks)
}

async fn test(app: &App, host: &Host) -> Check {
    let name = format!("session on {}", host.name);
    let tested = Box::pin(test_session::run(app, host)).await;
    match tested.verdict {
        Verdict::Works => Check::ok(name, tested.detail),
        Verdict::NoSandbox | Verdict::NotTested => Check::warn(name, &tested.detail, tested.next()),
        Verdict::Fails => Check::fail(name, &tested.detail, tested.next()),
    }
}
