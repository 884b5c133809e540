//! `stratavored restore`: creates a one-node cluster from a backup. The node has a new id and key, and the
//! old nodes are removed.
//!
//! The *incarnation* is a counter that is part of the id of every event and of every start of a runner. A restore
//! raises it, so that new ids cannot collide with those issued after the backup (rules P1, P30 in docs/protocol.md).

use std::fmt;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};
use stratavore_certs::{Ca, Credentials, Identity, KeyPair, Validity};
use stratavore_model::command::{
    CUT_KEYS_MAX, CreateToken, CutKeys, Joiner, RedeemToken, RemoveNode, SetNodeAddress,
};
use stratavore_model::{
    Actor, ClusterId, Command, Entry, HostState, NEWEST_CLUSTER_VERSION, NodeAddresses, NodeId, Role, State,
    TokenId, UserName,
};
use stratavore_raft::{BackupError, BackupHeader, ReservedNode, RestoreParams};
use stratavore_settings::chain;
use stratavore_settings::context::{Context, Contexts};

use crate::address::{self, Advertise};
use crate::config::{Config, daemon};
use crate::convert::id;
use crate::identity::removed_keys::{self, RemovedKey};
use crate::link::certificate::server_names;
use crate::program::data_dir::{DataDir, NodeFile, Ports};
use crate::program::exit::{Code, Failure};
use crate::program::init::{ADMIN_FILE, certified, refuse_zero};
use crate::program::storage;

/// The lifetime of the join tokens that the restore creates. Each is redeemed by the very next entry.
const TOKEN_TTL_MS: u64 = 60_000;

/// What was asked for on the command line.
#[derive(Debug)]
pub struct Request {
    pub file: PathBuf,
    /// The address at which others reach the new node. `None` keeps that of the node that made the backup.
    pub advertise: Option<Advertise>,
    /// The `removed-keys` file of an old node, so that keys removed after the backup stay removed (rule P30).
    pub removed_keys: Option<PathBuf>,
    /// The lowest incarnation to use, or 0. It is needed if the old cluster was restored or recovered again
    /// after the backup.
    pub incarnation_min: u64,
}

/// The result of `restore`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    pub cluster_id: String,
    pub data_dir: PathBuf,
    pub node_id: u64,
    pub incarnation: u64,
    /// The last Raft index that the backup contains.
    pub index: u64,
    /// Whether the backup had a reserved node key, which agents already trust.
    pub known_to_agents: bool,
    /// The number of hosts that must report their runners before the backup's pending runners are placed.
    pub hosts: usize,
    /// The user name of the new admin.
    pub admin: String,
    /// The file with the new admin's credentials and the node's address.
    pub admin_file: PathBuf,
    pub addresses: NodeAddresses,
}

impl fmt::Display for Restored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster_id, node_id, incarnation, index, admin, hosts, addresses, .. } = self;
        writeln!(
            f,
            "cluster {cluster_id} is restored up to index {index}: node {node_id}, incarnation {incarnation}"
        )?;
        writeln!(f, "run: stratavored run --data-dir {}", self.data_dir.display())?;
        writeln!(f, "admin context: {} (user {admin})", self.admin_file.display())?;
        writeln!(
            f,
            "users: their contexts still work; name the node with --cluster {} if it moved",
            addresses.grpc
        )?;
        writeln!(f, "nodes: never start the old ones again with their old directories; let new ones join")?;
        writeln!(
            f,
            "hosts: runners that were pending in the backup are not placed until all of its {hosts} have reported their runners"
        )?;
        writeln!(
            f,
            "hosts that joined later show as forgotten: `stratavore-agent join --again` there, with a new token"
        )?;
        if self.known_to_agents {
            writeln!(f, "agents: those that know {} come by themselves", addresses.quic)?;
        } else {
            writeln!(f, "agents: each has to be told, since the backup has no key that they know")?;
        }
        writeln!(f, "agents that do not come: stratavore-agent trust --data-dir D --node {}", addresses.quic)
    }
}

