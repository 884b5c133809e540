//! Sets up both sides of the comparison with etcd: three Stratavore nodes and three etcd members, each with mTLS and the
//! same number of keys.
//!
//! A Stratavore write is `LabelHost`, the only public RPC that can update an existing row with 256 bytes (four labels).
//! It also stores a deduplication row, an event and an audit record. A read is `ListProjects` for one project, whose
//! path has 256 bytes. etcd gets `Put` and `Range` of one key, with values of 256 bytes.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use stratavore_chaos::api;
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::load::{Load, Operation, Span, closed_loop};
use stratavore_chaos::processes;
use stratavore_chaos::samples::median;
use stratavore_proto::v1;
use stratavore_proto::v1::host_service_client::HostServiceClient;
use stratavore_proto::v1::project_service_client::ProjectServiceClient;
use tokio::runtime::Runtime;
use tonic::transport::Channel;

use crate::bench::Figure;
use crate::etcd::EtcdCluster;
use crate::etcd::wire::EtcdClient;
use crate::swarm::join;

/// The number of keys in each system.
pub const KEYS: usize = 200;
/// Bytes of a value.
const VALUE_BYTES: usize = 256;
/// The keys and values of these four labels add up to [`VALUE_BYTES`].
const LABELS: [&str; 4] = ["a", "b", "c", "d"];
const LABEL_BYTES: usize = VALUE_BYTES / LABELS.len() - 1;

/// The time limit for set-up, which normally takes seconds.
pub const SET_UP: Duration = Duration::from_secs(120);

/// Repetitions of a short measurement; the median is reported.
pub const REPETITIONS: usize = 3;

/// Returns how many connections the clients share. The numbers follow etcd's own benchmark.
#[must_use]
pub fn connections(clients: usize) -> usize {
    match clients {
        0..=8 => clients.max(1),
        9..=64 => 8,
        _ => 32,
    }
}

/// A three-node Stratavore cluster with the hosts and projects that serve as keys.
#[derive(Debug)]
pub struct OurCluster {
    /// The processes.
    pub farm: LocalFarm,
    /// Ids of the hosts that are labelled.
    pub hosts: Vec<String>,
}

impl OurCluster {
    /// Starts three nodes and creates [`KEYS`] hosts and projects.
    ///
    /// # Panics
    /// If the cluster does not start.
    #[must_use]
    pub fn start(runtime: &Runtime) -> Self {
        let farm = Plan::default().nodes(3).agents(0).start();
        let servers: Vec<String> = farm.nodes.iter().map(stratavore_chaos::farm::Node::join_server).collect();
        let context = farm.admin_context();
        let create_keys = async {
            let joined = join::hosts(&context, &servers, "key", KEYS, 1).await?;
            let mut client = ProjectServiceClient::new(api::connect(&context).await?);
            for at in 0..KEYS {
                client.create_project(project(&project_name(at))).await?;
            }
            anyhow::Ok(joined.into_iter().map(|joined| joined.id).collect())
        };
        let created = runtime.block_on(async { tokio::time::timeout(SET_UP, create_keys).await });
        let hosts = created.expect("the keys to be created in time").expect("create the keys");
        Self { farm, hosts }
    }

    /// Process ids of its nodes.
    #[must_use]
    pub fn servers(&self) -> Vec<i32> {
        self.farm.node_pids()
    }

    fn context(&self) -> PathBuf {
        self.farm.admin_context()
    }

    /// Opens `count` connections to the node with index `at`.
    ///
    /// # Panics
    /// When it cannot be reached.
    #[must_use]
    pub fn channels(&self, runtime: &Runtime, at: usize, count: usize) -> Vec<Channel> {
        let (context, endpoint) = (self.context(), self.farm.nodes[at].endpoint());
        let dial = || runtime.block_on(api::connect_to(&context, endpoint.clone()));
        (0..count).map(|_| dial().expect("connect to a node")).collect()
    }

    /// Creates clients that write to the node with index `at`.
    #[must_use]
    pub fn writers(&self, runtime: &Runtime, at: usize, clients: usize) -> Vec<LabelWriter> {
        let channels = self.channels(runtime, at, connections(clients));
        let writer = |client: usize| {
            let channel = channels[client % channels.len()].clone();
            LabelWriter::new(channel, self.hosts[client % KEYS].clone())
        };
        (0..clients).map(writer).collect()
    }

    /// Creates clients that read from the node with index `at`.
    #[must_use]
    pub fn readers(&self, runtime: &Runtime, at: usize, clients: usize) -> Vec<ProjectReader> {
        let channels = self.channels(runtime, at, connections(clients));
        let reader = |client: usize| ProjectReader {
            client: ProjectServiceClient::new(channels[client % channels.len()].clone()),
            name: project_name(client % KEYS),
        };
        (0..clients).map(reader).collect()
    }
}

