//! Other nodes of the cluster: dialling them, being dialled by them, and the traffic between them.
//!
//! ```text
//!  search -------------> dial, while a node is not where the cluster says
//!  raft ---------------> dial (mTLS, the node id, the registry) --> raft port of the peer
//!  link, terminal --> channels -- PeerService, API port -------> leader (renewals), gateway (terminals)
//! ```

mod calls;
pub(crate) mod channels;
pub(crate) mod contact;
pub(crate) mod dial;
pub(crate) mod discovery;
pub(crate) mod renewals;
pub(crate) mod reply_to;
pub(crate) mod service;
pub(crate) mod terminal;
