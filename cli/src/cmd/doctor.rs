//! The `doctor` command. It checks this machine, the user's context (saved login), each node address, and the cluster with its
//! hosts, and suggests a next step for every problem.

use std::process::ExitCode;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use stratavore_proto::v1::{GetStatusResponse, Host, HostState};
use stratavore_settings::chain;

use super::{OK, status};
use crate::app::App;
use crate::args::Output;
use crate::check::{Check, CheckStatus};
use crate::client::{Client, Dialer};
use crate::context::Target;
use crate::errors::{Exit, Failure, Result};

use crate::read;
use crate::view;
use crate::view::json::{self, List};
use crate::view::style::{BAD, CAUTION, GOOD, QUIET};
use crate::view::table::{Cell, Table, stdout_columns};

/// An endpoint that does not answer within this is reported as unresponsive.
const ENDPOINT_TIMEOUT: Duration = Duration::from_secs(3);

/// A certificate that expires in fewer days than this gets a warning.
const CERTIFICATE_DAYS_MIN: u64 = 14;

/// Runs every check and prints the results. The exit code is 1 if a check fails.
///
/// # Errors
/// Fails when stdout is closed.
pub(crate) async fn run(app: &App) -> Result<ExitCode> {
    let mut checks = Vec::new();
    #[cfg(target_os = "linux")]
    checks.extend(crate::local::machine::checks());
    // The target is the context that this command uses.
    match app.target() {
        Err(failure) => {
            let why = cause_of(&failure);
            checks.push(Check::fail("context", why, "stratavore up, or stratavore login"));
        }
        Ok(target) => {
            checks.push(Check::ok("context", format!("{} ({})", target.name, target.file.display())));
            checks.extend(check_identity(target));
            checks.extend(check_endpoints(app, target).await);
            checks.extend(check_cluster(app).await);
        }
    }
    let failed = checks.iter().any(|check| check.verdict == CheckStatus::Fail);
    match app.output() {
        Output::Json => json::print(&List::new("CheckList", checks))?,
        Output::Table => view::print(&table(&checks))?,
    }
    if failed { Ok(Exit::Generic.into()) } else { OK }
}

/// The cause of a failure, which is the second line of its rendered text.
fn cause_of(failure: &Failure) -> String {
    failure.render().lines().nth(1).unwrap_or_default().replace("cause: ", "")
}

fn table(checks: &[Check]) -> String {
    let mut table = Table::new(&["", "CHECK", "FOUND"]).wrapping();
    for check in checks {
        let mark = match check.verdict {
            CheckStatus::Ok => Cell::styled(GOOD, "ok"),
            CheckStatus::Warn => Cell::styled(CAUTION, "warn"),
            CheckStatus::Fail => Cell::styled(BAD, "FAIL"),
        };
        table.row(vec![mark, check.name.as_str().into(), check.detail.as_str().into()]);
        if let Some(next) = &check.next {
            let next = crate::program::adapt_suggestions(&format!("next: {next}"));
            table.row(vec!["".into(), "".into(), Cell::styled(QUIET, next)]);
        }
    }
    table.render(stdout_columns())
}

/// Checks that the user's certificate can be read and is valid.
fn check_identity(target: &Target) -> Vec<Check> {
    let renew = "ask for a token (stratavore token create --role user), then stratavore login --replace";
    let credentials = match target.credentials() {
        Ok(credentials) => credentials,
        Err(failure) => {
            let why = cause_of(&failure);
            return vec![Check::fail("identity", why, renew)];
        }
    };
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let who = credentials.identity().to_string();
    vec![match credentials.validity() {
        Ok(validity) if now > validity.not_after_unix_s => Check::warn(
            "identity",
            format!("{who}: the certificate expired; the next command that reaches the cluster renews it"),
            format!("if it does not: {renew}"),
        ),
        Ok(validity) if now < validity.not_before_unix_s => Check::warn(
            "identity",
            format!("{who}: the certificate is not valid yet, so this machine's clock is behind"),
            "set the clock",
        ),
        Ok(validity) => {
            let days = (validity.not_after_unix_s - now) / 86_400;
            let text = format!("{who}, valid for {days} more days");
            if days < CERTIFICATE_DAYS_MIN {
                Check::warn("identity", text, renew)
            } else {
                Check::ok("identity", text)
            }
        }
        Err(error) => Check::fail("identity", chain(&error), renew),
    }]
}

