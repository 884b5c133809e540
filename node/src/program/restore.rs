//! `stratavored restore`: creates a one-node cluster from a backup. The node has a new id and key, and the old nodes are removed.
//!
//! Host agents accept only nodes whose keys they know. So the cluster announces a *reserved* node id and key to them in advance.
//! A backup normally contains that id and key, and the restore gives them to the new node.
//! A restore raises the incarnation, so that new ids cannot collide with those issued after the backup (rules P1, P30 in
//! docs/internals/protocol.md).

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sha2::{Digest, Sha256};
use stratavore_certs::{Ca, Credentials, Identity, KeyPair, Validity};
use stratavore_model::command::{CreateToken, Joiner, RedeemToken, RemoveNode, SetNodeAddress};
use stratavore_model::{
    Actor, ClusterId, Command, Entry, HostState, NEWEST_CLUSTER_VERSION, NodeAddresses, NodeId, Role, State,
    TokenId, UserName,
};
use stratavore_raft::{BackupError, BackupHeader, ReservedNode, RestoreParams};
use stratavore_settings::context::{Context, Contexts};
use stratavore_settings::format_error_chain;
use stratavore_store::backup::Segments;

use crate::address::{self, Advertise};
use crate::backups::heartbeat::Heartbeat;
use crate::backups::original::Probe;
use crate::config::{Config, daemon};
use crate::convert::id;
use crate::data_dir::{DataDir, NodeFile, Ports};
use crate::exit::{Code, Failure};
use crate::gate::{Life, Original, Shut};
use crate::identity::issuer::server_names;
use crate::identity::removed_keys;
use crate::program::find_revocations;
use crate::program::init::{ADMIN_FILE, generate_credentials, refuse_port_zero};
use crate::program::logins::{Choices, Lockout, Logins};
use crate::program::restored::Restored;
use crate::program::restored_sessions::{self, NewStore};
use crate::sessions::has_stored_work;
use crate::storage;

/// The lifetime of the join tokens that the restore creates. It can be short, because each token is redeemed by the
/// next Raft log entry.
const TOKEN_TTL_MS: u64 = 60_000;

/// What the restored cluster is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// It takes the place of a cluster that is lost.
    Replacement,
    /// It is only looked at.
    Trial,
}

/// What was asked for on the command line.
#[derive(Debug)]
pub struct Request {
    pub file: PathBuf,
    pub purpose: Purpose,
    /// Where the sessions of a scheduled backup are.
    pub segments: Option<Segments>,
    /// Whether to go on without the parts of sessions that cannot be read.
    pub accept_loss: bool,
    /// The address at which others reach the new node. `None` means the address of the node that made the backup.
    pub advertise: Option<Advertise>,
    /// An old node's `removed-keys` file, in addition to the lists beside the scheduled backups.
    pub removed_keys: Option<PathBuf>,
    pub logins: Choices,
    /// The lowest incarnation to use, or 0 for no minimum. It is needed if the old cluster's incarnation was raised after the
    /// backup was made.
    pub incarnation_min: u64,
}

