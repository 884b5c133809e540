//! A control-plane node: gRPC API, join service, agents over QUIC, placement and liveness while it leads.
//!
//! Two ideas only: **propose** (decide, replicate, apply, reply) and **level-triggered loop** (wait for a change of the applied state,
//! read it, compare, act). Everything that is remembered is in the replicated state; a node that is killed and restarted has lost
//! nothing but its connections.
//!
//! ```text
//!  listen (TLS) -> grpc -> api ------> raft::Handle <------ leader (placement, liveness, timers, membership)
//!                       -> join -----------^  |
//!  link (QUIC) ----------> ingest ---------'  '--> dispatch, events, watches (changes of the applied state)
//!  peer (other nodes) <--> raft, renewals to the leader, terminals to the gateway of a host
//! ```
//!
//! Deliberately absent: SQL and message brokers outside `history` (which comes later), openraft and RocksDB, `unsafe`, and plaintext
//! ports, except the one for Prometheus on loopback and, if configured, `web` for a reverse proxy.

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
