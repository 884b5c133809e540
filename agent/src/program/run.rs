//! The host agent's `run` command. It opens the data directory, adopts the runners that an earlier agent process left running, and
//! starts the agent's tasks.
//!
//! There are two main tasks. The [`Link`] keeps a connection to a node of the cluster. The [`EventLoop`] is the
//! I/O layer around the [`Core`]: the core decides which runners to start and stop, and the event loop carries that out.

use std::path::PathBuf;
use std::sync::Arc;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use stratavore_certs::{Credentials, Identity as CertificateIdentity};
use stratavore_proto::model_api::PROXY_OFF_FEATURE;
use stratavore_proto::{IS_UNOPTIMISED, UNOPTIMISED_FEATURE};
use stratavore_settings::{dirs, format_error_chain};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::config::{AgentConfig, ModelProxy};
use crate::data_dir::ledger::RunnerLedger;
use crate::data_dir::membership::{JOIN_ADVICE, Membership, TrustBundle};
use crate::data_dir::sockets::{build_launcher, socket_dir};
use crate::data_dir::{DataDir, lock_socket_dir};
use crate::event_loop::adopt::adopt_all;
use crate::event_loop::registry::Registry;
use crate::event_loop::retention;
use crate::event_loop::{self, Ending, EventLoop};
use crate::isolation::account::Accounts;
use crate::link::route::Routes;
use crate::link::{self, Link};
use crate::machine::facts;
use crate::machine::memory::{MemoryGauge, protect_agent_from_oom_killer};
use crate::program::control::ControlServer;
use crate::program::failure::{Code, Failure};
use crate::program::systemd;
use crate::runner::HostCapabilities;
use crate::sessions::{self, Sessions};
use crate::supervisor::{Core, FailoverRequest, HaltCause, Identity};

/// The limit on open files that the agent asks for. It needs one file descriptor for each runner, and some for clients that are
/// attached to the runners' terminals. The usual soft limit of 1024 would allow only about 1000 runners.
const OPEN_FILES_LIMIT: u64 = 65_536;

/// The capacity of the queue through which the event loop asks the link to switch to another node. While one request is waiting,
/// further requests would add nothing, and are dropped.
const FAILOVER_REQUESTS_MAX: usize = 1;

/// Runs the agent with the data directory `dir`. It exits on a signal, on `stratavore-agent stop`, or when the cluster removes
/// this host.
pub(crate) async fn run(dir: DataDir, config: AgentConfig, routes: Routes) -> Result<(), Failure> {
    // The membership is the content of agent.json, which was written when this host joined the cluster.
    let membership =
        Membership::load(&dir).map_err(|error| Failure::from_error(Code::Usage, &error, JOIN_ADVICE))?;
    let _data_dir_lock = dir.lock().map_err(|error| error.to_failure())?;
    let credentials = load_credentials(&dir, &membership)?;
    raise_open_files_limit();
    // This makes the kernel's OOM killer kill runners before it kills the agent.
    protect_agent_from_oom_killer();
    let exit = CancellationToken::new();
    watch_signals(exit.clone())?;
    // This warns if the agent's systemd unit is set up so that stopping it would also kill the runners.
    tokio::task::spawn_blocking(systemd::warn_about_kill_mode);

    let sockets_path = socket_dir(&dir, &membership)?;
    let _socket_dir_lock = lock_socket_dir(&sockets_path).map_err(|error| error.to_failure())?;
    // Commands such as `stratavore-agent stop` reach the agent through the control socket.
    let control = ControlServer::bind(&[dir.root(), &sockets_path]).map_err(|error| {
        Failure::from_error(Code::Generic, &error, format!("check {}", sockets_path.display()))
    })?;
    let (failover_requests, failover_receiver) = mpsc::channel(FAILOVER_REQUESTS_MAX);
    let parts = build_event_loop_parts(&dir, &membership, &config, sockets_path, failover_requests).await?;
    let sessions = Arc::clone(&parts.sessions);
    // The trust bundle lists the addresses and keys of the nodes that this agent is willing to connect to.
    let trust = TrustBundle::load(&dir, &membership).unwrap_or_else(|error| {
        warn!(
            error = format_error_chain(&error),
            "the trust bundle is unusable; until a new bundle arrives, any node certified by the cluster's CA is accepted"
        );
        TrustBundle::initial(&membership)
    });
    let other_addresses = crate::data_dir::other_addresses::load(&dir).unwrap_or_else(|error| {
        warn!(
            error = format_error_chain(&error),
            "nodes are dialled only at the addresses that they advertise"
        );
        Vec::new()
    });
    let (event_loop, event_loop_inputs, event_loop_receiver) = EventLoop::new(parts);
    let link = Link::new(link::LinkParts {
        dir: dir.clone(),
        credentials: Arc::new(credentials),
        trust,
        other_addresses,
        // Whether the UDP socket uses generic segmentation offload.
        gso: config.agent.udp_gso,
        routes,
        inputs: event_loop_inputs.clone(),
        sessions: Arc::clone(&sessions),
        failover_requests: failover_receiver,
    });
    control.spawn_tasks(&event_loop_inputs, &exit);
    // This task removes the old directories and logs of ended runners.
    tokio::spawn(retention::run(
        dir.clone(),
        retention::Limits::from_config(&config.agent),
        event_loop_inputs.clone(),
    ));
    let stop_link = CancellationToken::new();
    let link_task = tokio::spawn(link.run(stop_link.clone()));
    info!(host = membership.name, cluster = membership.cluster_id, dir = %dir.root().display(), "agent is up");

    let ending = event_loop.run(event_loop_receiver, exit).await;
    if matches!(ending, Ending::RunnersStopped(HaltCause::StopCommand | HaltCause::HostShutdown)) {
        // Sessions upload their last data through the link. Before stopping the link, wait a limited time for those uploads.
        sessions.wait_for_uploads().await;
    }
    stop_link.cancel();
    if link_task.await.is_err() {
        warn!("the task that keeps the connection to a node panicked or was aborted");
    }
    exit_result(ending, &membership)
}