/// Restores `request.file` into an empty `data_dir`.
///
/// # Errors
/// [`Code::Conflict`] for a directory in use, [`Code::Corrupt`] for a damaged backup, [`Code::Usage`] for a backup that this
/// version of `stratavored` cannot use, or whose logins need the operator's decision.
pub async fn restore(data_dir: &Path, request: Request, config: &Config) -> Result<Restored, Failure> {
    let Request { file, advertise, incarnation_min, purpose, segments, accept_loss, .. } = request;
    let header = stratavore_raft::read_backup_header(&file).map_err(|error| backup_failure(&error))?;
    let given = request.removed_keys.as_deref().map(removed_keys::read).transpose()?.unwrap_or_default();
    let dir = DataDir::create(data_dir).map_err(|failure| add_backup_cluster_id(failure, &header))?;
    let beside = segments.as_ref().map(|segments| &segments.shelf);
    let (known, coverage) = Box::pin(find_revocations::find(&header, given, beside, config, data_dir)).await;
    let logins = Arc::new(Logins { known, coverage, choices: request.logins, purpose });
    Box::pin(require_decision(&logins, &file, &dir)).await?;
    let new_store = NewStore::at(data_dir);
    let imported = Box::pin(new_store.fill(&file, segments.as_ref(), accept_loss)).await?;
    let nonce = id::random().map_err(|error| Failure::generic("cannot restore", &error))?;
    // The old cluster might have reached a later incarnation than the backup's. If it exported events to Postgres, the highest
    // incarnation is recorded there.
    let first_unused_incarnation = match purpose {
        Purpose::Replacement => {
            crate::history::check::unused_incarnation(config, &header.cluster_id.to_string()).await
        }
        Purpose::Trial => 0,
    };
    let incarnation_min = incarnation_min.max(first_unused_incarnation);
    let plan = RestorePlan {
        purpose,
        config: config.clone(),
        advertise,
        nonce,
        incarnation_min,
        logins: logins.clone(),
    };
    let (restored, (identities, lockouts)) =
        stratavore_raft::restore_from_file(&file, dir.path(), move |header, state| {
            plan.prepare(header, state)
        })
        .await
        .map_err(|error| backup_failure(&error))?;
    new_store.keep();
    dir.save_credentials(&identities.node)?;
    removed_keys::create(dir.path(), &logins.known)
        .map_err(|error| Failure::generic("cannot save the list of removed keys", &error))?;
    let admin_file = data_dir.join(ADMIN_FILE);
    identities.save_admin(&admin_file)?;
    let gate = match purpose {
        Purpose::Trial => Shut::Trial,
        Purpose::Replacement => {
            let heartbeat = Heartbeat::of(config, identities.cluster, data_dir);
            let probe = Probe { credentials: Arc::new(identities.node), heartbeat };
            let original = Original {
                addresses: identities.old_addresses,
                restored_at_ms: id::now().0,
                life: Life::Silent,
            };
            Shut::Restored(Original { life: probe.look(&original, None).await, ..original })
        }
    };
    // The node cannot start before its own file exists.
    gate.save(data_dir).map_err(|error| Failure::generic("cannot save the gate's file", &error))?;
    let Location { host: host_name, ports, addresses } = identities.location;
    dir.write_node_file(&NodeFile::new(identities.cluster, identities.node_id, &nonce, host_name, ports))?;
    Ok(Restored {
        sessions: restored_sessions::describe(&imported, &identities.sessions, config),
        gate,
        cluster_id: identities.cluster.to_string(),
        data_dir: data_dir.to_owned(),
        node_id: identities.node_id.0,
        incarnation: restored.incarnation,
        index: restored.backup.index,
        is_key_known_to_agents: restored
            .backup
            .reserved
            .is_some_and(|reserved| reserved.node == identities.node_id),
        taken_at_ms: restored.backup.at.0,
        contents: identities.contents,
        host_count: identities.host_count,
        admin: identities.admin_name.to_string(),
        admin_file,
        addresses,
        revocations: logins.describe_coverage(),
        lockouts,
    })
}

/// Refuses a restore whose logins need a decision, before its sessions are unpacked. The state is read only to list the logins.
async fn require_decision(logins: &Arc<Logins>, file: &Path, dir: &DataDir) -> Result<(), Failure> {
    if !logins.needs_decision() {
        return Ok(());
    }
    let to_list = Arc::clone(logins);
    let read = stratavore_raft::restore_from_file::<_, ()>(file, dir.path(), move |_, state| {
        Err(to_list.list(state, id::now()))
    });
    read.await.map(drop).map_err(|error| match error {
        BackupError::Refused(listed) => logins.refusal(&listed),
        error => backup_failure(&error),
    })
}

/// The inputs of a restore, other than the backup.
struct RestorePlan {
    purpose: Purpose,
    config: Config,
    advertise: Option<Advertise>,
    /// Random bytes that are stored with the incarnation. Two restores of one backup can reach the same incarnation, and these
    /// bytes tell the two resulting clusters apart.
    nonce: [u8; 16],
    incarnation_min: u64,
    logins: Arc<Logins>,
}

