//! The steps of `stratavore up`, which runs a whole cluster on this machine: create whatever is missing, start the supervisor,
//! and wait until the cluster is ready.
//!
//! The *members* are the cluster's nodes and its host agents. The *supervisor* is the process that starts and restarts the
//! members. The *record* ([`LocalClusterRecord`]) is the file that lists the members. A member stays in the record even after
//! the cluster has removed it. The *current* members are those that were not removed. The [`Layout`] gives the paths of all
//! files.

use std::process::Stdio;
use std::time::{Duration, Instant};

use stratavore_proto::v1::{Host, HostState, Node};
use stratavore_settings::context::{Context, Contexts};
use stratavore_settings::format_error_chain;
use tokio::process::Command;

use super::log::{open_log, summarize_log};
use super::ports::{self, Ports};
use super::programs::Programs;
use super::record::{LocalClusterRecord, Member, current_members};
use super::supervisor::send_wake_signal;
use super::{Layout, join, setup_commands, stop};
use crate::app::App;
use crate::args::{Globals, UpArgs};
use crate::cluster_reads;
use crate::context::{LOCAL, contexts_file, read_context_from_file};
use crate::errors::{Exit, Failure, Result};
use crate::view;

/// The base timeout for the cluster to become ready. A cold start under load takes a few seconds.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Extra time for every member. The members start concurrently, but they compete for the same CPU cores.
const READY_TIMEOUT_PER_MEMBER: Duration = Duration::from_secs(10);

/// Timeout of one poll; a node that takes longer is asked again.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// Poll interval for something that is starting.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// How long the supervisor may take to write its pid into the record.
const SUPERVISOR_TIMEOUT: Duration = Duration::from_secs(10);

/// `up` gives up when a member has been restarted this many times during the wait.
const RESTARTS_MAX: u32 = 3;

/// Returns the numbers of nodes and agents. A number that was not requested is taken from the existing cluster, or is 1 for a new
/// cluster.
///
/// # Errors
/// Fails with exit code 2 for an even number of nodes without `--allow-even`, and with exit code 5 if a requested number differs
/// from that of the existing cluster.
pub(crate) fn resolve_member_counts(
    args: &UpArgs,
    existing: Option<&LocalClusterRecord>,
) -> Result<(u32, u32)> {
    if let Some(nodes) = args.nodes.filter(|nodes| nodes.is_multiple_of(2) && !args.allow_even) {
        // A failure has a message, a cause, and advice on what to do next.
        return Err(Failure::usage(format!("cannot start with {nodes} nodes"))
            .cause("a cluster with an even number of nodes survives no more failures than a cluster with one node less")
            .advise("give an odd number, or --allow-even"));
    }
    let Some(existing) = existing else { return Ok((args.nodes.unwrap_or(1), args.agents.unwrap_or(1))) };
    let count = |members: &[Member]| u32::try_from(members.len()).unwrap_or(u32::MAX);
    let (nodes, agents) = (count(&existing.nodes), count(&existing.agents));
    if args.nodes.is_some_and(|wanted| wanted != nodes) || args.agents.is_some_and(|wanted| wanted != agents)
    {
        return Err(Failure::new(Exit::Conflict, "the local cluster already exists with a different size")
            .cause(format!("it has {nodes} node(s) and {agents} host(s)"))
            .advise("run `stratavore up` without --nodes and --agents to keep this size; to add a host without losing anything, run `stratavore token create --role host`, then the join command that it prints (with a new --data-dir), and start that host agent; to change the size, first run `stratavore down --purge`, which ends all running commands and deletes the cluster's data"));
    }
    Ok((nodes, agents))
}

/// Creates the record, the first node and the user's context, if they are missing.
///
/// # Errors
/// Fails when ports are taken, the disk is full, or `stratavored init` fails.
pub(crate) async fn create_if_missing(
    globals: &Globals,
    layout: &Layout,
    programs: &Programs,
    args: &UpArgs,
) -> Result<LocalClusterRecord> {
    let record = match LocalClusterRecord::load(layout)? {
        Some(record) => {
            // Called only to refuse a request for a different size.
            resolve_member_counts(args, Some(&record))?;
            record
        }
        None => {
            let (nodes, agents) = resolve_member_counts(args, None)?;
            let is_free = |kind, port| ports::is_free(args.listen, kind, port);
            let earlier = restored_ports(layout);
            let requested =
                earlier.map_or(args.ports, |earlier| ports::keep_earlier(args.ports, earlier, is_free));
            let ports = ports::choose(requested, nodes, is_free)?;
            if let Some((earlier, first)) = earlier.zip(ports.first())
                && earlier.grpc != first.grpc
            {
                view::print_message(&format!(
                    "the restored node moves from port {} to {}, so earlier logins need `--cluster` with the new port",
                    earlier.grpc, first.grpc
                ));
            }
            let record = LocalClusterRecord::new(layout, args.listen, &ports, agents);
            // A node without a record was put there by `stratavored restore`.
            if record.nodes.iter().any(|node| layout.is_initialised(&node.name)) {
                std::fs::write(layout.restore_marker(), "")?;
            }
            save_record(&record, layout)?;
            record
        }
    };
    // `stratavored init` creates a new cluster, so it runs only for the first node, and only while no node has any data. The
    // other nodes join that cluster later. If the first node has lost its directory while another node still has data, the first
    // node joins too, instead of creating a second cluster.
    if let Some(first) = record.nodes.first()
        && !record.nodes.iter().any(|node| layout.is_initialised(&node.name))
    {
        view::print_message(&format!("creating a cluster of {}", record.describe_size()));
        init_first_node(layout, programs, first, record.listen).await?;
    }
    if !args.keep_context {
        write_context(globals, layout, &record)?;
    }
    Ok(record)
}

