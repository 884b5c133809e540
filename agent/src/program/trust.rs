//! The `trust` command, with which this host's operator tells the host agent where to find the nodes. The command is needed when
//! the cluster was restored at another address, or from a backup so old that this host knows none of the backup's nodes.
//!
//! On its next connection, the host agent accepts any node at the given addresses, provided that the node has a certificate from
//! the cluster's certificate authority (CA).
//!
//! If the cluster replaced its CA after the backup was taken, the host agent trusts the new CA, but the restored nodes use the old
//! one. This host's own certificate may still come from the old CA, because a host keeps its certificate until renewal is due. So
//! the command also makes the host agent trust the issuer of the host's own certificate, instead of the newest CA.

use stratavore_certs::Credentials;

use crate::data_dir::membership::{Gateway, JOIN_ADVICE, Membership, TrustBundle};
use crate::data_dir::{LockError, other_addresses};
use crate::program::args;
use crate::program::failure::{Code, Failure};
use crate::program::join::resolve_data_dir;

/// The port on which nodes listen for host agents by default.
const DEFAULT_QUIC_PORT: u16 = 50052;

/// Replaces the stored `TrustBundle`, which lists the nodes and their public keys, with one that has the given addresses and no
/// keys. The first node that accepts the host agent's connection sends a new list of keys. Returns the text to print.
pub(crate) fn trust(args: &args::Trust) -> Result<String, Failure> {
    let dir = resolve_data_dir(&args.data_dir)?;
    // The membership is this host's record of the cluster that it has joined.
    let membership =
        Membership::load(&dir).map_err(|error| Failure::from_error(Code::Usage, &error, JOIN_ADVICE))?;
    let _lock = dir.lock().map_err(|error| match error {
        LockError::Held { .. } => Failure::new(
            Code::Conflict,
            "the host agent is running and would not notice the change",
            format!("it has locked {}", dir.root().display()),
            format!(
                "stop it first with `stratavore-agent stop --data-dir {}`; the commands that it started keep running",
                args.data_dir.display()
            ),
        ),
        other => other.to_failure(),
    })?;
    let credentials_failure = |error: &stratavore_certs::Error| {
        Failure::from_error(
            Code::Generic,
            error,
            "restore the files in pki/, or join again with a new join token",
        )
    };
    Credentials::load(&dir.pki(), "host")
        .and_then(|current| current.with_trusted_ca(current.issuer_der())?.save(&dir.pki(), "host"))
        .map_err(|error| credentials_failure(&error))?;
    let nodes: Vec<Gateway> = (0..)
        .zip(&args.node)
        .map(|(id, address)| Gateway {
            id,
            quic: stratavore_join::with_default_port(address, DEFAULT_QUIC_PORT),
        })
        .collect();
    let addresses = nodes.iter().map(|node| node.quic.clone()).collect();
    TrustBundle { nodes, ..TrustBundle::default() }
        .save(&dir)
        .and_then(|()| other_addresses::save(&dir, &addresses))
        .map_err(|error| Failure::from_error(Code::Generic, &error, "check that the disk has room"))?;
    Ok(format!(
        "host {} will connect to any node of cluster {} at {}\nrun: {}",
        membership.name,
        membership.cluster_id,
        args.node.join(" or "),
        stratavore_settings::dirs::start_command("stratavore-agent", &args.data_dir)
    ))
}
