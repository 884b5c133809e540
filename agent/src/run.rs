//! The `run` command: opens the data directory, takes over the runners that are already running, and starts the agent's tasks. The main
//! two are the [`Shell`], which starts and stops runners, and the [`Link`], which keeps a connection to a node.

use std::path::PathBuf;
use std::sync::Arc;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use stratavore_certs::{Credentials, Identity as CertificateIdentity};
use stratavore_settings::{chain, dirs};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::account::Accounts;
use crate::adopt::adopt_all;
use crate::config::AgentConfig;
use crate::control::Control;
use crate::data_dir::{DataDir, lock_host};
use crate::failure::{Code, Failure};
use crate::host_memory::{Gauge, protect_agent};
use crate::ledger::Ledger;
use crate::link::{self, Link};
use crate::membership::{JOIN_FIRST, Membership, Trust};
use crate::registry::Registry;
use crate::runner::Host;
use crate::sessions::{self, Sessions};
use crate::shell::{self, Ending, Shell};
use crate::sockets::{launcher, socket_dir};
use crate::supervisor::{Core, FailoverRequest, HaltCause, Identity};
use crate::{host, retention, systemd};

/// The limit of open files to ask for: one for each runner, and some for attached clients. The usual soft limit of 1024 would allow
/// only about 1000 runners.
const OPEN_FILES: u64 = 65_536;

/// The capacity of the queue of requests to fail over to another node: one is enough.
const FAILOVER_REQUESTS_MAX: usize = 1;

/// Runs the agent whose data directory is `dir` until a signal, a command or the cluster ends it.
pub(crate) async fn run(dir: DataDir, config: AgentConfig) -> Result<(), Failure> {
    let membership = Membership::load(&dir).map_err(|error| Failure::of(Code::Usage, &error, JOIN_FIRST))?;
    let _lock = dir.lock().map_err(|error| error.failure())?;
    let credentials = credentials(&dir, &membership)?;
    raise_open_files();
    // This makes the kernel's OOM killer prefer other processes to the agent.
    protect_agent();
    let exit = CancellationToken::new();
    watch_signals(exit.clone())?;
    tokio::task::spawn_blocking(systemd::warn_about_kill_mode);

    // `sockets` is the directory for this host's Unix sockets. The control socket is how `stratavore-agent stop` reaches the agent.
    let sockets = socket_dir(&dir, &membership)?;
    let _host_lock = lock_host(&sockets).map_err(|error| error.failure())?;
    let control = Control::bind(&[dir.root(), &sockets])
        .map_err(|error| Failure::of(Code::Generic, &error, format!("check {}", sockets.display())))?;
    let (failover_requests, failover_receiver) = mpsc::channel(FAILOVER_REQUESTS_MAX);
    let parts = build_shell_parts(&dir, &membership, &config, sockets, failover_requests).await?;
    let sessions = Arc::clone(&parts.sessions);
    // The trust bundle says which nodes this agent accepts.
    let trust = Trust::load(&dir, &membership).unwrap_or_else(|error| {
        warn!(
            error = chain(&error),
            "the trust bundle is unusable; any node of the cluster's CA is accepted until a new one comes"
        );
        Trust::first(&membership)
    });
    let (shell, shell_inputs, shell_receiver) = Shell::new(parts);
    let link = Link::new(link::LinkParts {
        dir: dir.clone(),
        credentials: Arc::new(credentials),
        trust,
        gso: config.agent.udp_gso,
        inputs: shell_inputs.clone(),
        sessions: Arc::clone(&sessions),
        failover_requests: failover_receiver,
    });
    control.run(&shell_inputs, &exit);
    // This task removes the old directories and logs of ended runners.
    tokio::spawn(retention::run(dir.clone(), retention::Limits::of(&config.agent), shell_inputs.clone()));
    let quit_link = CancellationToken::new();
    let link_task = tokio::spawn(link.run(quit_link.clone()));
    info!(host = membership.name, cluster = membership.cluster_id, dir = %dir.root().display(), "agent is up");

    let ending = shell.run(shell_receiver, exit).await;
    if matches!(ending, Ending::Finished(HaltCause::HostStopped | HaltCause::HostShutdown)) {
        // Wait a while for the last data of the sessions to be stored, which needs the link.
        sessions.finish().await;
    }
    quit_link.cancel();
    if link_task.await.is_err() {
        warn!("the link ended badly");
    }
    exit_result(ending, &membership)
}