/// Restores `request.file` into an empty `data_dir`.
///
/// # Errors
/// [`Code::Conflict`] for a directory in use, [`Code::Corrupt`] for a damaged backup, [`Code::Usage`] for one that this
/// program cannot use.
pub async fn restore(data_dir: &Path, request: Request, config: &Config) -> Result<Restored, Failure> {
    let Request { file, advertise, removed_keys: removed_file, incarnation_min } = request;
    let header = stratavore_raft::read_backup_header(&file).map_err(|error| backup_failure(&error))?;
    let removed = removed_file.as_deref().map(removed_keys::read).transpose()?.unwrap_or_default();
    let dir = DataDir::create(data_dir).map_err(|failure| with_backup_cluster(failure, &header))?;
    let nonce = id::random().map_err(|error| Failure::generic("cannot restore", &error))?;
    // The history database may know of later incarnations than the backup does.
    let unused = crate::history::check::unused_incarnation(config, &header.cluster_id.to_string()).await;
    let incarnation_min = incarnation_min.max(unused);
    let plan =
        RestorePlan { config: config.clone(), advertise, nonce, incarnation_min, removed: removed.clone() };
    let (restored, key_material) =
        stratavore_raft::restore_from_file(&file, dir.path(), move |header, state| {
            plan.decide(header, state)
        })
        .await
        .map_err(|error| backup_failure(&error))?;
    dir.save_credentials(&key_material.node)?;
    removed_keys::create(dir.path(), &removed)
        .map_err(|error| Failure::generic("cannot save the list of removed keys", &error))?;
    let admin_file = data_dir.join(ADMIN_FILE);
    key_material.save_admin(&admin_file)?;
    let Location { host, ports, addresses } = key_material.location;
    dir.write_node_file(&NodeFile::new(key_material.cluster, key_material.id, &nonce, host, ports))?;
    Ok(Restored {
        cluster_id: key_material.cluster.to_string(),
        data_dir: data_dir.to_owned(),
        node_id: key_material.id.0,
        incarnation: restored.incarnation,
        index: restored.backup.index,
        known_to_agents: restored.backup.reserved.is_some(),
        hosts: key_material.hosts,
        admin: key_material.admin_name.to_string(),
        admin_file,
        addresses,
    })
}

/// The inputs of a restore, other than the backup.
struct RestorePlan {
    config: Config,
    advertise: Option<Advertise>,
    /// A random value that distinguishes the new incarnation from any other with the same number.
    nonce: [u8; 16],
    incarnation_min: u64,
    removed: Vec<RemovedKey>,
}

/// The ids, keys and certificates of the new node and the new admin.
struct KeyMaterial {
    cluster: ClusterId,
    id: NodeId,
    location: Location,
    node: Credentials,
    admin_name: UserName,
    admin: Credentials,
    /// The number of hosts in the backup that are not removed.
    hosts: usize,
}

impl RestorePlan {
    /// Chooses the restored cluster's node and admin. The node gets the id and key that the backup reserved
    /// for it, or else the next id and a new key. The admin is a new user, because the credentials of the
    /// existing users may be lost.
    fn decide(self, header: &BackupHeader, state: &State) -> Result<(RestoreParams, KeyMaterial), String> {
        let key_material = self.key_material(header, state).map_err(|error| chain(&*error))?;
        let params = RestoreParams {
            node_id: key_material.id,
            cluster_id: Some(key_material.cluster),
            raft_address: key_material.location.addresses.raft.clone(),
            nonce: self.nonce,
            incarnation_min: self.incarnation_min,
            at: id::now(),
            follow_up_entries: self.entries(state, &key_material).map_err(|error| chain(&*error))?,
        };
        Ok((params, key_material))
    }