/// Returns a failure if the agent exits because the cluster has removed this host. Otherwise logs why it exits, and returns `Ok`.
fn exit_result(ending: Ending, membership: &Membership) -> Result<(), Failure> {
    match ending {
        Ending::RunnersKept => info!("exiting; runners keep running and are adopted at the next start"),
        Ending::RunnersStopped(HaltCause::StopCommand | HaltCause::HostShutdown) => {
            info!("every runner is stopped; exiting")
        }
        Ending::RunnersStopped(HaltCause::Removed) => {
            let cause = format!(
                "host {} was removed from cluster {}; its runners are stopped",
                membership.name, membership.cluster_id
            );
            let advice = "to use this machine again, join with a new token and an empty --data-dir";
            return Err(Failure::new(
                Code::Removed,
                "this host no longer belongs to the cluster",
                cause,
                advice,
            ));
        }
    }
    Ok(())
}

/// Loads the host's key and certificate, and checks that they belong to the host that `membership` names.
fn load_credentials(dir: &DataDir, membership: &Membership) -> Result<Credentials, Failure> {
    let advice = "restore the files in pki/, or join again with a new token and an empty --data-dir";
    let credentials = Credentials::load(&dir.pki(), "host")
        .map_err(|error| Failure::from_error(Code::Generic, &error, advice))?;
    let expected =
        CertificateIdentity::Host { cluster: membership.cluster_id.clone(), id: membership.host_id.clone() };
    if *credentials.identity() == expected {
        Ok(credentials)
    } else {
        let cause =
            format!("the certificate is for {}, but agent.json says {expected}", credentials.identity());
        Err(Failure::new(Code::Conflict, "the data directory mixes two identities", cause, advice))
    }
}

