//! The `doctor` command. It checks this machine, the user's context, each node address, and the cluster with its hosts. It
//! suggests a next step for every problem.

mod builds;
mod bundle;
mod collect;
pub(super) mod isolation;
mod mask;
mod sessions;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use stratavore_proto::release::OLDEST_SUPPORTED;
use stratavore_proto::v1::{GetStatusResponse, Host, HostState};
use stratavore_settings::format_error_chain;

use self::builds::Unoptimised;
use super::{prices, status};
use crate::app::App;
use crate::args::Output;
use crate::check::{Check, CheckVerdict};
use crate::client::{Client, Dialer, Unsupported, is_unsupported_host};
use crate::context::Target;
use crate::errors::{Exit, Failure, OK, Result};

use crate::cluster_reads;
use crate::remedy::{Remedy, Site, Sites};
use crate::view;
use crate::view::json::{self, List};
use crate::view::style::{BAD, CAUTION, GOOD, QUIET};
use crate::view::table::{Cell, Table, stdout_width};

/// An endpoint that does not answer within this time is reported as unresponsive.
const ENDPOINT_TIMEOUT: Duration = Duration::from_secs(3);

/// A certificate that expires in fewer days than this gets a warning.
const CERTIFICATE_DAYS_MIN: u64 = 14;

#[derive(Debug, Clone, Args)]
pub(crate) struct DoctorArgs {
    /// Write versions, configuration, status, metrics and recent logs to a .tar.gz for a bug report, without secrets or
    /// conversations. The default name has the time in it.
    #[arg(long, value_name = "FILE")]
    bundle: Option<Option<PathBuf>>,
    /// Also run a small sandboxed session on each host. It needs no model, and is deleted afterwards.
    #[arg(long, conflicts_with = "bundle")]
    sessions: bool,
    /// List every remedy that a check can have, for each way to install a host.
    #[arg(long, hide = true, exclusive = true)]
    remedies: bool,
}

/// Runs every check and prints the results. The exit code is 1 if a check fails.
pub(crate) async fn run(app: &App, args: DoctorArgs) -> Result<ExitCode> {
    app.accept_any_release();
    if let Some(file) = args.bundle {
        return Box::pin(bundle::run(app, file)).await;
    }
    let mut checks = if args.remedies { list_remedies()? } else { Box::pin(run_checks(app)).await };
    if args.sessions {
        // This launches sessions, so it needs a client that checks the cluster's release.
        checks.extend(Box::pin(sessions::test_all(&App::new(app.globals.clone()))).await);
    }
    let failed = checks.iter().any(|check| check.verdict == CheckVerdict::Fail);
    match app.output() {
        Output::Json => json::print(&List::new("CheckList", checks))?,
        Output::Table => view::print(&render_table(&checks))?,
    }
    if failed { Ok(Exit::Generic.into()) } else { OK }
}

fn list_remedies() -> Result<Vec<Check>> {
    let (sites, mut checks) =
        (Site::examples(&std::env::current_exe()?.to_string_lossy()), Vec::<Check>::new());
    for remedy in Remedy::ALL {
        for next in sites.iter().map(|site| Some(remedy.at(site))) {
            if checks.iter().all(|check| check.next != next) {
                checks.push(Check { next, ..Check::ok(format!("{remedy:?}"), "") });
            }
        }
    }
    Ok(checks)
}

/// Says which of these hosts lack a sandbox, and how they get one. Returns whether there are any.
#[cfg(target_os = "linux")]
pub(crate) fn warn_of_missing_sandbox(app: &App, hosts: &[Host]) -> bool {
    let checks = isolation::check_level(&Vec::from_iter(hosts), "sandbox", &Sites::of(app));
    for Check { detail, next, .. } in &checks {
        let next = next.as_deref().unwrap_or_default();
        view::print_message(&format!(
            "warning: coding agents need a sandbox, which is {detail}; to get one, {next}"
        ));
    }
    !checks.is_empty()
}

async fn run_checks(app: &App) -> Vec<Check> {
    let mut checks = Vec::new();
    #[cfg(target_os = "linux")]
    checks.extend(crate::local::machine_checks::checks());
    let mut unoptimised = Unoptimised::new(stratavore_proto::IS_UNOPTIMISED);
    // `app.target()` returns the context that this command uses.
    match app.target() {
        Err(failure) => {
            let cause = cause_of(&failure);
            checks.push(Check::fail("context", cause, Remedy::GetContext));
        }
        Ok(target) => {
            checks.push(Check::ok("context", format!("{} ({})", target.name, target.file.display())));
            checks.extend(check_identity(target));
            checks.extend(check_endpoints(app, target, &mut unoptimised).await);
            checks.extend(check_cluster(app, &mut unoptimised).await);
        }
    }
    checks.extend(unoptimised.check());
    checks
}