    /// Chooses the new node's host and ports. Agents dial the addresses that they know, so the default is the
    /// address of the node that made the backup, and a host that had an old node keeps that node's ports.
    fn location(&self, header: &BackupHeader, state: &State) -> Result<Location, AnyError> {
        let mut old: Vec<_> = state.nodes().filter(|node| !node.removed).collect();
        // The node that made the backup comes first.
        old.sort_by_key(|node| node.id != header.node_id);
        let mut old = old.into_iter().filter_map(|node| host_and_ports(&node.addresses));
        let (host, known) = match &self.advertise {
            Some(advertise) => (advertise.host.clone(), old.find(|(host, _)| *host == advertise.host)),
            None => {
                let found = old.next().ok_or("the backup names no address; pass --advertise HOST")?;
                (found.0.clone(), Some(found))
            }
        };
        let grpc_port = self.advertise.as_ref().and_then(|advertise| advertise.port);
        let ports = address::ports(&self.config, grpc_port, known.map(|(_, ports)| ports));
        refuse_zero(ports)?;
        let addresses = address::advertised(&host, ports);
        Ok(Location { host, ports, addresses })
    }

    fn key_material(&self, header: &BackupHeader, state: &State) -> Result<KeyMaterial, AnyError> {
        let cluster = state.cluster().ok_or("the backup holds no cluster")?;
        let ca = Ca::from_parts(&cluster.ca_cert_der, cluster.ca_key_der.reveal())?;
        let now_s = id::now().0 / 1000;
        let location = self.location(header, state)?;
        let (id, key) = match &header.reserved {
            Some(ReservedNode { node, key }) => (*node, KeyPair::from_pkcs8_der(key.reveal())?),
            None => (cluster.next_node, KeyPair::generate()?),
        };
        let identity = Identity::Node { cluster: cluster.id.to_string(), id: id.0 };
        let validity = Validity::for_identity(&identity, now_s);
        let certificate = ca.issue(&key.public(), &identity, &server_names(&location.host), validity)?;
        let node = Credentials::new(ca.certificate_der(), &certificate, key)?;
        let new_incarnation = (cluster.incarnation.n + 1).max(self.incarnation_min);
        let admin_name = free_name(state, new_incarnation)?;
        let identity = Identity::User { cluster: cluster.id.to_string(), name: admin_name.to_string() };
        let admin = certified(&ca, &identity, &[], now_s)?;
        let hosts = state.hosts().filter(|host| host.state != HostState::Removed).count();
        Ok(KeyMaterial { cluster: cluster.id, id, location, node, admin_name, admin, hosts })
    }

    /// The entries to apply after the incarnation is raised: revoke the removed keys, replace the old nodes
    /// with the new one, and add the admin. The last old node can be removed only after the new one has
    /// joined. That old node is first given the new node's address, because a node may not join if the members
    /// could not reach its address (rule P21).
    fn entries(&self, state: &State, key_material: &KeyMaterial) -> Result<Vec<Entry>, AnyError> {
        let mut commands: Vec<Command> = self
            .removed
            .chunks(CUT_KEYS_MAX)
            .map(|keys| Command::CutKeys(CutKeys { keys: keys.to_vec() }))
            .collect();
        let mut old: Vec<NodeId> = state.nodes().filter(|node| !node.removed).map(|node| node.id).collect();
        let last = old.pop().ok_or("the backup holds no node")?;
        let remove = |node| Command::RemoveNode(RemoveNode { node });
        commands.extend(old.into_iter().map(remove));
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let (addresses, max_version) = (key_material.location.addresses.clone(), NEWEST_CLUSTER_VERSION);
        commands.push(Command::SetNodeAddress(SetNodeAddress {
            node: last,
            addresses: addresses.clone(),
            version: version.clone(),
            max_version,
        }));
        let node = Joiner::Node { addresses, version, max_version };
        commands.extend(admit(Role::Node, key_material.node.spki().0, node)?);
        commands.push(remove(last));
        let user = Joiner::User { name: Some(key_material.admin_name.clone()) };
        commands.extend(admit(Role::User, key_material.admin.spki().0, user)?);
        let at = id::now();
        let entry = |command| Entry { actor: Actor::System, request_id: None, at, term: None, command };
        Ok(commands.into_iter().map(entry).collect())
    }
}

/// Where the node is reached.
struct Location {
    host: String,
    ports: Ports,
    addresses: NodeAddresses,
}

