//! The fuzz targets, one file each. `cluster` is a fixture that several of them share.

mod agent;
mod api;
mod certificate;
mod cluster;
mod datagrams;
mod devcontainer;
mod egress;
mod filter;
mod frame;
mod gateway;
mod keys;
mod log;
mod machine;
mod markup;
mod memo;
mod peer;
mod project;
mod proposal;
mod push;
mod record;
mod remote;
mod sandbox;
mod screen;
mod settings;
mod shim;
mod tasks;
mod test_report;
mod token;

use super::Target;

/// Every target.
pub const ALL: [Target; 27] = [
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
    datagrams::TARGET,
    project::TARGET,
    devcontainer::TARGET,
    remote::TARGET,
    egress::TARGET,
    push::TARGET,
    keys::TARGET,
    markup::TARGET,
    memo::TARGET,
    sandbox::TARGET,
    tasks::TARGET,
    machine::TARGET,
    proposal::TARGET,
    test_report::TARGET,
];
