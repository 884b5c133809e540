//! A test fixture that runs one node in this process, with its own directory and ports, and can stop and restart it.

use std::fs::File;
use std::future::Future;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::Path;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use stratavore_certs::{Credentials, Role};
use stratavore_node::config::Config;
use stratavore_node::exit::{Code, Failure};
use stratavore_node::program::{init, join};
use stratavore_node::server::{Addresses, Options, Server};
use stratavore_raft::Handle;
use stratavore_settings::context::{Context, Contexts};

use crate::client::Client;

/// The limit for every wait. It is far longer than a loaded machine needs, so only a failing test reaches it.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// The size of the block of ports that one test process reserves.
const BLOCK: u16 = 200;
/// The number of blocks, starting at port 10,000. Higher ports belong to the black-box tests and to the kernel's ephemeral range.
const BLOCKS: u16 = 50;

/// The lock file and the first port of this process's block. The lock is held until exit, since the port of a stopped node looks free to
/// other processes.
static PORTS: LazyLock<(File, u16)> = LazyLock::new(|| {
    let locks =
        std::env::temp_dir().join(format!("stratavore-node-ports-{}", rustix::process::getuid().as_raw()));
    std::fs::create_dir_all(&locks).unwrap();
    let first = u16::try_from(std::process::id() % u32::from(BLOCKS)).unwrap();
    let reserved = (first..first + BLOCKS).map(|block| block % BLOCKS).find_map(|block| {
        let lock = File::create(locks.join(block.to_string())).unwrap();
        lock.try_lock().is_ok().then_some((lock, 10_000 + block * BLOCK))
    });
    reserved.expect("no block of ports is free")
});

static NEXT_PORT: AtomicU16 = AtomicU16::new(0);

fn free_port() -> u16 {
    loop {
        let port = PORTS.1 + NEXT_PORT.fetch_add(1, Ordering::Relaxed) % BLOCK;
        let at = SocketAddr::from(([127, 0, 0, 1], port));
        if TcpListener::bind(at).is_ok() && UdpSocket::bind(at).is_ok() {
            return port;
        }
    }
}

/// A node with its directory.
pub(crate) struct Node {
    pub(crate) dir: tempfile::TempDir,
    pub(crate) config: Config,
    server: Option<Server>,
    pub(crate) at: Addresses,
}

/// A configuration with free ports.
pub(crate) fn config() -> Config {
    let mut config = Config::default();
    let daemon = &mut config.daemon;
    for port in [
        &mut daemon.grpc_port,
        &mut daemon.quic_port,
        &mut daemon.raft_port,
        &mut daemon.join_port,
        &mut daemon.metrics_port,
    ] {
        *port = Some(free_port());
    }
    config
}

pub(crate) fn options(dir: &Path, config: &Config) -> Options {
    Options { data_dir: dir.to_owned(), config: config.clone(), advertise: None, peers: Vec::new() }
}

/// Initialises a data directory for a new cluster without starting its node. Another process may take a port before the node starts, so
/// callers may have to retry.
pub(crate) async fn init_cluster_dir(config: &Config) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    init::init(dir.path(), &"127.0.0.1".parse().unwrap(), config).await.unwrap();
    dir
}

impl Node {
    pub(crate) async fn start() -> Self {
        Self::start_with(|_| {}).await
    }

    /// As [`Node::start`], but `change` edits the configuration first.
    pub(crate) async fn start_with(change: impl Fn(&mut Config)) -> Self {
        loop {
            let mut config = config();
            change(&mut config);
            let dir = init_cluster_dir(&config).await;
            match Box::pin(Server::start(options(dir.path(), &config))).await {
                Ok(server) => return Self { at: server.addresses(), dir, config, server: Some(server) },
                Err(Failure { code: Code::Conflict, .. }) => {}
                Err(failure) => panic!("{failure}"),
            }
        }
    }

    /// Starts a node that joins the cluster of `first` through the node `through`.
    pub(crate) async fn joined(first: &Self, through: &Self) -> Self {
        let mut config = Config { lease: first.config.lease.clone(), ..config() };
        config.daemon.reconcile_interval_seconds = first.config.daemon.reconcile_interval_seconds;
        let dir = tempfile::tempdir().unwrap();
        let token = Client::with(through, &first.admin()).await.token(Role::Node, 0).await;
        let request = join::Request {
            servers: vec![through.at.join.to_string()],
            token,
            advertise: "127.0.0.1".parse().unwrap(),
        };
        join::join(dir.path(), request, &config).await.unwrap();
        let mut node = Self { at: first.at, dir, config, server: None };
        node.start_again().await;
        // Until the node has some state it knows no keys, and admits no peer.
        eventually("the new node receiving the cluster's state", || async {
            let raft = node.raft();
            (raft.is_fresh() && raft.read(|state| state.cluster().is_some())).then_some(())
        })
        .await;
        node
    }

    pub(crate) fn raft(&self) -> Handle {
        self.server.as_ref().unwrap().raft()
    }

    /// Waits until the node stops because of a failure.
    pub(crate) async fn failed(&mut self) -> Failure {
        self.server.as_mut().unwrap().wait_for_failure().await
    }

    /// Stops the node abruptly, which looks like a crash to the other nodes.
    pub(crate) async fn halt(&mut self) {
        self.server.take().unwrap().halt().await;
    }

    pub(crate) fn is_running(&self) -> bool {
        self.server.is_some()
    }

    pub(crate) async fn stop(&mut self) {
        self.server.take().unwrap().shut_down_gracefully().await;
    }

    pub(crate) async fn start_again(&mut self) {
        // The UDP socket may still be bound: a quinn task closes it shortly after the shutdown.
        let server = eventually("a restart on the same ports", || async {
            match Box::pin(Server::start(options(self.dir.path(), &self.config))).await {
                Ok(server) => Some(server),
                Err(Failure { code: Code::Conflict, .. }) => None,
                Err(failure) => panic!("{failure}"),
            }
        })
        .await;
        self.at = server.addresses();
        self.server = Some(server);
    }

    pub(crate) fn admin_context(&self) -> Context {
        let contexts = Contexts::load(&self.dir.path().join("admin.yaml")).unwrap();
        contexts.get(None).unwrap().1.clone()
    }

    pub(crate) fn admin(&self) -> Credentials {
        let context = self.admin_context();
        Credentials::from_pem(&context.ca, &context.certificate, &context.key).unwrap()
    }
}

/// Calls `check` until it returns a value, and fails the test after [`TIMEOUT`].
pub(crate) async fn eventually<T, F: Future<Output = Option<T>>>(
    what: &str,
    mut check: impl FnMut() -> F,
) -> T {
    let polling = async {
        loop {
            if let Some(answer) = check().await {
                return answer;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, polling).await.unwrap_or_else(|_| panic!("{what} did not happen"))
}

/// Awaits `wait`, and fails the test after [`TIMEOUT`].
pub(crate) async fn with_timeout<T>(what: &str, wait: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, wait).await.unwrap_or_else(|_| panic!("{what} did not happen"))
}