/// Adopts the runners that are recorded in the data directory, and builds the [`Core`] and everything else that the event loop needs.
/// This happens before the agent connects to any node.
async fn build_event_loop_parts(
    dir: &DataDir,
    membership: &Membership,
    config: &AgentConfig,
    sockets_path: PathBuf,
    failover_requests: mpsc::Sender<FailoverRequest>,
) -> Result<event_loop::EventLoopParts, Failure> {
    let data_dir_failure = |error: std::io::Error| {
        Failure::from_error(
            Code::Generic,
            &error,
            format!("check {} and the disk it is on", dir.root().display()),
        )
    };
    let unix_accounts = Accounts::new(&config.agent, membership, dir.root())?;
    let offer =
        crate::isolation::offer::Offer::probe(&config.agent, dir.root(), unix_accounts.are_available());
    // The authenticator checks the identity of runners that call the agent through a local socket.
    let authenticator =
        sessions::RunnerAuthenticator::open(dir, &membership.host_id).map_err(data_dir_failure)?;
    // The ledger writes the agent's records about runners to disk.
    let ledger = RunnerLedger::open(dir.clone()).map_err(data_dir_failure)?;
    let mut launcher = build_launcher(membership, sockets_path);
    // Runners are forked by a helper process, the zygote. If `runners_socket` is set, systemd runs the zygote as a service.
    if let Some(socket) = &config.agent.runners_socket {
        launcher = launcher.with_zygote_service(socket.clone(), &dirs::host_scope(&membership.host_id));
    }
    launcher.warm_up().await;
    // `containment` describes how this host can limit and kill the processes of runners, for example with cgroups.
    let containment = launcher.host_capabilities();
    // Features are names for what this host supports, such as the coding agents that are installed.
    let session_features = sessions::basic_features(dir.root(), config.agent.step_checkpoints);
    let pacing = vec![format!("busy-tasks:{}", sessions::pacing::busy_tasks_max(&config.agent))];
    // The gauge measures the memory use of the machine, of the agent's cgroup and of the runners' cgroup.
    let gauge = MemoryGauge::new(
        HostCapabilities::own_memory_group().as_deref().into_iter().chain(containment.memory_group()),
    );
    // The facts are what the agent reports to the cluster about this host.
    let facts = facts::collect_facts(
        membership.slots,
        gauge.total(),
        [
            containment.features(),
            unix_accounts.host_features(),
            offer.features(),
            facts::installation_features(),
            pacing,
            session_features.clone(),
            Vec::from_iter(IS_UNOPTIMISED.then(|| UNOPTIMISED_FEATURE.into())),
            Vec::from_iter((config.agent.model_proxy == ModelProxy::Off).then(|| PROXY_OFF_FEATURE.into())),
        ]
        .concat(),
        containment.default_kill_mechanism(),
    );
    // The registry holds the agent's connections to the running runners.
    let registry = Arc::new(Registry::new(dir.clone()));
    // The watermarks are values that the previous agent process saved. One is the position in the Raft log up to which that process
    // had applied the cluster's requests to start runners.
    let adopted = adopt_all(&launcher, &registry, ledger.saved_counters()).await.map_err(data_dir_failure)?;
    // A random id of this agent process.
    let mut instance = [0_u8; 16];
    getrandom::fill(&mut instance)
        .map_err(|error| data_dir_failure(std::io::Error::other(error.to_string())))?;
    let identity = Identity {
        host_id: membership.host_id.clone(),
        cluster_id: membership.cluster_id.clone(),
        boot_id: facts::boot_id(),
        instance: bytes::Bytes::copy_from_slice(&instance),
        facts,
        version: env!("CARGO_PKG_VERSION").to_owned(),
    };
    Ok(event_loop::EventLoopParts {
        // These are the runners that could not be adopted yet. The event loop keeps checking them.
        unresolved: adopted.unresolved,
        sessions: Sessions::start(
            Arc::clone(&registry),
            config.agent.clone(),
            (unix_accounts, offer),
            session_features,
            gauge,
            authenticator,
        ),
        core: Core::new(identity, adopted.inventory),
        ledger,
        launcher,
        registry,
        failover_requests,
    })
}

fn raise_open_files_limit() {
    let limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.map_or(OPEN_FILES_LIMIT, |maximum| maximum.min(OPEN_FILES_LIMIT));
    if limit.current.is_some_and(|current| current < wanted) {
        let raised = Rlimit { current: Some(wanted), maximum: limit.maximum };
        if let Err(error) = setrlimit(Resource::Nofile, raised) {
            warn!(%error, limit = limit.current, "the limit of open files cannot be raised");
        }
    }
}

/// Cancels `exit` on SIGTERM or SIGINT. The agent then exits and leaves its runners running.
fn watch_signals(exit: CancellationToken) -> Result<(), Failure> {
    for kind in [SignalKind::terminate(), SignalKind::interrupt()] {
        let mut signals = signal(kind).map_err(|error| Failure::from_error(Code::Generic, &error, ""))?;
        let exit = exit.clone();
        tokio::spawn(async move {
            if signals.recv().await.is_some() {
                exit.cancel();
            }
        });
    }
    Ok(())
}