/// The cause of a failure, which is the second line of its rendered text.
fn cause_of(failure: &Failure) -> String {
    failure.render().lines().nth(1).unwrap_or_default().replace("cause: ", "")
}

fn render_table(checks: &[Check]) -> String {
    let mut table = Table::new(&["", "CHECK", "FOUND"]).wrap_last_column();
    for check in checks {
        let verdict = match check.verdict {
            CheckVerdict::Ok => Cell::styled(GOOD, "ok"),
            CheckVerdict::Warn => Cell::styled(CAUTION, "warn"),
            CheckVerdict::Fail => Cell::styled(BAD, "FAIL"),
        };
        let detail = crate::suggested_commands::adapt_suggestions(&check.detail);
        table.add_row(vec![verdict, check.name.as_str().into(), detail.as_str().into()]);
        if let Some(next) = &check.next {
            let next = crate::suggested_commands::adapt_suggestions(&format!("next: {next}"));
            table.add_row(vec!["".into(), "".into(), Cell::styled(QUIET, next)]);
        }
    }
    table.render(stdout_width())
}

/// Checks that the user's certificate can be read and is valid.
fn check_identity(target: &Target) -> Vec<Check> {
    let renewal_advice = Remedy::LogInAgain;
    let credentials = match target.credentials() {
        Ok(credentials) => credentials,
        Err(failure) => {
            let cause = cause_of(&failure);
            return vec![Check::fail("identity", cause, renewal_advice)];
        }
    };
    let now = stratavore_settings::clock::unix_s();
    let identity = credentials.identity().to_string();
    vec![match credentials.validity() {
        Ok(validity) if now > validity.not_after_unix_s => Check::warn(
            "identity",
            format!(
                "{identity}: the certificate expired; the next command that reaches the cluster renews it"
            ),
            Remedy::LogInIfRenewalFails,
        ),
        Ok(validity) if now < validity.not_before_unix_s => Check::warn(
            "identity",
            format!("{identity}: the certificate is not valid yet, so this machine's clock is behind"),
            Remedy::SetClock,
        ),
        Ok(validity) => {
            let days = (validity.not_after_unix_s - now) / 86_400;
            let text = format!("{identity}, valid for {days} more days");
            if days < CERTIFICATE_DAYS_MIN {
                Check::warn("identity", text, renewal_advice)
            } else {
                Check::ok("identity", text)
            }
        }
        Err(error) => Check::fail("identity", format_error_chain(&error), renewal_advice),
    }]
}

/// Checks each endpoint separately, so that one dead node among running ones is noticed.
async fn check_endpoints(app: &App, target: &Target, unoptimised: &mut Unoptimised) -> Vec<Check> {
    let mut checks = Vec::new();
    let Ok(credentials) = target.credentials() else { return checks };
    let Ok(tls) = stratavore_certs::tls::grpc_client(&credentials) else { return checks };
    for endpoint in &target.endpoints {
        let name = format!("endpoint {endpoint}");
        let started_at = std::time::Instant::now();
        let dialer = Dialer::new(vec![endpoint.clone()], std::sync::Arc::clone(&tls));
        let client = Client::new(dialer, Some(ENDPOINT_TIMEOUT), app.globals.debug);
        client.accept_any_release();
        // `allow_stale` lets the node at this endpoint answer from its own state, without a quorum.
        let allow_stale = true;
        let result = cluster_reads::fetch_status(&client, allow_stale, ENDPOINT_TIMEOUT).await;
        checks.push(match result {
            Ok(answer) => {
                unoptimised.add_node(&answer);
                let ms = started_at.elapsed().as_secs_f64() * 1000.0;
                Check::ok(
                    name,
                    format!(
                        "node {} replied in {ms:.1} ms, and knows you as {}",
                        answer.answered_by, answer.whoami
                    ),
                )
            }
            Err(failure) => {
                let cause = cause_of(&failure);
                Check::fail(name, cause, Remedy::ReachNode)
            }
        });
    }
    checks
}