/// The ids, keys and certificates of the new node and the new admin, and other facts that `restore` needs once the data is
/// written.
struct NewIdentities {
    cluster: ClusterId,
    node_id: NodeId,
    location: Location,
    /// The API addresses of the nodes in the backup.
    old_addresses: Vec<String>,
    node: Credentials,
    admin_name: UserName,
    admin: Credentials,
    /// The number of hosts in the backup that are not removed.
    host_count: usize,
    contents: String,
    /// The names of the sessions that have stored work, by their scope in the store.
    sessions: BTreeMap<String, String>,
}

impl RestorePlan {
    /// Chooses the restored cluster's node and admin. The node gets the id and key that the backup reserved
    /// for it, or else the next id and a new key. The admin is a new user, because the credentials of the
    /// existing users may be lost. The lines say who loses access again.
    fn prepare(
        self,
        header: &BackupHeader,
        state: &State,
    ) -> Result<(RestoreParams, (NewIdentities, Vec<String>)), String> {
        let lockout = self.logins.lockout(state, id::now())?;
        let identities =
            self.create_identities(header, state).map_err(|error| format_error_chain(&*error))?;
        let params = RestoreParams {
            node_id: identities.node_id,
            cluster_id: Some(identities.cluster),
            raft_address: identities.location.addresses.raft.clone(),
            nonce: self.nonce,
            incarnation_min: self.incarnation_min,
            now: id::now(),
            follow_up_entries: Self::follow_up_entries(state, &identities, &lockout)
                .map_err(|error| format_error_chain(&*error))?,
        };
        Ok((params, (identities, lockout.report)))
    }

    /// Chooses the new node's host name and ports. Agents dial the addresses that they already know, so old addresses are reused.
    /// Without `--advertise`, the new node takes the address of the node that made the backup. If `--advertise` names the machine
    /// of an old node, the new node takes that node's ports. Ports given in the configuration or with `--advertise` take
    /// precedence.
    fn choose_location(&self, header: &BackupHeader, state: &State) -> Result<Location, AnyError> {
        let mut old_nodes: Vec<_> = state.nodes().filter(|node| !node.removed).collect();
        // The node that made the backup comes first.
        old_nodes.sort_by_key(|node| node.id != header.node_id);
        let metrics_port = header.reserved.as_ref().and_then(|reserved| reserved.metrics_port);
        let metrics_port_of =
            |node| metrics_port.filter(|_| node == header.node_id).unwrap_or(daemon::METRICS_PORT);
        let mut old_addresses = old_nodes
            .into_iter()
            .filter_map(|node| host_and_ports(&node.addresses, metrics_port_of(node.id)));
        let (host, old_address) = match &self.advertise {
            Some(advertise) => {
                (advertise.host.clone(), old_addresses.find(|(host, _)| *host == advertise.host))
            }
            None if self.purpose == Purpose::Trial => {
                (Ipv4Addr::LOCALHOST.to_string(), Some((String::new(), unused_ports()?)))
            }
            None => {
                let first =
                    old_addresses.next().ok_or("the backup names no address; pass --advertise HOST")?;
                (first.0.clone(), Some(first))
            }
        };
        let grpc_port = self.advertise.as_ref().and_then(|advertise| advertise.port);
        let ports = address::choose_ports(&self.config, grpc_port, old_address.map(|(_, ports)| ports));
        refuse_port_zero(ports)?;
        let addresses = address::advertised_addresses(&host, ports);
        Ok(Location { host, ports, addresses })
    }

