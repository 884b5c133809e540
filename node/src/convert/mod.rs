//! Converts between protobuf messages and the types of `stratavore_model`, the replicated state machine; no other module does
//! that. Times and random ids are filled in here, before a command is proposed to Raft, so that the command gives the same result
//! on every node. A malformed field is reported as a `stratavore_model::Rejected` error.

pub(crate) mod agent;
pub(crate) mod assessment;
pub(crate) mod change;
mod check_run;
pub(crate) mod command;
pub(crate) mod constraints;
pub(crate) mod cost_limit;
pub(crate) mod credentials;
pub(crate) mod defaults;
pub(crate) mod event;
pub(crate) mod explain;
pub(crate) mod forge;
pub(crate) mod host;
pub(crate) mod id;
pub(crate) mod identity;
pub(crate) mod inbox;
pub(crate) mod isolation;
pub(crate) mod pool;
pub(crate) mod preview;
pub(crate) mod profile;
pub(crate) mod project;
pub(crate) mod provider;
pub(crate) mod repository;
pub(crate) mod result;
pub(crate) mod runner;
pub(crate) mod sandbox;
pub(crate) mod session;
pub(crate) mod setup;
pub(crate) mod spending;
pub(crate) mod status;
pub(crate) mod token;
pub(crate) mod user;