/// Checks the nodes, the cluster's alarms and the hosts. Returns no checks if the cluster's status cannot be fetched, since
/// [`check_endpoints`] already reports the nodes that do not answer.
async fn check_cluster(app: &App, unoptimised: &mut Unoptimised) -> Vec<Check> {
    let allow_stale = false;
    let Ok(status) = status::fetch(app, allow_stale).await else { return Vec::new() };
    unoptimised.add_hosts(&status.hosts);
    let mut checks = vec![check_control_plane(&status)];
    checks.extend(
        Unsupported::find(&status).map(|found| Check::fail("release", found.cause(), found.next_step())),
    );
    checks.extend(status.alarms.iter().map(|alarm| match alarm.split_once(": ") {
        Some(("backup", problem)) => Check::warn("backup", problem, Remedy::MendBackups),
        Some(("recovery", problem)) => Check::warn("restore", problem, Remedy::RestartLostTasks),
        Some(("restore", problem)) => Check::warn("restore", problem, Remedy::AcceptRestored),
        Some(("notifications", problem)) => Check::warn("notify", problem, Remedy::ListChannels),
        _ => Check::warn("alarm", alarm.clone(), Remedy::ListAlerts),
    }));
    checks.extend(check_store(&status));
    if status.hosts.is_empty() {
        checks.push(Check::warn("hosts", "no host has joined", Remedy::AddHost));
    }
    let sites = Sites::of(app);
    checks.extend(status.hosts.iter().flat_map(|host| check_host(host, &sites)));
    checks.extend(sessions::check_programs(&status.hosts, &sites));
    checks.extend(isolation::checks(&status.hosts, &sites));
    if status.quorum {
        checks.extend(Box::pin(sessions::check_login(app)).await);
        checks.extend(check_prices(app).await);
    }
    checks
}

/// Checks that the models of the last month have prices.
async fn check_prices(app: &App) -> Option<Check> {
    let since_s =
        stratavore_settings::clock::unix_s().saturating_sub(Duration::from_hours(31 * 24).as_secs());
    let models = prices::unpriced_models(app, since_s * 1000).await;
    models.map(|models| Check::warn("prices", models, prices::unpriced_advice()))
}

/// Checks that the session store has a majority and room.
fn check_store(status: &GetStatusResponse) -> Option<Check> {
    if status.quorum && view::store::spare_nodes(&status.nodes).is_none() {
        return Some(Check::fail(
            "store",
            view::store::NO_MAJORITY,
            view::store::no_majority_advice(&status.nodes),
        ));
    }
    if let Some(node) = status.nodes.iter().find(|node| node.store_short_of_room) {
        let text = format!("node {} is short of room for checkpoints", node.id);
        return Some(Check::warn("store", text, Remedy::Prune));
    }
    let one_copy = "only one voting node: the sessions' conversations and files exist in only one copy, unless sessions.archive is set";
    (status.nodes.iter().filter(|node| node.voter).count() == 1).then(|| Check::ok("store", one_copy))
}

/// Checks that the control plane has a quorum and that all its nodes are reachable.
fn check_control_plane(status: &GetStatusResponse) -> Check {
    let nodes = status.nodes.len();
    let reachable = status.nodes.iter().filter(|node| node.reachable).count();
    let text = format!(
        "{reachable} of {nodes} node{} reachable, event history: {}, up {}",
        if nodes == 1 { "" } else { "s" },
        // Where past events are stored: `embedded` or `postgres`.
        status.history,
        view::cluster::format_uptime(status)
    );
    if !status.quorum {
        return Check::fail("control plane", format!("no quorum: {text}"), Remedy::StartNodes);
    }
    if reachable < nodes {
        return Check::warn("control plane", text, Remedy::StartNodes);
    }
    Check::ok("control plane", text)
}

