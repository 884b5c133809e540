//! Connections between this node and the other nodes.
//!
//! Nodes connect to each other for these purposes:
//!
//! - Raft traffic goes to the peer's Raft port. `dial` opens the connection with mutual TLS, and checks that the peer is the
//!   intended node. `discovery` searches for nodes whose address has changed.
//! - A gateway forwards the heartbeats of its host agents, called *renewals*, to the leader (`renewals`).
//! - To reach a terminal on a host, the other nodes go through that host's gateway (`terminal`).
//!
//! Renewals and terminal streams go to the peer's API port. `channels` keeps those connections, and `service` answers the calls.

mod calls;
pub(crate) mod channels;
// Advises host agents to use another node while this node has no contact with the leader.
pub(crate) mod contact;
pub(crate) mod dial;
pub(crate) mod discovery;
pub(crate) mod environments;
// Routes the leader's answer to a renewal back to the host agent.
pub(crate) mod reply_to;
pub(crate) mod terminal;
