//! Tests the real `stratavore-agent` program and its runners against a fake node that runs in this process.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has to fail")]

mod bad_input;
mod full_disk;
mod gateways;
mod joining;
mod leases;
mod linking;
mod machine;
mod supervision;
mod support;
mod work;
