//! The fuzz targets, one file each. `cluster` is a fixture that several of them share.

mod agent;
mod api;
mod certificate;
mod cluster;
mod filter;
mod frame;
mod gateway;
mod log;
mod peer;
mod record;
mod screen;
mod settings;
mod shim;
mod token;

use super::Target;

/// Every target.
pub const ALL: [Target; 13] = [
    frame::TARGET,
    gateway::TARGET,
    agent::TARGET,
    shim::TARGET,
    screen::TARGET,
    api::TARGET,
    peer::TARGET,
    record::TARGET,
    log::TARGET,
    token::TARGET,
    certificate::TARGET,
    filter::TARGET,
    settings::TARGET,
];