/// Checks a host's state and memory, and warns of each feature that it lacks.
fn check_host(host: &Host, sites: &Sites) -> Vec<Check> {
    let name = format!("host {}", host.name);
    match host.state() {
        HostState::Removed | HostState::Unspecified => return Vec::new(),
        _ if is_unsupported_host(host) => {
            let detail = format!(
                "it runs release {}, and the oldest supported release is {OLDEST_SUPPORTED}",
                host.agent_version
            );
            return vec![Check::fail(name, detail, Remedy::UpgradeHost)];
        }
        HostState::Ready => {}
        _ if host.forgotten => {
            return vec![Check::fail(
                name,
                "it joined after the backup that was restored",
                Remedy::JoinAgain,
            )];
        }
        HostState::Unreachable if host.ephemeral && host.slots_used == 0 => {
            let next = Remedy::RemoveHost.with("HOST", &host.name);
            return vec![Check::warn(
                name,
                "unreachable, without runners; its machine was probably taken away",
                next,
            )];
        }
        state => {
            let state_name = view::host::state_name(state);
            return vec![Check::fail(name, state_name, Remedy::StartHost.at(&sites.site(host)))];
        }
    }
    let mut checks = vec![Check::ok(
        &name,
        format!(
            "ready, {} of {} slots used; isolation: {}",
            host.slots_used,
            host.slots,
            isolation::offered_levels(host)
        ),
    )];
    if host.memory_pressure {
        let total_memory = view::host::format_memory(host);
        let detail = format!(
            "is short of memory ({total_memory} is its total RAM): it takes no new runners, and stops some sessions, which \
             will resume later"
        );
        checks.push(Check::warn(&name, detail, Remedy::FreeMemory));
    }
    checks.extend(
        missing_features(host)
            .into_iter()
            .map(|(consequence, next)| Check::warn(&name, consequence, next))
            .chain(sessions::check_finished_tasks(host)),
    );
    checks
}

/// Each entry has a feature that host agents report, and the consequence of its absence.
const LIMIT_FEATURES: [(&str, &str); 3] = [
    ("limit-memory", "cannot enforce --memory"),
    ("limit-cpu", "cannot enforce --cpu"),
    ("limit-pids", "cannot limit the number of processes"),
];

/// For each feature that the host lacks, the consequence and how to get the feature.
fn missing_features(host: &Host) -> Vec<(String, Remedy)> {
    let has = |feature: &str| host.features.iter().any(|f| f == feature);
    let mut missing_features = Vec::new();
    if !has("cgroup2") && !has("pidns") {
        let consequence = "has neither cgroup v2 nor PID namespaces for plain runners: to stop one, the host agent must search for its \
                           processes, and might miss some (shown as fence=weak)";
        let tasks = if has("sandbox-fence") {
            "only tasks in a sandbox without Docker continue"
        } else {
            "its tasks do not continue"
        };
        missing_features
            .push((format!("{consequence}; after a crash, {tasks} by themselves"), Remedy::GetFence));
    }
    for (feature, consequence) in LIMIT_FEATURES {
        if !has(feature) {
            missing_features.push((consequence.to_owned(), Remedy::RunAsService));
        }
    }
    missing_features
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_host(host: &Host) -> Vec<Check> {
        super::check_host(host, &Sites::default())
    }

    #[test]
    fn a_check_serializes_to_json() {
        let check = Check::warn("host a", "cannot enforce --memory", Remedy::SetClock);
        assert_eq!(
            serde_json::to_string(&check).unwrap(),
            r#"{"name":"host a","verdict":"warn","detail":"cannot enforce --memory","next":"set the clock"}"#
        );
    }

    #[test]
    fn a_host_of_an_unsupported_release_fails_with_the_upgrade_step() {
        for (state, failures) in [(HostState::Ready, 1), (HostState::Unreachable, 1), (HostState::Removed, 0)]
        {
            let host = Host { state: state.into(), agent_version: "0.5.0".into(), ..Default::default() };
            let found =
                Vec::from_iter(check_host(&host).into_iter().map(|check| (check.verdict, check.next)));
            assert_eq!(found, vec![(CheckVerdict::Fail, Some(Remedy::UpgradeHost.into())); failures]);
        }
    }

    #[test]
    fn each_missing_host_feature_gets_a_warning() {
        let featureless = Host { state: HostState::Ready.into(), ..Default::default() };
        assert_eq!(check_host(&featureless).len(), 5);
        let all_features =
            ["cgroup2", "pidns", "limit-memory", "limit-cpu", "limit-pids"].map(str::to_owned).to_vec();
        assert_eq!(check_host(&Host { features: all_features, ..featureless.clone() }).len(), 1);
        let unreachable = Host { state: HostState::Unreachable.into(), ..featureless };
        assert_eq!(check_host(&unreachable)[0].verdict, CheckVerdict::Fail);
        for (slots_used, verdict) in [(0, CheckVerdict::Warn), (1, CheckVerdict::Fail)] {
            assert_eq!(
                check_host(&Host { ephemeral: true, slots_used, ..unreachable.clone() })[0].verdict,
                verdict
            );
        }
    }
}