/// Checks each endpoint (node address) separately, so that one dead node among running ones is noticed.
async fn check_endpoints(app: &App, target: &Target) -> Vec<Check> {
    let mut checks = Vec::new();
    let Ok(credentials) = target.credentials() else { return checks };
    let Ok(tls) = stratavore_certs::tls::grpc_client(&credentials) else { return checks };
    for endpoint in &target.endpoints {
        let name = format!("endpoint {endpoint}");
        let begin = std::time::Instant::now();
        let dialer = Dialer::new(vec![endpoint.clone()], std::sync::Arc::clone(&tls));
        let client = Client::new(dialer, Some(ENDPOINT_TIMEOUT), app.globals.debug);
        // A stale read is answered by that node alone, without a quorum.
        let stale = true;
        let result = read::status(&client, stale, ENDPOINT_TIMEOUT).await;
        checks.push(match result {
            Ok(answer) => {
                let ms = begin.elapsed().as_secs_f64() * 1000.0;
                Check::ok(
                    name,
                    format!("node {} replied to {} in {ms:.1} ms", answer.answered_by, answer.whoami),
                )
            }
            Err(failure) => {
                let why = cause_of(&failure);
                Check::fail(name, why, "start that node, or correct the address (stratavore context list)")
            }
        });
    }
    checks
}

async fn check_cluster(app: &App) -> Vec<Check> {
    let stale = false;
    let Ok(status) = status::get(app, stale).await else { return Vec::new() };
    let mut checks = vec![check_control_plane(&status)];
    checks.extend(
        status
            .alarms
            .iter()
            .map(|alarm| Check::warn("alarm", alarm.clone(), "stratavore events --type system.alert")),
    );
    if status.nodes.iter().filter(|node| node.voter).count() == 1 {
        checks.push(Check::ok(
            "store",
            "one voter: conversations and checkpoints have one copy, unless sessions.archive is set",
        ));
    }
    if status.hosts.is_empty() {
        checks.push(Check::warn("hosts", "none has joined", "stratavore token create --role host"));
    }
    checks.extend(status.hosts.iter().flat_map(check_host));
    checks.extend(check_isolation(&status.hosts));
    checks
}

/// Checks that the nodes have a quorum and are all reachable.
fn check_control_plane(status: &GetStatusResponse) -> Check {
    let nodes = status.nodes.len();
    let reachable = status.nodes.iter().filter(|node| node.reachable).count();
    let text = format!(
        "{reachable} of {nodes} node{} reachable, history {}, up {}",
        if nodes == 1 { "" } else { "s" },
        status.history,
        view::cluster::uptime(status)
    );
    if !status.quorum {
        return Check::fail("control plane", format!("no quorum: {text}"), "start the missing nodes");
    }
    if reachable < nodes {
        return Check::warn("control plane", text, "start the missing nodes");
    }
    Check::ok("control plane", text)
}

/// Checks a host's state and memory, and warns of each feature that it lacks.
fn check_host(host: &Host) -> Vec<Check> {
    let name = format!("host {}", host.name);
    match host.state() {
        HostState::Ready => {}
        HostState::Removed | HostState::Unspecified => return Vec::new(),
        state => {
            let word = view::host::state_word(state);
            return vec![Check::fail(name, word, "start its agent: stratavore-agent run --data-dir DIR")];
        }
    }
    let mut checks = vec![Check::ok(
        &name,
        format!(
            "ready, {} of {} slots used; isolation: {}",
            host.slots_used,
            host.slots,
            isolation_support(host)
        ),
    )];
    if host.memory_pressure {
        let memory = view::host::memory(host);
        let found = format!("is short of memory ({memory} in all): it takes nothing new, and parks sessions");
        checks.push(Check::warn(&name, found, "end something there, or launch with --memory"));
    }
    checks.extend(
        missing_features(host).into_iter().map(|(consequence, next)| Check::warn(&name, consequence, next)),
    );
    checks
}

