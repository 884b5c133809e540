//! The simulator from outside, the fuzz targets, and the exhaustive model of leases.

#![allow(clippy::unwrap_used, reason = "the lint's exemption for tests misses their builders")]

mod fuzz;
mod leases;
mod seeds;
mod spending;
mod steady;