    fn create_identities(&self, header: &BackupHeader, state: &State) -> Result<NewIdentities, AnyError> {
        let cluster = state.cluster().ok_or("the backup holds no cluster")?;
        let ca = Ca::from_parts(&cluster.ca_cert_der, cluster.ca_key_der.reveal())?;
        let now_s = id::now().0 / 1000;
        let location = self.choose_location(header, state)?;
        // The cluster revokes a reserved key once there are enough newer backups, and a revoked key cannot join.
        let is_revoked = |node| self.logins.known.keys.values().any(|owner| *owner == Actor::Node(node));
        // No host is to trust a trial.
        let reserved = header.reserved.as_ref().filter(|_| self.purpose == Purpose::Replacement);
        let (id, key) = match reserved.filter(|reserved| !is_revoked(reserved.node)) {
            Some(ReservedNode { node, key, .. }) => (*node, KeyPair::from_pkcs8_der(key.reveal())?),
            None => (cluster.next_node, KeyPair::generate()?),
        };
        let identity = Identity::Node { cluster: cluster.id.to_string(), id: id.0 };
        let validity = Validity::for_identity(&identity, now_s);
        let certificate = ca.issue(&key.public(), &identity, &server_names(&location.host), validity)?;
        let node = Credentials::new(ca.certificate_der(), &certificate, key)?;
        let new_incarnation = (cluster.incarnation.n + 1).max(self.incarnation_min);
        let admin_name = unused_admin_name(state, new_incarnation)?;
        let identity = Identity::User { cluster: cluster.id.to_string(), name: admin_name.to_string() };
        let admin = generate_credentials(&ca, &identity, &[], now_s)?;
        let host_count = state.hosts().filter(|host| host.state != HostState::Removed).count();
        let contents = describe_contents(state, host_count);
        Ok(NewIdentities {
            sessions: state
                .sessions()
                .filter(|session| has_stored_work(session))
                .map(|session| (session.id.to_string(), session.name.to_string()))
                .collect(),
            old_addresses: state
                .nodes()
                .filter(|node| !node.removed)
                .map(|node| node.addresses.grpc.clone())
                .collect(),
            cluster: cluster.id,
            node_id: id,
            location,
            node,
            admin_name,
            admin,
            host_count,
            contents,
        })
    }

    /// The Raft log entries to apply after the incarnation is raised. They revoke the removed keys, replace the old nodes with
    /// the new one, add the admin, and remove or demote users again.
    ///
    /// The last old node can be removed only after the new node has joined. But a join is refused if it would mix nodes that have
    /// loopback addresses with nodes that do not. To pass that check, the last old node is first given the new node's address.
    fn follow_up_entries(
        state: &State,
        identities: &NewIdentities,
        lockout: &Lockout,
    ) -> Result<Vec<Entry>, AnyError> {
        let mut commands = lockout.of_keys.clone();
        let mut old_nodes: Vec<NodeId> =
            state.nodes().filter(|node| !node.removed).map(|node| node.id).collect();
        let last_old_node = old_nodes.pop().ok_or("the backup holds no node")?;
        let remove = |node| Command::RemoveNode(RemoveNode { node });
        commands.extend(old_nodes.into_iter().map(remove));
        let version = env!("CARGO_PKG_VERSION").to_owned();
        // `max_version` is the newest version of the cluster's replication rules that this binary supports.
        let (addresses, max_version) = (identities.location.addresses.clone(), NEWEST_CLUSTER_VERSION);
        commands.push(Command::SetNodeAddress(SetNodeAddress {
            node: last_old_node,
            addresses: addresses.clone(),
            version: version.clone(),
            max_version,
        }));
        let node = Joiner::Node { addresses, version, max_version };
        commands.extend(join_commands(Role::Node, identities.node.spki().0, node)?);
        commands.push(remove(last_old_node));
        let user = Joiner::User { name: Some(identities.admin_name.clone()) };
        commands.extend(join_commands(Role::User, identities.admin.spki().0, user)?);
        commands.extend(lockout.of_users.iter().cloned());
        let at = id::now();
        let entry = |command| Entry { actor: Actor::System, request_id: None, at, term: None, command };
        Ok(commands.into_iter().map(entry).collect())
    }
}

