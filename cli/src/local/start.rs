//! The steps of `stratavore up`, which runs a whole cluster on this machine: create whatever is missing, start the supervisor, and wait
//! until the cluster is ready.
//!
//! The *members* are the cluster's nodes and agents. The *supervisor* is the process that starts and restarts them. The [`Record`] is
//! the file that lists them, and the [`Layout`] gives the paths of all files.

use std::process::Stdio;
use std::time::{Duration, Instant};

use stratavore_proto::v1::{Host, HostState, Node};
use stratavore_settings::chain;
use stratavore_settings::context::{Context, Contexts};
use tokio::process::Command;

use super::log::{log_tail, open_log};
use super::ports::{self, Ports};
use super::programs::Programs;
use super::record::{Member, Record, not_removed};
use super::supervisor::wake;
use super::{Layout, join, stop, tool};
use crate::app::App;
use crate::args::{Globals, UpArgs};
use crate::context::{LOCAL, contexts_file, read_single};
use crate::errors::{Exit, Failure, Result};
use crate::read;
use crate::view;

/// The base timeout for the cluster to become ready. A cold start under load takes a few seconds.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Extra time for every node and agent: they start concurrently, but on the same cores.
const READY_TIMEOUT_PER_MEMBER: Duration = Duration::from_secs(10);

/// Timeout of one poll; a node that takes longer is asked again.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// Poll interval for something that is starting.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// How long the supervisor may take to write its pid into the record.
const SUPERVISOR_TIMEOUT: Duration = Duration::from_secs(10);

/// `up` gives up when a member has been restarted this often during the wait.
const RESTARTS_MAX: u32 = 3;

/// Returns the numbers of nodes and agents: those requested, else those of the existing cluster, else one of each.
///
/// # Errors
/// Fails with exit code 2 for an invalid number, and with exit code 5 for one that differs from the existing cluster's.
pub(crate) fn counts(args: &UpArgs, existing: Option<&Record>) -> Result<(u32, u32)> {
    if let Some(nodes) = args.nodes.filter(|nodes| nodes.is_multiple_of(2) && !args.allow_even) {
        return Err(Failure::usage(format!("cannot start with {nodes} nodes"))
            .cause("an even number of nodes survives no more failures than one fewer")
            .next("give an odd number, or --allow-even"));
    }
    let Some(existing) = existing else { return Ok((args.nodes.unwrap_or(1), args.agents.unwrap_or(1))) };
    let count = |members: &[Member]| u32::try_from(members.len()).unwrap_or(u32::MAX);
    let (nodes, agents) = (count(&existing.nodes), count(&existing.agents));
    if args.nodes.is_some_and(|wanted| wanted != nodes) || args.agents.is_some_and(|wanted| wanted != agents)
    {
        return Err(Failure::new(Exit::Conflict, "the local cluster has another size")
            .cause(format!("it has {nodes} node(s) and {agents} agent(s)"))
            .next("run stratavore up without counts to keep this size; to change it, first run stratavore down --purge, which ends its runners and deletes its data"));
    }
    Ok((nodes, agents))
}

/// Creates the record, the first node and the user's context (saved login), if they are missing.
///
/// # Errors
/// Fails when ports are taken, the disk is full, or `stratavored init` fails.
pub(crate) async fn prepare(
    globals: &Globals,
    layout: &Layout,
    programs: &Programs,
    args: &UpArgs,
) -> Result<Record> {
    let record = match Record::load(layout)? {
        Some(record) => {
            // Called only to refuse a request for another size.
            counts(args, Some(&record))?;
            record
        }
        None => {
            let (nodes, agents) = counts(args, None)?;
            let free = |kind, port| ports::is_free(args.listen, kind, port);
            let ports = ports::choose(args.ports, nodes, free)?;
            let record = Record::new(layout, args.listen, &ports, agents);
            save(&record, layout)?;
            record
        }
    };
    // Only the first node is initialised, and the others join it. If any node exists, a first node that has lost its directory
    // must join too, or it would found a second cluster.
    if let Some(first) = record.nodes.first()
        && !record.nodes.iter().any(|node| layout.is_initialised(&node.name))
    {
        view::print_message(&format!("making a cluster of {}", record.size()));
        init(layout, programs, first, record.listen).await?;
    }
    write_context(globals, layout, &record)?;
    Ok(record)
}

fn save(record: &Record, layout: &Layout) -> Result<()> {
    record.save(layout).map_err(|error| {
        Failure::new(Exit::Generic, format!("cannot write {}", layout.record().display()))
            .cause(error.to_string())
            .next("make room on the disk")
    })
}

async fn init(layout: &Layout, programs: &Programs, node: &Member, listen: std::net::IpAddr) -> Result<()> {
    let mut command = Command::new(&programs.node);
    command.arg("init").arg("--data-dir").arg(&node.data_dir).arg("--advertise").arg(listen.to_string());
    command.args(node.ports.map(Ports::flags).unwrap_or_default());
    tool::run(command, None, &layout.log(&node.name), "make the first node").await
}

