//! Drives the real test runners, which `chaos/tools/reports.sh` installs.
#![cfg(test)]

mod amendments;
mod fixture;
mod outcomes;
mod reach;
mod traps;
mod verdicts;
mod workspaces;
mod wrappers;
