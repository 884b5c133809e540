//! A node of the control plane, the program `stratavored`. It serves the gRPC API, lets new members join, and
//! talks to agents over QUIC. While it is the Raft leader, it also places runners on hosts and decides which
//! hosts are alive. A runner is one command on a host, and an agent is the process that manages a host.
//!
//! The code follows two patterns. A request becomes a *proposal*: a command that Raft replicates and every
//! node applies. Background work runs in *level-triggered loops*, which wait for a change of the applied
//! state, compare that with what should be, and act. A node that is killed and restarted therefore loses
//! nothing but its connections.
//!
//! Only `history` uses SQL or a message broker, and only the `raft` crate uses openraft and RocksDB. There is
//! no `unsafe` code. Every port uses TLS, except the Prometheus port on loopback and, if so configured, the
//! `web` port behind a reverse proxy.
//!
//! The diagram shows how data flows between the parts. `ingest` commits the agents' reports, and `dispatch`
//! sends the agents their instructions. A *renewal* is a host's sign of life. A host's *gateway* is the node
//! to which its agent is connected.
//!
//! ```text
//!  listen (TLS) -> grpc -> api ------> raft::Handle <------ leader (placement, liveness, timers, membership)
//!                       -> join -----------^  |
//!  link (QUIC) ----------> ingest ---------'  '--> dispatch, events, watches (changes of the applied state)
//!  peer (other nodes) <--> raft, renewals to the leader, terminals to the gateway of a host
//! ```

mod address;
mod api;
mod changes;
pub mod config;
mod convert;
mod cron;
mod grpc;
mod health;
pub mod history;
mod hosts;
mod identity;
mod leader;
mod link;
mod listen;
mod notify;
mod pace;
mod peer;
pub mod program;
mod project_file;
mod propose;
pub mod sans_io;
pub mod server;
mod sessions;
mod spending;
mod time_zone;
mod web;

pub use address::Advertise;
pub use program::main;