/// Logs why the agent exits. Only the host's removal from the cluster is a failure.
fn exit_result(ending: Ending, membership: &Membership) -> Result<(), Failure> {
    match ending {
        Ending::RunnersKept => info!("exiting; runners keep running and are adopted at the next start"),
        Ending::Finished(HaltCause::HostStopped | HaltCause::HostShutdown) => {
            info!("every runner is stopped; exiting")
        }
        Ending::Finished(HaltCause::Removed) => {
            let cause = format!(
                "host {} was removed from cluster {}; its runners are stopped",
                membership.name, membership.cluster_id
            );
            let next = "to use this machine again, join with a new token and another --data-dir";
            return Err(Failure::new(
                Code::Removed,
                "this host no longer belongs to the cluster",
                cause,
                next,
            ));
        }
    }
    Ok(())
}

/// Loads the host's key and certificate, and checks that they belong to the host that `membership` names.
fn credentials(dir: &DataDir, membership: &Membership) -> Result<Credentials, Failure> {
    let next = "restore the files of pki/ or join again with a new token and another --data-dir";
    let credentials =
        Credentials::load(&dir.pki(), "host").map_err(|error| Failure::of(Code::Generic, &error, next))?;
    let expected =
        CertificateIdentity::Host { cluster: membership.cluster_id.clone(), id: membership.host_id.clone() };
    if *credentials.identity() == expected {
        Ok(credentials)
    } else {
        let cause = format!("the certificate is for {}, agent.json says {expected}", credentials.identity());
        Err(Failure::new(Code::Conflict, "the data directory mixes two identities", cause, next))
    }
}

/// Takes over the runners in the data directory and builds the supervisor's state ([`Core`]) from them. This happens before any
/// node is dialled.
async fn build_shell_parts(
    dir: &DataDir,
    membership: &Membership,
    config: &AgentConfig,
    sockets: PathBuf,
    failover_requests: mpsc::Sender<FailoverRequest>,
) -> Result<shell::ShellParts, Failure> {
    let unusable = |error: std::io::Error| {
        Failure::of(Code::Generic, &error, format!("check {} and the disk it is on", dir.root().display()))
    };
    let accounts = Accounts::new(&config.agent, membership, dir.root())?;
    let authenticator = sessions::RunnerAuthenticator::open(dir, &membership.host_id).map_err(unusable)?;
    // The ledger performs the agent's writes about runners. `ledger.seen()` says up to which Raft index it has recorded all starts.
    let ledger = Ledger::open(dir.clone()).map_err(unusable)?;
    let mut launcher = launcher(membership, sockets);
    if let Some(socket) = &config.agent.runners_socket {
        launcher = launcher.in_service(socket.clone(), &dirs::host_scope(&membership.host_id));
    }
    launcher.warm_up().await;
    // This describes the means that this host has to limit and kill the processes of runners.
    let containment = launcher.host();
    let session_features = sessions::features();
    // The gauge measures the memory of the machine, and of the control groups of the agent and its runners.
    let gauge = Gauge::new(Host::own_memory_group().as_deref().into_iter().chain(containment.memory_group()));
    let facts = host::facts(
        membership.slots,
        gauge.total(),
        [containment.features(), accounts.features(), session_features.clone()].concat(),
        containment.fence(),
    );
    let registry = Arc::new(Registry::new(dir.clone()));
    let adopted = adopt_all(&launcher, &registry, ledger.seen()).await.map_err(unusable)?;
    // A random id of this agent process.
    let mut instance = [0_u8; 16];
    getrandom::fill(&mut instance).map_err(|error| unusable(std::io::Error::other(error.to_string())))?;
    let identity = Identity {
        host_id: membership.host_id.clone(),
        cluster_id: membership.cluster_id.clone(),
        boot_id: host::boot_id(),
        instance: bytes::Bytes::copy_from_slice(&instance),
        facts,
        version: env!("CARGO_PKG_VERSION").to_owned(),
    };
    Ok(shell::ShellParts {
        unresolved: adopted.unresolved,
        sessions: Sessions::start(
            Arc::clone(&registry),
            config.agent.clone(),
            accounts,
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

fn raise_open_files() {
    let limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.map_or(OPEN_FILES, |maximum| maximum.min(OPEN_FILES));
    if limit.current.is_some_and(|current| current < wanted) {
        let raised = Rlimit { current: Some(wanted), maximum: limit.maximum };
        if let Err(error) = setrlimit(Resource::Nofile, raised) {
            warn!(%error, limit = limit.current, "the limit of open files cannot be raised");
        }
    }
}

/// SIGTERM and SIGINT mean: exit, and leave runners running.
fn watch_signals(exit: CancellationToken) -> Result<(), Failure> {
    for kind in [SignalKind::terminate(), SignalKind::interrupt()] {
        let mut signals = signal(kind).map_err(|error| Failure::of(Code::Generic, &error, ""))?;
        let exit = exit.clone();
        tokio::spawn(async move {
            if signals.recv().await.is_some() {
                exit.cancel();
            }
        });
    }
    Ok(())
}
