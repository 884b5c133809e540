//! `stratavored init`: creates a single-node cluster, its CA and its first user. It writes `node.json` last,
//! because that file marks the data directory as complete.

use std::path::{Path, PathBuf};

use stratavore_certs::{Ca, Credentials, Identity, KeyPair, Validity};
use stratavore_model::command::InitCluster;
use stratavore_model::{Actor, ClusterId, Command, Entry, NodeAddresses, NodeId, SecretBytes, UserName};
use stratavore_raft::BootstrapParams;
use stratavore_settings::context::{Context, Contexts};

use crate::address::{self, Advertise};
use crate::config::Config;
use crate::convert::id;
use crate::data_dir::{DataDir, NodeFile, Ports};
use crate::exit::{Code, Failure};
use crate::identity::issuer::server_names;
use crate::storage;

/// The first node's id.
const FIRST_NODE: NodeId = NodeId(1);

/// The first user's name.
const ADMIN: &str = "admin";

/// The file in the data directory that holds the first user's credentials and the cluster's address.
pub(crate) const ADMIN_FILE: &str = "admin.yaml";

/// The result of `init`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Initialized {
    pub cluster_id: String,
    pub admin_file: PathBuf,
    pub addresses: NodeAddresses,
}

/// Creates a cluster in `data_dir`. `advertise` is the address at which others will reach this node.
///
/// # Errors
/// Fails if a port is 0, if the directory is in use or not empty, or if a file cannot be written.
pub async fn init(data_dir: &Path, advertise: &Advertise, config: &Config) -> Result<Initialized, Failure> {
    // A new node has no ports saved from an earlier start.
    let recorded_ports = None;
    let ports = address::choose_ports(config, advertise.port, recorded_ports);
    refuse_port_zero(ports)?;
    let dir = DataDir::create(data_dir)?;
    let key_material = KeyMaterial::new(&advertise.host, ports)?;
    dir.save_credentials(&key_material.node)?;
    // The first entry of the Raft log.
    let first = Entry {
        actor: Actor::System,
        request_id: None,
        at: id::now(),
        term: None,
        command: Command::InitCluster(Box::new(key_material.build_init_command(config)?)),
    };
    let params = BootstrapParams {
        node_id: FIRST_NODE,
        cluster_id: key_material.cluster,
        raft_address: key_material.addresses.raft.clone(),
        first,
    };
    stratavore_raft::bootstrap(dir.path(), params).await.map_err(|error| storage::open_failure(&error))?;
    let admin_file = data_dir.join(ADMIN_FILE);
    key_material.save_admin_context(&admin_file)?;
    dir.write_node_file(&NodeFile::new(
        key_material.cluster,
        FIRST_NODE,
        &key_material.nonce,
        advertise.host.clone(),
        ports,
    ))?;
    Ok(Initialized {
        cluster_id: key_material.cluster.to_string(),
        admin_file,
        addresses: key_material.addresses,
    })
}

/// The ids, keys and certificates of the new cluster.
struct KeyMaterial {
    cluster: ClusterId,
    /// Random bytes that distinguish this cluster from any cluster that is later restored from its backup.
    nonce: [u8; 16],
    ca: Ca,
    node: Credentials,
    admin: Credentials,
    addresses: NodeAddresses,
}

impl KeyMaterial {
    fn new(host: &str, ports: Ports) -> Result<Self, Failure> {
        let no_randomness = |error: id::NoRandomness| Failure::generic("cannot make a cluster", &error);
        let cluster = ClusterId::from_random(id::random().map_err(no_randomness)?);
        let nonce = id::random().map_err(no_randomness)?;
        let now_s = id::now().0 / 1000;
        let issue = || {
            let ca = Ca::generate(cluster.as_str(), now_s)?;
            let node = Identity::Node { cluster: cluster.to_string(), id: FIRST_NODE.0 };
            let node = generate_credentials(&ca, &node, &server_names(host), now_s)?;
            let admin = Identity::User { cluster: cluster.to_string(), name: ADMIN.to_owned() };
            let admin = generate_credentials(&ca, &admin, &[], now_s)?;
            Ok((ca, node, admin))
        };
        let (ca, node, admin) = issue()
            .map_err(|error: stratavore_certs::Error| Failure::generic("cannot make certificates", &error))?;
        Ok(Self { cluster, nonce, ca, node, admin, addresses: address::advertised_addresses(host, ports) })
    }

    /// Builds the command that creates the cluster's replicated state. The `_spki` fields hold hashes of public keys.
    fn build_init_command(&self, config: &Config) -> Result<InitCluster, Failure> {
        let admin: UserName =
            ADMIN.parse().map_err(|error| Failure::generic("the admin's name is not valid", &error))?;
        Ok(InitCluster {
            cluster: self.cluster,
            nonce: self.nonce,
            // The timing of the leases that hosts renew to show that they are alive.
            lease: config.lease.to_settings(),
            ca_cert_der: self.ca.certificate_der().to_vec(),
            ca_key_der: SecretBytes::new(self.ca.key_pkcs8_der().to_vec()),
            node: FIRST_NODE,
            node_addresses: self.addresses.clone(),
            node_spki: self.node.spki().0,
            node_version: env!("CARGO_PKG_VERSION").to_owned(),
            admin,
            admin_spki: self.admin.spki().0,
            // A new cluster gets the newest cluster version that this node supports.
            version: stratavore_model::NEWEST_CLUSTER_VERSION,
            node_max_version: stratavore_model::NEWEST_CLUSTER_VERSION,
            wants_task_hold: config.sessions.wants_task_hold(),
        })
    }

    /// Writes a file with one context, with which the CLI connects as the first user.
    fn save_admin_context(&self, path: &Path) -> Result<(), Failure> {
        let context = Context {
            cluster_id: self.cluster.to_string(),
            user: ADMIN.to_owned(),
            endpoints: vec![self.addresses.grpc.clone()],
            ca: self.admin.ca_pem(),
            certificate: self.admin.certificate_pem(),
            key: self.admin.key_pem().to_string(),
        };
        let mut contexts = Contexts::default();
        let make_current = true;
        contexts
            .put(ADMIN, context, make_current)
            .and_then(|()| contexts.save(path))
            .map_err(|error| Failure::generic(&format!("cannot write {}", path.display()), &error))
    }
}

/// Generates a key pair, and a certificate for it that is signed by `ca`. `names` are the host names and addresses that the
/// certificate is valid for.
pub(crate) fn generate_credentials(
    ca: &Ca,
    identity: &Identity,
    names: &[String],
    now_s: u64,
) -> Result<Credentials, stratavore_certs::Error> {
    let key = KeyPair::generate()?;
    let certificate = ca.issue(&key.public(), identity, names, Validity::for_identity(identity, now_s))?;
    Credentials::new(ca.certificate_der(), &certificate, key)
}

/// Refuses port 0, which means "any free port", because other nodes, hosts and clients must know which ports to connect to.
pub(crate) fn refuse_port_zero(ports: Ports) -> Result<(), Failure> {
    let Ports { grpc, quic, raft, join, metrics } = ports;
    if [grpc, quic, raft, join, metrics].contains(&0) {
        return Err(Failure::from_message(
            Code::Usage,
            "port 0 cannot be advertised",
            "name the ports that others should connect to",
        ));
    }
    Ok(())
}
