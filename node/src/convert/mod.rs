//! Converts between protobuf messages and the model's types; no other module does that. Times and random ids are filled in here, before a
//! command is proposed, so that applying it gives the same result on every node. A malformed field is reported with the model's
//! `Rejected` error.

pub(crate) mod agent;
pub(crate) mod command;
pub(crate) mod constraints;
pub(crate) mod event;
pub(crate) mod explain;
pub(crate) mod host;
pub(crate) mod id;
pub(crate) mod identity;
pub(crate) mod inbox;
pub(crate) mod isolation;
pub(crate) mod project;
pub(crate) mod runner;
pub(crate) mod session;
pub(crate) mod spending;
pub(crate) mod token;
pub(crate) mod user;