/// The ports that `stratavored restore` gave the first node, if it has put one there.
fn restored_ports(layout: &Layout) -> Option<Ports> {
    let bytes = std::fs::read(layout.data_dir("node-1").join("node.json")).ok()?;
    let node: serde_json::Value = serde_json::from_slice(&bytes).ok()?;
    serde_json::from_value(node.get("ports")?.clone()).ok()
}

/// Writes the record to its file, which is [`Layout::record_file`].
fn save_record(record: &LocalClusterRecord, layout: &Layout) -> Result<()> {
    record.save(layout).map_err(|error| {
        Failure::new(Exit::Generic, format!("cannot write {}", layout.record_file().display()))
            .cause(error.to_string())
            .advise("make room on the disk")
    })
}

async fn init_first_node(
    layout: &Layout,
    programs: &Programs,
    node: &Member,
    listen: std::net::IpAddr,
) -> Result<()> {
    let mut command = Command::new(&programs.node);
    command.arg("init").arg("--data-dir").arg(&node.data_dir).arg("--advertise").arg(listen.to_string());
    command.args(node.ports.map(Ports::to_flags).unwrap_or_default());
    setup_commands::run(command, None, &layout.log_file(&node.name), "create the first node").await
}

/// Writes the context named `local`, and makes it the user's current context. It has the administrator's credentials from the
/// first node's `admin.yaml`, and the addresses of all nodes.
fn write_context(globals: &Globals, layout: &Layout, record: &LocalClusterRecord) -> Result<()> {
    let Some(first) = record.nodes.first() else { return Ok(()) };
    let admin = match read_context_from_file(&layout.data_dir(&first.name).join("admin.yaml")) {
        Ok(admin) => admin,
        // The first node's directory was lost, but the context that an earlier `up` wrote is still valid.
        Err(_) if has_local_context(globals)? => return Ok(()),
        Err(failure) => return Err(failure),
    };
    let endpoints = current_members(&record.nodes).filter_map(|node| node.ports);
    let endpoints =
        endpoints.map(|ports| std::net::SocketAddr::from((record.listen, ports.grpc)).to_string());
    let context = Context { endpoints: endpoints.collect(), ..admin };
    let file = contexts_file(globals)?;
    let make_current = true;
    Contexts::edit(&file, |contexts| contexts.put(LOCAL, context, make_current)).map_err(|error| {
        Failure::new(Exit::Generic, "cannot write the context of the local cluster")
            .cause(format_error_chain(&error))
            .advise("check the permissions of the contexts file")
    })
}

fn has_local_context(globals: &Globals) -> Result<bool> {
    let contexts = Contexts::load(&contexts_file(globals)?);
    Ok(contexts.is_ok_and(|contexts| contexts.contexts.contains_key(LOCAL)))
}