/// Writes the context `local` with the nodes' actual ports, and makes it the current one.
fn write_context(globals: &Globals, layout: &Layout, record: &Record) -> Result<()> {
    let Some(first) = record.nodes.first() else { return Ok(()) };
    let admin = match read_single(&layout.data(&first.name).join("admin.yaml")) {
        Ok(admin) => admin,
        // The first node's directory was lost, but the context that was copied from it is still valid.
        Err(_) if has_context(globals)? => return Ok(()),
        Err(failure) => return Err(failure),
    };
    let endpoints = not_removed(&record.nodes).filter_map(|node| node.ports);
    let endpoints =
        endpoints.map(|ports| std::net::SocketAddr::from((record.listen, ports.grpc)).to_string());
    let context = Context { endpoints: endpoints.collect(), ..admin };
    let file = contexts_file(globals)?;
    let make_current = true;
    Contexts::edit(&file, |contexts| contexts.put(LOCAL, context, make_current)).map_err(|error| {
        Failure::new(Exit::Generic, "cannot write the context of the local cluster")
            .cause(chain(&error))
            .next("check the permissions of the contexts file")
    })
}

fn has_context(globals: &Globals) -> Result<bool> {
    let contexts = Contexts::load(&contexts_file(globals)?);
    Ok(contexts.is_ok_and(|contexts| contexts.contexts.contains_key(LOCAL)))
}