// Two of the results of `isolation_support`.
const ONLY_USER: &str = "user, for every runner";
const ONLY_PROCESS: &str = "process only";

/// Describes the kinds of isolation that a host supports. With `process`, a runner runs as the agent's Unix user. With `user`,
/// it runs under a separate Unix account for the person who launched it.
fn isolation_support(host: &Host) -> &'static str {
    let has = |feature: &str| host.features.iter().any(|f| f == feature);
    match (has("isolation:user"), has("isolation:always")) {
        (false, _) => ONLY_PROCESS,
        (true, false) => "user, or process as root",
        (true, true) => ONLY_USER,
    }
}

/// Explains the risk of `--isolation process`, unless every ready host enforces `user` isolation.
fn check_isolation(hosts: &[Host]) -> Option<Check> {
    let offered: Vec<_> =
        hosts.iter().filter(|host| host.state() == HostState::Ready).map(isolation_support).collect();
    let next = if offered.contains(&ONLY_PROCESS) {
        "to keep colleagues apart, install hosts by `make install ISOLATION=user`"
    } else {
        "to keep colleagues apart, set agent.isolation to user on the hosts"
    };
    let risk = "with --isolation process a runner is its agent's user: it can read the files and variables of all runners of its \
                host, and the keys of the host and of the model proxy";
    offered
        .iter()
        .any(|offer| *offer != ONLY_USER)
        .then(|| Check { next: Some(next.into()), ..Check::ok("isolation", risk) })
}

/// Each entry has a feature that agents report, the consequence of its absence, and how to get it.
const FEATURES: [(&str, &str, &str); 3] = [
    (
        "limit-memory",
        "cannot enforce --memory",
        "run the agent as root, or by the units of `make install`, on cgroup v2",
    ),
    (
        "limit-cpu",
        "cannot enforce --cpu",
        "run the agent as root, or by the units of `make install`, on cgroup v2",
    ),
    (
        "limit-pids",
        "cannot limit the number of processes",
        "run the agent as root, or by the units of `make install`, on cgroup v2",
    ),
];

/// For each feature that the host lacks, the consequence and how to get the feature.
fn missing_features(host: &Host) -> Vec<(String, String)> {
    let has = |feature: &str| host.features.iter().any(|f| f == feature);
    let mut missing_features = Vec::new();
    if !has("cgroup2") && !has("pidns") {
        let why = "has neither cgroup v2 nor PID namespaces: a runner's processes are found by scanning, and some may escape (fence=weak)";
        missing_features.push((why.to_owned(), "run the agent as root, or allow user namespaces".to_owned()));
    }
    for (feature, consequence, next) in FEATURES {
        if !has(feature) {
            missing_features.push((consequence.to_owned(), next.to_owned()));
        }
    }
    missing_features
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_as_json() {
        let check = Check::warn("host a", "cannot enforce --memory", "do x");
        assert_eq!(
            serde_json::to_string(&check).unwrap(),
            r#"{"name":"host a","verdict":"warn","detail":"cannot enforce --memory","next":"do x"}"#
        );
    }

    #[test]
    fn each_missing_host_feature_gets_a_warning() {
        let bare = Host { state: HostState::Ready.into(), ..Default::default() };
        assert_eq!(check_host(&bare).len(), 5);
        let full =
            ["cgroup2", "pidns", "limit-memory", "limit-cpu", "limit-pids"].map(str::to_owned).to_vec();
        assert_eq!(check_host(&Host { features: full, ..bare.clone() }).len(), 1);
        let gone = Host { state: HostState::Unreachable.into(), ..bare };
        assert_eq!(check_host(&gone)[0].verdict, CheckStatus::Fail);
    }
}
