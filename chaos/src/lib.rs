//! A black-box harness for tests and benchmarks. It starts and kills the real programs, drives them through real
//! terminals, and measures them. It uses only the command line, the network protocols and `/proc`. The simulator in
//! `chaos/sim` is a separate package, which runs the decision logic without real processes.
//!
//! `bench`, `etcd` and `swarm` beside this file belong to the program `stratavore-chaos`, since no test needs them.
//!
//! Because this is a test library, a failed check panics with a message that says what was expected.

pub mod api;
pub mod binaries;
pub mod docker_host;
pub mod eventually;
pub mod farm;
pub mod forge;
pub mod http;
pub mod inbox;
pub mod load;
pub mod mcp;
pub mod memory_group;
pub mod network;
pub mod numbered;
pub mod page;
pub mod podman;
pub mod ports;
pub mod previews;
pub mod processes;
pub mod ran;
pub mod receivers;
pub mod release;
pub mod rest;
pub mod samples;
pub mod services;
pub mod sessions;
pub mod spawned;
pub mod spending;
pub mod survival;
pub mod terminal;
pub mod tmpfs;
pub mod tmux;
pub mod trial;
pub mod wall_clock;
pub mod wire;
