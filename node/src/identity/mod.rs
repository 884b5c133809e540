//! Which peers are admitted, and the credentials that this node presents.

pub(crate) mod admission;
pub(crate) mod first_nodes;
pub(crate) mod join;
pub(crate) mod own_certificate;
pub(crate) mod removal;
pub(crate) mod removed_keys;