fn project_name(at: usize) -> String {
    format!("key-{at}")
}

/// Builds the request for a project whose path has [`VALUE_BYTES`] bytes.
#[must_use]
pub fn project(name: &str) -> v1::CreateProjectRequest {
    v1::CreateProjectRequest {
        request_id: uuid::Uuid::now_v7().to_string(),
        name: name.to_owned(),
        path: format!("/{name:x<width$}", width = VALUE_BYTES - 1),
        ..Default::default()
    }
}

/// Generates one client's request ids as version 7 UUIDs, from the time, a client id and a counter. Asking the kernel
/// for random bytes each time would take 5% of the load generator's time.
#[derive(Clone, Debug)]
struct RequestIds {
    client: [u8; 16],
    count: u32,
}

impl RequestIds {
    fn new() -> Self {
        Self { client: uuid::Uuid::new_v4().into_bytes(), count: 0 }
    }

    fn next(&mut self) -> uuid::Uuid {
        self.count += 1;
        let [.., a, b, c, d, e, f] = self.client;
        let [g, h, i, j] = self.count.to_be_bytes();
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        let millis = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        uuid::Builder::from_unix_timestamp_millis(millis, &[a, b, c, d, e, f, g, h, i, j]).into_uuid()
    }
}

/// Sets 256 bytes of labels on one host, different ones each time.
#[derive(Clone, Debug)]
pub struct LabelWriter {
    client: HostServiceClient<Channel>,
    host: String,
    ids: RequestIds,
}

impl LabelWriter {
    /// Creates a writer that uses `channel`.
    #[must_use]
    pub fn new(channel: Channel, host: String) -> Self {
        Self { client: HostServiceClient::new(channel), host, ids: RequestIds::new() }
    }
}

impl Operation for LabelWriter {
    async fn once(&mut self) -> Result<u64, String> {
        let id = self.ids.next();
        // The id ends with a counter, so the value differs in each request.
        let value = id.simple().to_string().repeat(2);
        let value = &value[value.len() - LABEL_BYTES..];
        let request = v1::LabelHostRequest {
            request_id: id.to_string(),
            host: self.host.clone(),
            set: LABELS.iter().map(|key| ((*key).to_owned(), value.to_owned())).collect(),
            remove: Vec::new(),
        };
        self.client.label_host(request).await.map(|_| 1).map_err(|status| status.to_string())
    }
}

/// Reads one project.
#[derive(Clone, Debug)]
pub struct ProjectReader {
    client: ProjectServiceClient<Channel>,
    name: String,
}

impl Operation for ProjectReader {
    async fn once(&mut self) -> Result<u64, String> {
        let request = v1::ListProjectsRequest { read: None, name: self.name.clone() };
        let answer = self.client.list_projects(request).await.map_err(|status| status.to_string())?;
        let found = answer.into_inner().projects.len();
        if found == 1 { Ok(1) } else { Err(format!("{found} projects are called {}", self.name)) }
    }
}

/// Starts etcd and writes its keys. Returns `None` if etcd is not installed.
#[must_use]
pub fn etcd(runtime: &Runtime) -> Option<EtcdCluster> {
    let cluster = EtcdCluster::start(runtime)?;
    let leader = cluster.leader(runtime);
    let mut puts = etcd_writers(&cluster, runtime, leader, 1);
    let mut put = puts.remove(0);
    for at in 0..KEYS {
        put.key = etcd_key(at);
        runtime.block_on(put.once()).expect("put a key");
    }
    Some(cluster)
}

fn etcd_key(at: usize) -> Vec<u8> {
    format!("key-{at}").into_bytes()
}

/// Puts 256 bytes under one key, different ones each time.
#[derive(Clone, Debug)]
pub struct EtcdWriter {
    client: EtcdClient,
    key: Vec<u8>,
    ids: RequestIds,
}

impl EtcdWriter {
    /// Creates a writer that uses `channel`.
    #[must_use]
    pub fn new(channel: Channel, key: Vec<u8>) -> Self {
        Self { client: EtcdClient::new(channel), key, ids: RequestIds::new() }
    }
}

impl Operation for EtcdWriter {
    async fn once(&mut self) -> Result<u64, String> {
        let value = self.ids.next().simple().to_string().repeat(VALUE_BYTES / 32).into_bytes();
        self.client.put(self.key.clone(), value).await.map(|()| 1).map_err(|status| status.to_string())
    }
}

/// Reads one key.
#[derive(Clone, Debug)]
pub struct EtcdReader {
    client: EtcdClient,
    key: Vec<u8>,
}

