//! Checkpoints against the real git and git-lfs.

#![allow(clippy::unwrap_used, reason = "the lint's exemption for tests misses their builders")]

mod bad_input;
mod contents;
mod delivery;
mod inputs;
mod large_clones;
mod merge;
mod mirror;
mod oracle;
mod outdated;
mod overlaps;
mod plain;
mod publish;
mod pull;
mod random_merges;
mod restack;
mod secrets;
mod spares;
mod speed;
mod states;
mod storage;
mod times;
mod turns;
mod upload;
mod variants;
mod workflow;
mod worktree;
mod world;
