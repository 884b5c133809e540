//! Black-box harness: starts, kills and scans the real programs, drives them through real terminals, and measures them. Nothing here
//! reads a private type of the product: it knows only the command line, the wire and `/proc`. The simulator, a separate package in
//! `chaos/sim`, runs the product's decision logic without the product.
//!
//! Every method that checks something panics with what it waited for: this is a library for tests.

pub mod api;
pub mod bench;
pub mod binaries;
pub mod etcd;
pub mod eventually;
pub mod farm;
pub mod http;
pub mod inbox;
pub mod load;
pub mod memory_group;
pub mod network;
pub mod numbered;
pub mod page;
pub mod ports;
pub mod processes;
pub mod ran;
pub mod receivers;
pub mod release;
pub mod rest;
pub mod services;
pub mod sessions;
pub mod spawned;
pub mod spending;
pub mod survival;
pub mod swarm;
pub mod terminal;
pub mod tmpfs;
pub mod tmux;
pub mod wall_clock;
pub mod wire;