impl Operation for EtcdReader {
    async fn once(&mut self) -> Result<u64, String> {
        let answer = self.client.get(self.key.clone()).await.map_err(|status| status.to_string())?;
        if answer.kvs.len() == 1 { Ok(1) } else { Err("the key is not there".to_owned()) }
    }
}

fn etcd_channels(cluster: &EtcdCluster, runtime: &Runtime, at: usize, clients: usize) -> Vec<Channel> {
    let dial = || runtime.block_on(cluster.connect(at)).expect("connect to etcd");
    (0..connections(clients)).map(|_| dial()).collect()
}

/// Creates clients that write to the etcd member with index `at`.
#[must_use]
pub fn etcd_writers(cluster: &EtcdCluster, runtime: &Runtime, at: usize, clients: usize) -> Vec<EtcdWriter> {
    let channels = etcd_channels(cluster, runtime, at, clients);
    (0..clients).map(|n| EtcdWriter::new(channels[n % channels.len()].clone(), etcd_key(n % KEYS))).collect()
}

/// Creates clients that read from the etcd member with index `at`.
#[must_use]
pub fn etcd_readers(cluster: &EtcdCluster, runtime: &Runtime, at: usize, clients: usize) -> Vec<EtcdReader> {
    let channels = etcd_channels(cluster, runtime, at, clients);
    let client = |n: usize| EtcdClient::new(channels[n % channels.len()].clone());
    (0..clients).map(|n| EtcdReader { client: client(n), key: etcd_key(n % KEYS) }).collect()
}

/// The results of one system's repeated runs, each with the servers' CPU time per command in microseconds. Unlike the
/// rate, CPU time hardly depends on other load on the machine.
#[derive(Clone, Debug, Default)]
pub struct Runs(Vec<(Load, f64)>);

impl Runs {
    /// Runs the load once and records the result. `servers` are the process ids of the servers.
    pub fn run<O: Operation>(&mut self, runtime: &Runtime, servers: &[i32], clients: Vec<O>, span: Span) {
        let used = || servers.iter().map(|pid| processes::cpu_time(*pid)).sum::<Duration>();
        let before = used();
        let load = runtime.block_on(closed_loop(clients, span));
        #[allow(clippy::cast_precision_loss)]
        let cpu_us = used().saturating_sub(before).as_secs_f64() * 1e6 / load.done.max(1) as f64;
        self.0.push((load, cpu_us));
    }

    /// The median of one figure; `None` when nothing was run.
    #[must_use]
    pub fn median_of(&self, of: impl Fn(&Load) -> f64) -> Option<f64> {
        (!self.0.is_empty()).then(|| median(self.0.iter().map(|(load, _)| of(load))))
    }

    /// The median of the servers' processor time for one command, in microseconds.
    #[must_use]
    pub fn cpu(&self) -> Option<f64> {
        (!self.0.is_empty()).then(|| median(self.0.iter().map(|(_, cpu_us)| *cpu_us)))
    }
}

/// The targets of a comparison. A figure with an empty target is only reported.
#[derive(Clone, Copy, Debug, Default)]
pub struct Targets {
    /// Target ratio of our rate to theirs.
    pub rate: &'static str,
    /// Target ratio of our median time to theirs.
    pub p50: &'static str,
    /// Target ratio of our 99th percentile to theirs.
    pub p99: &'static str,
}

/// Figures of both sides under one name, and their ratios.
#[must_use]
pub fn compared(name: &str, ours: &Runs, etcd: &Runs, targets: Targets) -> Vec<Figure> {
    type Of = fn(&Runs) -> Option<f64>;
    let parts: [(&str, &str, Of, &str); 4] = [
        ("rate", "1/s", |runs| runs.median_of(|load| load.rate), targets.rate),
        ("p50", "ms", |runs| runs.median_of(|load| load.p50), targets.p50),
        ("p99", "ms", |runs| runs.median_of(|load| load.p99), targets.p99),
        ("cpu", "us", Runs::cpu, ""),
    ];
    let mut figures = Vec::new();
    for (part, unit, value_of, target) in parts {
        let (mine, theirs) = (value_of(ours), value_of(etcd));
        figures.extend(mine.map(|value| Figure::new(format!("{name}_{part}"), value, unit, "")));
        figures.extend(theirs.map(|value| Figure::new(format!("peer_etcd_{name}_{part}"), value, unit, "")));
        if let (Some(mine), Some(theirs)) = (mine, theirs.filter(|theirs| *theirs > 0.0)) {
            figures.push(Figure::new(format!("{name}_{part}_vs_etcd"), mine / theirs, "ratio", target));
        }
    }
    figures
}

/// Creates the runtime for the clients of both systems.
#[must_use]
pub fn runtime() -> Arc<Runtime> {
    api::runtime()
}
