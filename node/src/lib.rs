//! The program `stratavored`, which is one node of a Raft cluster.
//!
//! A node serves the gRPC API, admits new nodes, hosts and users to the cluster, and talks to the host agents over QUIC. While it
//! is the Raft leader, it also places runners on hosts and decides which hosts are alive.
//!
//! The code follows two patterns. First, a request becomes a *proposal*: a change that Raft replicates and every node applies to
//! its copy of the state. Second, background work runs in *level-triggered loops*. Such a loop wakes when the state changes,
//! compares the state with what should be the case, and acts on the difference. Both patterns rely only on the replicated state,
//! so a node that is killed and restarted loses nothing but its connections.
//!
//! Only the `history` module uses SQL or a message broker, and only the `raft` crate uses openraft and RocksDB. There is no
//! `unsafe` code. Every port uses TLS, with two exceptions: the Prometheus port on loopback, and the `web` port if it is
//! configured to run behind a reverse proxy.
//!
//! The modules form layers, each of which uses only those below it: foundations; connections and identities; the services
//! (`backups`, `history`, `notify`, `sessions`, `contributions`, `leader`, `link`); `api`; the doors `web` and `grpc`; and `server`, which starts them all.
//! `chaos/tests/architecture.rs` keeps that order.
//!
//! The diagram shows how data flows between the parts. `ingest` commits the host agents' reports, and `dispatch` sends
//! instructions to the host agents. `join` admits newcomers to the cluster, and `link` holds the connections to the host agents.
//! `watches` are API calls that stream changes to clients. A *renewal* is a host's heartbeat.
//!
//! ```text
//!  listen (TLS) -> grpc -> api ------> raft::Handle <------ leader (placement, liveness, timers, membership)
//!                       -> join -----------^  |
//!  link (QUIC) ----------> ingest ---------'  '--> dispatch, events, watches (changes of the applied state)
//!  peer (other nodes) <--> Raft messages, renewals (forwarded to the leader), terminal I/O (forwarded to a host's gateway)
//! ```

// The futures of the session store are nested too deeply for the default.
#![recursion_limit = "256"]

mod address;
mod api;
mod backups;
mod changes;
pub mod config;
mod contributions;
mod convert;
mod cron;
mod data_dir;
mod error;
pub mod exit;
mod forges;
mod gate;
mod grpc;
mod health;
pub mod history;
mod hosts;
mod hub;
mod identity;
mod join;
mod leader;
mod limits;
mod link;
mod listen;
mod monitoring;
mod notify;
mod outcomes;
mod pace;
mod paged;
mod peer;
mod persons;
mod prices;
pub mod program;
mod project_file;
mod propose;
pub mod sans_io;
pub mod server;
mod sessions;
mod sign_on;
mod spending;
mod storage;
mod tasks;
mod term;
mod time_zone;
mod web;

pub use address::Advertise;
pub use program::main;