/// Splits a node's recorded addresses into its host and its ports.
fn host_and_ports(addresses: &NodeAddresses) -> Option<(String, Ports)> {
    let split = |text: &str| -> Option<(String, u16)> {
        let (host, port) = text.rsplit_once(':')?;
        Some((host.trim_start_matches('[').trim_end_matches(']').to_owned(), port.parse().ok()?))
    };
    let NodeAddresses { grpc, quic, raft, join } = addresses;
    let (host, grpc) = split(grpc)?;
    let (quic, raft, join) = (split(quic)?.1, split(raft)?.1, split(join)?.1);
    Some((host, Ports { grpc, quic, raft, join, metrics: daemon::METRICS_PORT }))
}

type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// The commands that create a join token and redeem it, which is how every node and user is admitted.
/// `spki` is the hash of the joiner's public key.
fn admit(role: Role, spki: [u8; 32], joiner: Joiner) -> Result<[Command; 2], AnyError> {
    let token = TokenId::from_random(id::random()?);
    let secret: [u8; 32] = id::random()?;
    let secret_sha256 = Sha256::digest(secret).into();
    let labels = std::collections::BTreeMap::new();
    let create = CreateToken { id: token, role, ttl_ms: TOKEN_TTL_MS, labels, secret_sha256, roles: None };
    let redeem = RedeemToken { token, secret_sha256, spki, joiner };
    Ok([Command::CreateToken(create), Command::RedeemToken(redeem)])
}

/// An unused name for the new admin, such as `admin-2` in incarnation 2.
fn free_name(state: &State, incarnation: u64) -> Result<UserName, AnyError> {
    let first = format!("admin-{incarnation}");
    let others = (2..1000).map(|n| format!("{first}-{n}"));
    for name in std::iter::once(first.clone()).chain(others) {
        let name: UserName = name.parse()?;
        if state.user(&name).is_none() {
            return Ok(name);
        }
    }
    Err(format!("every name like {first} is taken").into())
}

impl KeyMaterial {
    fn save_admin(&self, path: &Path) -> Result<(), Failure> {
        let context = Context {
            cluster_id: self.cluster.to_string(),
            user: self.admin_name.to_string(),
            endpoints: vec![self.location.addresses.grpc.clone()],
            ca: self.admin.ca_pem(),
            certificate: self.admin.certificate_pem(),
            key: self.admin.key_pem().to_string(),
        };
        let mut contexts = Contexts::default();
        let make_current = true;
        contexts
            .put(self.admin_name.as_str(), context, make_current)
            .and_then(|()| contexts.save(path))
            .map_err(|error| Failure::generic(&format!("cannot write {}", path.display()), &error))
    }
}

/// Adds the backup's cluster id to the error about a directory that is in use.
fn with_backup_cluster(failure: Failure, header: &BackupHeader) -> Failure {
    if failure.code != Code::Conflict {
        return failure;
    }
    let message = format!("{}; the backup belongs to cluster {}", failure.message(), header.cluster_id);
    Failure::saying(failure.code, message, "restore into an empty directory: nothing is ever overwritten")
}

fn backup_failure(error: &BackupError) -> Failure {
    let message = chain(error);
    match error {
        BackupError::Damaged { .. } => Failure::saying(
            Code::Corrupt,
            message,
            "take another copy of this backup, or an older one; nothing was restored",
        ),
        BackupError::Newer { .. } => Failure::saying(
            Code::Usage,
            message,
            "install the version that made it; `cluster finalize` cannot be undone",
        ),
        BackupError::Open(error) => storage::failure(error),
        BackupError::OtherCluster { .. } | BackupError::Refused(_) => {
            Failure::saying(Code::Usage, message, "nothing was restored; name another backup")
        }
        BackupError::Read(_) => Failure::saying(Code::Generic, message, ""),
        BackupError::Io { .. } => Failure::saying(
            Code::Usage,
            message,
            "check the name of the backup, and that the disk has room and the directory is writable",
        ),
    }
}