fn describe_contents(state: &State, host_count: usize) -> String {
    let counts = [
        (state.nodes().filter(|node| !node.removed).count(), "node"),
        (host_count, "host"),
        (state.users().len(), "user"),
        (state.projects().len(), "project"),
        (state.live_runner_count(), "live runner"),
        (state.sessions().filter(|session| !session.deleted).count(), "session"),
        (state.schedules().len(), "schedule"),
    ];
    counts.map(|(count, noun)| format!("{count} {noun}{}", if count == 1 { "" } else { "s" })).join(", ")
}

/// Where the node is reached.
struct Location {
    /// The DNS name or IP address of the node's machine. This is not a host in the sense of a machine that runs runners.
    host: String,
    ports: Ports,
    addresses: NodeAddresses,
}

/// Ports for a trial, which may share its machine with a node of the original.
fn unused_ports() -> std::io::Result<Ports> {
    let mut held = Vec::new();
    let mut next = || {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let port = listener.local_addr().map(|address| address.port());
        held.push(listener);
        port
    };
    Ok(Ports { grpc: next()?, quic: next()?, raft: next()?, join: next()?, metrics: next()? })
}

/// Splits a node's recorded addresses into its host name and its ports.
fn host_and_ports(addresses: &NodeAddresses, metrics: u16) -> Option<(String, Ports)> {
    let split = |text: &str| -> Option<(String, u16)> {
        let (host, port) = text.rsplit_once(':')?;
        Some((host.trim_start_matches('[').trim_end_matches(']').to_owned(), port.parse().ok()?))
    };
    let NodeAddresses { grpc, quic, raft, join } = addresses;
    let (host, grpc) = split(grpc)?;
    let (quic, raft, join) = (split(quic)?.1, split(raft)?.1, split(join)?.1);
    Some((host, Ports { grpc, quic, raft, join, metrics }))
}

type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// The commands that create a join token and redeem it, which is how every node and user is admitted.
/// `spki` is the hash of the joiner's public key.
fn join_commands(role: Role, spki: [u8; 32], joiner: Joiner) -> Result<[Command; 2], AnyError> {
    let token = TokenId::from_random(id::random()?);
    let secret: [u8; 32] = id::random()?;
    let secret_sha256 = Sha256::digest(secret).into();
    let labels = BTreeMap::new();
    let create =
        CreateToken { id: token, role, ttl_ms: TOKEN_TTL_MS, labels, secret_sha256, roles: None, uses: None };
    let redeem = RedeemToken { token, secret_sha256, spki, joiner };
    Ok([Command::CreateToken(create), Command::RedeemToken(redeem)])
}

/// An unused name for the new admin, such as `admin-2` in incarnation 2.
fn unused_admin_name(state: &State, incarnation: u64) -> Result<UserName, AnyError> {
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

impl NewIdentities {
    /// Writes the admin's credentials and the node's address to `path` as a context.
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
fn add_backup_cluster_id(failure: Failure, header: &BackupHeader) -> Failure {
    if failure.code != Code::Conflict {
        return failure;
    }
    let message = format!("{}; the backup belongs to cluster {}", failure.message(), header.cluster_id);
    Failure::from_message(
        failure.code,
        message,
        "restore into an empty directory: nothing is ever overwritten",
    )
}

pub(super) fn backup_failure(error: &BackupError) -> Failure {
    let message = format_error_chain(error);
    match error {
        BackupError::Damaged { .. } => Failure::from_message(
            Code::Corrupt,
            message,
            "use another copy of this backup, or an older backup; nothing was restored",
        ),
        BackupError::Newer { .. } => Failure::from_message(
            Code::Usage,
            message,
            "install the version that made the backup; after `stratavore cluster finalize` has ended an upgrade, older versions cannot read new backups",
        ),
        BackupError::Open(error) => storage::open_failure(error),
        BackupError::OtherCluster { .. } | BackupError::Refused(_) => Failure::from_message(
            Code::Usage,
            message,
            "nothing was restored; correct the options, or name another backup",
        ),
        BackupError::Read(_) => Failure::from_message(Code::Generic, message, ""),
        BackupError::Io { .. } => Failure::from_message(
            Code::Usage,
            message,
            "check the name of the backup, and that the disk has room and the directory is writable",
        ),
    }
}
