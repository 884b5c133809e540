//! Runs three etcd members on loopback for benchmark comparisons. They come from Debian's `etcd-server` and require
//! certificates from clients and peers, as in typical deployments.

pub mod wire;

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hyper_util::rt::TokioIo;
use stratavore_certs::validity::LEAF_LIFETIME_S;
use stratavore_certs::{Ca, Credentials, Identity, KeyPair, Validity, tls};
use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::ports::Ports;
use stratavore_chaos::processes;
use stratavore_chaos::spawned::Spawned;
use stratavore_proto::gather::Gather;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint};

use wire::EtcdClient;

const MEMBERS: usize = 3;

/// Short, because a local connection either succeeds immediately or never.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for querying a member's state.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// The database size limit. The longest benchmark would exceed the default of 2 GiB.
const QUOTA_BYTES: &str = "8589934592";

/// Name of the files with the credentials that every member and client presents.
const CREDENTIALS_NAME: &str = "member";

#[derive(Debug)]
struct Member {
    ports: Ports,
    process: Option<Spawned>,
}

/// A cluster of three members. Dropping it kills them and removes their data.
#[derive(Debug)]
pub struct EtcdCluster {
    directory: tempfile::TempDir,
    credentials: Credentials,
    members: Vec<Member>,
}

/// Creates one certificate for all members and clients, since the benchmark needs no access control.
fn certify() -> Result<Credentials, stratavore_certs::Error> {
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let cluster = "0123456789abcdef".to_owned();
    let ca = Ca::generate(&cluster, now_s)?;
    let key = KeyPair::generate()?;
    let (identity, addresses) = (Identity::Node { cluster, id: 1 }, ["127.0.0.1".to_owned()]);
    let validity = Validity::lasting(now_s, LEAF_LIFETIME_S);
    let certificate = ca.issue(&key.public(), &identity, &addresses, validity)?;
    Credentials::new(ca.certificate_der(), &certificate, key)
}

impl EtcdCluster {
    /// Whether etcd is installed.
    #[must_use]
    pub fn is_installed() -> bool {
        Command::new("etcd").arg("--version").output().is_ok_and(|output| output.status.success())
    }

    /// Starts all members and waits for a leader. If etcd is not installed, prints a note and returns `None`.
    ///
    /// # Panics
    /// When no leader is elected within a minute.
    #[must_use]
    pub fn start(runtime: &tokio::runtime::Runtime) -> Option<Self> {
        if !Self::is_installed() {
            eprintln!(
                "  note: etcd is not installed, so only our own figures follow; `chaos/tools/unpack.sh etcd etcd-server`"
            );
            return None;
        }
        let directory = tempfile::Builder::new().prefix("svx-etcd-").tempdir_in("/tmp");
        let directory = directory.expect("make a temporary directory");
        let credentials = certify().expect("make a certificate");
        credentials.save(directory.path(), CREDENTIALS_NAME).expect("write a certificate");
        let members = (0..MEMBERS).map(|_| Member { ports: Ports::free(), process: None }).collect();
        let mut cluster = Self { directory, credentials, members };
        (0..MEMBERS).for_each(|at| cluster.spawn(at));
        cluster.leader(runtime);
        Some(cluster)
    }

    /// Starts a member, or restarts it with its existing data.
    pub fn spawn(&mut self, at: usize) {
        let url = |port: u16| format!("https://127.0.0.1:{port}");
        let name = |at: usize| format!("e{at}");
        let peer = |(at, member): (usize, &Member)| format!("{}={}", name(at), url(member.ports.raft));
        let all: Vec<String> = self.members.iter().enumerate().map(peer).collect();
        let Ports { grpc, raft, .. } = self.members[at].ports;
        let mut command = Command::new("etcd");
        // Inherit only PATH, since etcd also reads flags from environment variables.
        command
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .arg("--name")
            .arg(name(at))
            .arg("--data-dir")
            .arg(self.data(at));
        for flag in ["--listen-client-urls", "--advertise-client-urls"] {
            command.arg(flag).arg(url(grpc));
        }
        for flag in ["--listen-peer-urls", "--initial-advertise-peer-urls"] {
            command.arg(flag).arg(url(raft));
        }
        command.args(["--initial-cluster-state", "new", "--initial-cluster"]).arg(all.join(","));
        command.args(["--quota-backend-bytes", QUOTA_BYTES]);
        let file = |name: &str| self.directory.path().join(name);
        for flag_prefix in ["", "peer-"] {
            command.arg(format!("--{flag_prefix}client-cert-auth"));
            command.arg(format!("--{flag_prefix}trusted-ca-file")).arg(file("ca.crt"));
            command.arg(format!("--{flag_prefix}cert-file")).arg(file(&format!("{CREDENTIALS_NAME}.crt")));
            command.arg(format!("--{flag_prefix}key-file")).arg(file(&format!("{CREDENTIALS_NAME}.key")));
        }
        let log = self.directory.path().join(format!("e{at}.log"));
        self.members[at].process = Some(Spawned::start(&name(at), &mut command, &log));
    }

