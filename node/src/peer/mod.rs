//! Connections between this node and the other nodes. Besides Raft traffic, they carry hosts' lease renewals
//! to the leader, and terminal streams to a host's *gateway*, the node to which its agent is connected.
//!
//! ```text
//!  discovery ----------> dial (probes for nodes whose address has changed)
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
