//! The `trust` command, with which this host's operator gives the agent new node addresses. It is needed when the cluster was restored
//! at another address, or from a backup so old that this host knows none of its nodes.
//!
//! On its next connection the agent accepts any node at those addresses that has a certificate from the CA. The backup may predate
//! the cluster's current CA, so the agent goes back to trusting the CA that issued this host's own certificate.

use stratavore_certs::Credentials;

use crate::args;
use crate::data_dir::LockError;
use crate::failure::{Code, Failure};
use crate::join::data_dir;
use crate::membership::{Gateway, JOIN_FIRST, Membership, Trust};

/// Where nodes listen for agents by default.
const QUIC_PORT: u16 = 50052;

/// Replaces the stored list of nodes and clears their trusted keys. The first node that accepts the agent sends new keys. Returns the
/// text to print.
pub(crate) fn trust(args: &args::Trust) -> Result<String, Failure> {
    let dir = data_dir(&args.data_dir)?;
    let membership = Membership::load(&dir).map_err(|error| Failure::of(Code::Usage, &error, JOIN_FIRST))?;
    let _lock = dir.lock().map_err(|error| match error {
        LockError::Held { .. } => Failure::new(
            Code::Conflict,
            "the agent is running and would not notice the change",
            format!("it holds {}", dir.root().display()),
            format!(
                "stop it first with `stratavore-agent stop --data-dir {}`; its runners keep running",
                args.data_dir.display()
            ),
        ),
        other => other.failure(),
    })?;
    let unusable = |error: &stratavore_certs::Error| {
        Failure::of(Code::Generic, error, "restore the files of pki/, or join again with a new token")
    };
    Credentials::load(&dir.pki(), "host")
        .and_then(|current| current.trusting(current.issuer_der())?.save(&dir.pki(), "host"))
        .map_err(|error| unusable(&error))?;
    // A gateway is a node to which the agent may connect.
    let nodes = (0..)
        .zip(&args.node)
        .map(|(id, quic)| Gateway { id, quic: stratavore_join::with_port(quic, QUIC_PORT) })
        .collect();
    Trust { nodes, ..Trust::default() }
        .save(&dir)
        .map_err(|error| Failure::of(Code::Generic, &error, "check that the disk has room"))?;
    Ok(format!(
        "host {} will follow the node of cluster {} that answers at {}\nrun: stratavore-agent run --data-dir {}",
        membership.name,
        membership.cluster_id,
        args.node.join(" or "),
        args.data_dir.display()
    ))
}
