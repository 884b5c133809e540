//! Decides which nodes, hosts and users are allowed to connect to this node, and manages this node's own certificate.

pub(crate) mod admission;
pub(crate) mod first_nodes;
pub(crate) mod forgotten;
pub(crate) mod issuer;
pub(crate) mod own_certificate;
pub(crate) mod removal;
pub(crate) mod removed_keys;
pub(crate) mod revocations;
