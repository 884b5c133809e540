//! Black-box tests of the simulator and the fuzz targets, and the exhaustive model check of leases.

#![allow(clippy::unwrap_used, reason = "the lint's exemption for tests misses their builders")]

mod fuzz;
mod leases;
mod project_files;
mod pulls;
mod seeds;
mod sessions;
mod spending;
mod steady;
mod store;
mod workflows;