/// Starts a supervisor. If one is already running, signals it to start any member that is not running.
///
/// # Errors
/// Fails when the supervisor does not start.
pub(crate) async fn ensure_supervisor(layout: &Layout, record: &Record) -> Result<()> {
    if let Some(supervisor) = record.live_supervisor() {
        return wake(supervisor);
    }
    let failed = |why: String| Failure::new(Exit::Generic, "cannot start the supervisor").cause(why);
    let own_program = std::env::current_exe().map_err(|error| failed(error.to_string()))?;
    let log = open_log(&layout.log("supervisor")).map_err(|error| failed(error.to_string()))?;
    let log_for_stderr = log.try_clone().map_err(|error| failed(error.to_string()))?;
    let mut child = Command::new(own_program)
        .arg("supervise")
        .arg("--state")
        .arg(layout.root())
        .stdin(Stdio::null())
        .stdout(log)
        .stderr(log_for_stderr)
        .current_dir(layout.root())
        .spawn()
        .map_err(|error| failed(error.to_string()))?;
    let begin = Instant::now();
    loop {
        let recorded = Record::load(layout)?.and_then(|record| record.live_supervisor());
        if recorded.is_some_and(|supervisor| Some(supervisor.pid) == child.id()) {
            return Ok(());
        }
        let ended = child.try_wait().map_err(|error| failed(error.to_string()))?;
        if ended.is_some() || begin.elapsed() > SUPERVISOR_TIMEOUT {
            return Err(failed(log_tail(&layout.log("supervisor"))));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits for the first node, joins the other members, and waits until all of them are ready.
///
/// # Errors
/// Fails with exit code 8 on timeout, or with the logged error of a member that keeps dying.
pub(crate) async fn until_ready(app: &App, layout: &Layout, programs: &Programs) -> Result<()> {
    let Some(record) = Record::load(layout)? else { return Ok(()) };
    let members = u32::try_from(record.members().count()).unwrap_or(u32::MAX);
    let timeout = app.globals.timeout.unwrap_or(READY_TIMEOUT + READY_TIMEOUT_PER_MEMBER * members);
    let wait = Wait { begin: Instant::now(), timeout, layout, restart_counts: RestartCounts::count(layout)? };
    // The polls accept a node's own state, without asking the leader.
    let stale = true;
    wait.until("a node answers with quorum", async || {
        let status = read::status(app.client()?, stale, POLL_TIMEOUT).await;
        Ok(status.is_ok_and(|status| status.quorum))
    })
    .await?;
    // If the cluster was stopped without being told, kill its old runners now, so that none of them starts again.
    stop::report_earlier_stop(app, layout, &record).await?;
    join::join_members(app, layout, programs, &record).await?;

    wait.until("all nodes are voters", async || {
        let status = read::status(app.client()?, stale, POLL_TIMEOUT).await;
        Ok(status.is_ok_and(|status| all_nodes_ready(&status.nodes, not_removed(&record.nodes).count())))
    })
    .await?;
    wait.until("the agents are ready", async || {
        let include_removed = false;
        let hosts = read::hosts(app, include_removed, stale).await.map(|answer| answer.hosts);
        Ok(hosts.is_ok_and(|hosts| {
            hosts.iter().filter(|host| is_connected(host)).count() >= not_removed(&record.agents).count()
        }))
    })
    .await
}

/// Whether `wanted` nodes have joined and all expected voters are reachable. Nodes become voters in pairs, so with an even number
/// of nodes one of them has no vote (rule P21 in docs/protocol.md).
fn all_nodes_ready(nodes: &[Node], wanted: usize) -> bool {
    let voters = nodes.iter().filter(|node| node.voter && node.reachable).count();
    nodes.len() >= wanted
        && voters >= if wanted.is_multiple_of(2) { wanted.saturating_sub(1) } else { wanted }
}

/// Whether the host is ready and connected to a node (its gateway). A host whose agent has just died still counts as ready for a
/// while.
fn is_connected(host: &Host) -> bool {
    host.state() == HostState::Ready && !host.gateway.is_empty()
}

/// A deadline that several consecutive waits share.
struct Wait<'a> {
    begin: Instant,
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
            if self.begin.elapsed() > self.timeout {
                let message = format!("the local cluster is not ready: waited until {what}");
                return Err(Failure::new(Exit::Timeout, message)
                    .cause(format!("not within {}", humantime::format_duration(self.timeout)))
                    .next(format!("see the logs in {}", self.layout.logs().display())));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// How often each member had been restarted when we began to wait.
struct RestartCounts(Vec<(String, u32)>);

impl RestartCounts {
    fn count(layout: &Layout) -> Result<Self> {
        let record = Record::load(layout)?;
        let members = record.iter().flat_map(Record::members);
        Ok(Self(members.map(|member| (member.name.clone(), member.restarts)).collect()))
    }

    fn fail_if_crash_looping(&self, layout: &Layout) -> Result<()> {
        let Some(record) = Record::load(layout)? else { return Ok(()) };
        for member in record.members() {
            let before =
                self.0.iter().find(|(name, _)| *name == member.name).map_or(0, |(_, restarts)| *restarts);
            if member.restarts >= before + RESTARTS_MAX {
                return Err(Failure::new(Exit::Generic, format!("{} does not stay up", member.name))
                    .cause(log_tail(&member.log))
                    .next(format!("see {}", member.log.display())));
            }
        }
        Ok(())
    }
}

/// Prints the size and the ports of the running cluster, and a note about each removed member.
pub(crate) fn print_ready(record: &Record) {
    for member in record.members().filter(|member| member.is_removed()) {
        let (name, dir) = (&member.name, member.data_dir.display());
        view::print_message(&format!(
            "{name} was removed from the cluster; to replace it, move {dir} away and run up again"
        ));
    }
    let ports = not_removed(&record.nodes).filter_map(|node| node.ports).map(|ports| ports.grpc.to_string());
    view::print_message(&format!(
        "the local cluster is up: {} ({} {}); context {LOCAL}",
        record.size(),
        if not_removed(&record.nodes).count() == 1 { "port" } else { "ports" },
        ports.collect::<Vec<_>>().join(", "),
    ));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::PortArgs;

    fn args(nodes: u32, agents: u32, allow_even: bool) -> UpArgs {
        UpArgs { nodes: Some(nodes), agents: Some(agents), allow_even, ..default_args() }
    }

    fn default_args() -> UpArgs {
        UpArgs {
            nodes: None,
            agents: None,
            allow_even: false,
            foreground: false,
            with_postgres: false,
            with_rabbitmq: false,
            ports: PortArgs::default(),
            listen: [127, 0, 0, 1].into(),
        }
    }

    fn existing_cluster(nodes: usize, agents: u32) -> Record {
        let ports = Ports { grpc: 1, quic: 2, raft: 3, join: 4, metrics: 5 };
        Record::new(&Layout::at("/s"), [127, 0, 0, 1].into(), &vec![ports; nodes], agents)
    }

    #[test]
    fn an_even_number_of_nodes_needs_its_flag() {
        for (nodes, wanted) in [(1, (1, 2)), (3, (3, 2)), (5, (5, 2))] {
            assert_eq!(counts(&args(nodes, 2, false), None).unwrap(), wanted);
        }
        for nodes in [2, 4] {
            let failure = counts(&args(nodes, 1, false), None).unwrap_err();
            assert_eq!(failure.exit(), Exit::Usage);
            assert!(failure.render().contains("--allow-even"), "{}", failure.render());
            assert_eq!(counts(&args(nodes, 1, true), None).unwrap(), (nodes, 1));
        }
    }

    #[test]
    fn another_size_is_refused_and_the_default_is_the_existing_size() {
        let existing = existing_cluster(3, 2);
        assert_eq!(counts(&default_args(), Some(&existing)).unwrap(), (3, 2));
        assert_eq!(counts(&default_args(), None).unwrap(), (1, 1));
        assert_eq!(counts(&args(3, 2, false), Some(&existing)).unwrap(), (3, 2));
        for wrong in [args(1, 2, false), args(3, 1, false)] {
            let failure = counts(&wrong, Some(&existing)).unwrap_err();
            assert_eq!(failure.exit(), Exit::Conflict);
            assert!(failure.render().contains("stratavore down"), "{}", failure.render());
        }
    }

    #[test]
    fn p21_a_second_node_is_not_waited_for_as_a_voter() {
        let node = |voter, reachable| Node { voter, reachable, ..Default::default() };
        assert!(all_nodes_ready(&[node(true, true), node(false, true)], 2));
        assert!(!all_nodes_ready(&[node(true, true), node(false, true), node(false, true)], 3));
        assert!(!all_nodes_ready(&[node(true, true), node(true, true), node(true, false)], 3));
        assert!(all_nodes_ready(&[node(true, true), node(true, true), node(true, true)], 3));
        assert!(!all_nodes_ready(&[node(true, true)], 2));
    }
}