    fn data(&self, at: usize) -> PathBuf {
        self.directory.path().join(format!("e{at}"))
    }

    /// Sends SIGKILL to a member.
    ///
    /// # Panics
    /// When it was not started.
    pub fn kill(&mut self, at: usize) {
        self.members[at].process.as_mut().expect("a started member").kill9();
    }

    /// The number of members.
    #[must_use]
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Whether the cluster has no members, which is never the case.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Resident memory of each member in KiB.
    #[must_use]
    pub fn memory_kib(&self) -> Vec<u64> {
        self.pids().into_iter().map(|pid| processes::memory_kib(pid).0).collect()
    }

    /// Process ids of the members that have been started.
    #[must_use]
    pub fn pids(&self) -> Vec<i32> {
        self.members.iter().filter_map(|member| member.process.as_ref().map(Spawned::pid)).collect()
    }

    /// Opens a connection to a member.
    ///
    /// # Panics
    /// Never: the certificate that the cluster generated is valid.
    pub async fn connect(&self, at: usize) -> Result<Channel, tonic::transport::Error> {
        let address = format!("127.0.0.1:{}", self.members[at].ports.grpc);
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?.connect_timeout(CONNECT_TIMEOUT);
        let connector = TlsConnector::from(tls::grpc_client(&self.credentials).expect("a valid certificate"));
        // Connect as Stratavore's clients do, so that the load generator costs the same for both systems.
        let dial = tower::service_fn(move |_: http::Uri| {
            let (address, connector) = (address.clone(), connector.clone());
            async move {
                let tcp = TcpStream::connect(address).await?;
                tcp.set_nodelay(true)?;
                let stream = connector.connect(tls::server_name(), tcp).await?;
                Ok::<_, std::io::Error>(TokioIo::new(Gather::new(stream)))
            }
        });
        endpoint.connect_with_connector(dial).await
    }

    async fn status(&self, at: usize) -> Result<(u64, u64), String> {
        let query = async {
            let channel = self.connect(at).await.map_err(|error| error.to_string())?;
            EtcdClient::new(channel).status().await.map_err(|status| status.to_string())
        };
        tokio::time::timeout(STATUS_TIMEOUT, query).await.map_err(|_| "no answer".to_owned())?
    }

    /// Waits for a member that reports itself as the leader, and returns its index.
    ///
    /// # Panics
    /// When none does within a minute.
    #[track_caller]
    pub fn leader(&self, runtime: &tokio::runtime::Runtime) -> usize {
        eventually("an etcd leader", SOON, || {
            let mut seen = Vec::new();
            for at in 0..self.members.len() {
                let status = runtime.block_on(self.status(at));
                if status.as_ref().is_ok_and(|(me, leader)| me == leader) {
                    return Ok(at);
                }
                seen.push(status);
            }
            Err(format!("{seen:?}"))
        })
    }

    /// Waits until every member knows a leader, and returns the member ids.
    ///
    /// # Panics
    /// When one does not within a minute.
    #[track_caller]
    pub fn await_all(&self, runtime: &tokio::runtime::Runtime) -> Vec<u64> {
        eventually("all etcd members", SOON, || {
            let statuses = (0..self.members.len()).map(|at| runtime.block_on(self.status(at)));
            let statuses: Vec<_> = statuses.collect();
            let ids: Vec<u64> =
                statuses.iter().flatten().filter(|(_, leader)| *leader != 0).map(|(me, _)| *me).collect();
            if ids.len() == self.members.len() { Ok(ids) } else { Err(format!("{statuses:?}")) }
        })
    }
}

impl Drop for EtcdCluster {
    fn drop(&mut self) {
        self.members.iter_mut().filter_map(|member| member.process.as_mut()).for_each(Spawned::kill9);
    }
}