/// Starts a supervisor. If a supervisor is already running, sends it a signal that makes it start any stopped members.
///
/// # Errors
/// Fails when the supervisor does not start.
pub(crate) async fn ensure_supervisor(layout: &Layout, record: &LocalClusterRecord) -> Result<()> {
    if let Some(supervisor) = record.live_supervisor() {
        if supervisor.runs_another_program() {
            view::print_message(
                "warning: the local cluster was started by another build of stratavore, and keeps using its programs; to use these, run `stratavore down` and then `stratavore up`",
            );
        }
        return send_wake_signal(supervisor);
    }
    let start_failure =
        |cause: String| Failure::new(Exit::Generic, "cannot start the supervisor").cause(cause);
    let current_exe = std::env::current_exe().map_err(|error| start_failure(error.to_string()))?;
    let log = open_log(&layout.log_file("supervisor")).map_err(|error| start_failure(error.to_string()))?;
    let log_for_stderr = log.try_clone().map_err(|error| start_failure(error.to_string()))?;
    let mut child = Command::new(current_exe)
        .arg("supervise")
        .arg("--state")
        .arg(layout.root())
        .stdin(Stdio::null())
        .stdout(log)
        .stderr(log_for_stderr)
        .current_dir(layout.root())
        .spawn()
        .map_err(|error| start_failure(error.to_string()))?;
    let began = Instant::now();
    loop {
        let recorded = LocalClusterRecord::load(layout)?.and_then(|record| record.live_supervisor());
        if recorded.is_some_and(|supervisor| Some(supervisor.pid) == child.id()) {
            return Ok(());
        }
        let exit_status = child.try_wait().map_err(|error| start_failure(error.to_string()))?;
        if exit_status.is_some() || began.elapsed() > SUPERVISOR_TIMEOUT {
            return Err(start_failure(summarize_log(&layout.log_file("supervisor"))));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until a node answers, makes the remaining members join the cluster, and waits until all members are ready.
///
/// # Errors
/// Fails with exit code 8 on timeout. Also fails if a member keeps crashing; the error then quotes the end of that member's log.
pub(crate) async fn wait_until_ready(app: &App, layout: &Layout, programs: &Programs) -> Result<()> {
    let Some(record) = LocalClusterRecord::load(layout)? else { return Ok(()) };
    let members = u32::try_from(record.members().count()).unwrap_or(u32::MAX);
    let timeout = app.globals.timeout.unwrap_or(READY_TIMEOUT + READY_TIMEOUT_PER_MEMBER * members);
    let wait = Wait { began: Instant::now(), timeout, layout, restart_counts: RestartCounts::load(layout)? };
    // The node that is polled answers from its own state, without asking the leader.
    let allow_stale = true;
    wait.until("a node answers with quorum", async || {
        match cluster_reads::fetch_status(app.client()?, allow_stale, POLL_TIMEOUT).await {
            // The nodes that are running are too old.
            Err(failure) if failure.exit_status() == Exit::Conflict => Err(failure.advise(
 "take a backup with `stratavore cluster snapshot FILE`; then `stratavore down` and `stratavore up` migrate the data, which cannot be undone")),
            status => Ok(status.is_ok_and(|status| status.quorum)),
        }
    })
    .await?;
    // If the last `stratavore down` could not reach any node, the cluster never learned that the users' commands were stopped.
    // Have the cluster mark those commands as killed now, so that it does not restart them.
    stop::complete_earlier_shutdown(app, layout, &record).await?;
    join::join_members(app, layout, programs, &record).await?;

    wait.until("all nodes have joined and enough of them are reachable voters", async || {
        let status = cluster_reads::fetch_status(app.client()?, allow_stale, POLL_TIMEOUT).await;
        Ok(status.is_ok_and(|status| all_nodes_ready(&status.nodes, current_members(&record.nodes).count())))
    })
    .await?;
    wait.until("the agents are ready", async || {
        let include_removed = false;
        let hosts =
            cluster_reads::fetch_hosts(app, include_removed, allow_stale).await.map(|answer| answer.hosts);
        Ok(hosts.is_ok_and(|hosts| {
            hosts.iter().filter(|host| is_connected(host)).count() >= current_members(&record.agents).count()
        }))
    })
    .await
}

/// Whether `wanted` nodes have joined and all expected voters are reachable. The number of voters is kept odd, so with an even
/// number of nodes, one node has no vote (rule P21 in docs/internals/protocol.md).
fn all_nodes_ready(nodes: &[Node], wanted: usize) -> bool {
    let voters = nodes.iter().filter(|node| node.voter && node.reachable).count();
    nodes.len() >= wanted
        && voters >= if wanted.is_multiple_of(2) { wanted.saturating_sub(1) } else { wanted }
}

/// Whether the host is ready and its agent is connected to a node. `host.gateway` names that node. `host.state()` alone is not
/// enough, because a host stays `Ready` for a while after its agent has died.
fn is_connected(host: &Host) -> bool {
    host.state() == HostState::Ready && !host.gateway.is_empty()
}

/// A deadline that several consecutive waits share.
struct Wait<'a> {
    began: Instant,
    timeout: Duration,
    layout: &'a Layout,
    restart_counts: RestartCounts,
}

impl Wait<'_> {
    async fn until(&self, what: &str, condition: impl AsyncFn() -> Result<bool>) -> Result<()> {
        loop {
            if condition().await? {
                return Ok(());
            }
            self.restart_counts.fail_if_crash_looping(self.layout)?;
            if self.began.elapsed() > self.timeout {
                let message = format!("the local cluster is not ready: gave up waiting until {what}");
                return Err(Failure::new(Exit::Timeout, message)
                    .cause(format!("that did not happen within {}", humantime::format_duration(self.timeout)))
                    .advise(format!("see the logs in {}", self.layout.log_dir().display())));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// How many times each member had been restarted when the wait began.
struct RestartCounts(Vec<(String, u32)>);

impl RestartCounts {
    fn load(layout: &Layout) -> Result<Self> {
        let record = LocalClusterRecord::load(layout)?;
        let members = record.iter().flat_map(LocalClusterRecord::members);
        Ok(Self(members.map(|member| (member.name.clone(), member.restarts)).collect()))
    }

    fn fail_if_crash_looping(&self, layout: &Layout) -> Result<()> {
        let Some(record) = LocalClusterRecord::load(layout)? else { return Ok(()) };
        for member in record.members() {
            let before =
                self.0.iter().find(|(name, _)| *name == member.name).map_or(0, |(_, restarts)| *restarts);
            if member.restarts >= before + RESTARTS_MAX {
                return Err(Failure::new(Exit::Generic, format!("{} keeps exiting", member.name))
                    .cause(summarize_log(&member.log))
                    .advise(format!("see {}", member.log.display())));
            }
        }
        Ok(())
    }
}

/// Prints the size and the ports of the running cluster, and a note about each removed member.
pub(crate) fn print_ready(record: &LocalClusterRecord) {
    for member in record.members().filter(|member| member.is_removed()) {
        let (name, dir) = (&member.name, member.data_dir.display());
        view::print_message(&format!(
            "{name} was removed from the cluster; to replace it, move {dir} away and run `stratavore up` again"
        ));
    }
    let ports =
        current_members(&record.nodes).filter_map(|node| node.ports).map(|ports| ports.grpc.to_string());
    view::print_message(&format!(
        "the local cluster is up: {} ({} {}); context {LOCAL}",
        record.describe_size(),
        if current_members(&record.nodes).count() == 1 { "port" } else { "ports" },
        ports.collect::<Vec<_>>().join(", "),
    ));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::PortArgs;

    fn up_args(nodes: u32, agents: u32, allow_even: bool) -> UpArgs {
        UpArgs { nodes: Some(nodes), agents: Some(agents), allow_even, ..default_args() }
    }

    fn default_args() -> UpArgs {
        UpArgs {
            nodes: None,
            agents: None,
            allow_even: false,
            foreground: false,
            service: false,
            keep_context: false,
            with_postgres: false,
            with_rabbitmq: false,
            docker: None,
            ports: PortArgs::default(),
            listen: [127, 0, 0, 1].into(),
        }
    }

    fn existing_cluster(nodes: usize, agents: u32) -> LocalClusterRecord {
        let ports = Ports { grpc: 1, quic: 2, raft: 3, join: 4, metrics: 5 };
        LocalClusterRecord::new(&Layout::at("/s"), [127, 0, 0, 1].into(), &vec![ports; nodes], agents)
    }

    #[test]
    fn an_even_number_of_nodes_needs_allow_even() {
        for (nodes, wanted) in [(1, (1, 2)), (3, (3, 2)), (5, (5, 2))] {
            assert_eq!(resolve_member_counts(&up_args(nodes, 2, false), None).unwrap(), wanted);
        }
        for nodes in [2, 4] {
            let failure = resolve_member_counts(&up_args(nodes, 1, false), None).unwrap_err();
            assert_eq!(failure.exit_status(), Exit::Usage);
            assert!(failure.render().contains("--allow-even"), "{}", failure.render());
            assert_eq!(resolve_member_counts(&up_args(nodes, 1, true), None).unwrap(), (nodes, 1));
        }
    }

    #[test]
    fn a_different_size_is_refused_and_the_default_is_the_existing_size() {
        let existing = existing_cluster(3, 2);
        assert_eq!(resolve_member_counts(&default_args(), Some(&existing)).unwrap(), (3, 2));
        assert_eq!(resolve_member_counts(&default_args(), None).unwrap(), (1, 1));
        assert_eq!(resolve_member_counts(&up_args(3, 2, false), Some(&existing)).unwrap(), (3, 2));
        for wrong in [up_args(1, 2, false), up_args(3, 1, false)] {
            let failure = resolve_member_counts(&wrong, Some(&existing)).unwrap_err();
            assert_eq!(failure.exit_status(), Exit::Conflict);
            assert!(failure.render().contains("stratavore down"), "{}", failure.render());
        }
    }

    #[test]
    fn p21_readiness_needs_one_voter_of_two_nodes_but_three_voters_of_three() {
        let node = |voter, reachable| Node { voter, reachable, ..Default::default() };
        assert!(all_nodes_ready(&[node(true, true), node(false, true)], 2));
        assert!(!all_nodes_ready(&[node(true, true), node(false, true), node(false, true)], 3));
        assert!(!all_nodes_ready(&[node(true, true), node(true, true), node(true, false)], 3));
        assert!(all_nodes_ready(&[node(true, true), node(true, true), node(true, true)], 3));
        assert!(!all_nodes_ready(&[node(true, true)], 2));
    }
}
