//! Checks that the effect of a log entry never changes by accident (rule P22 in docs/internals/protocol.md). A fixed
//! history gives the same digest in every release that knows its commands; a deliberate change needs a new
//! cluster version, with a new history beside the old one.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod hashes;
mod lab;
mod story;

use stratavore_model::{Command, Entry};

#[test]
fn the_history_of_the_first_release_has_every_command() {
    let lab = story::version_5();
    let names: std::collections::BTreeSet<_> = lab.log.iter().map(|entry| entry.command.name()).collect();
    assert_eq!(names.len(), 39, "{names:?}");
}

#[test]
fn the_history_of_version_6_has_every_kind_of_runner_end_and_every_command() {
    let lab = story::version_6();
    let runners = lab.state.runners().filter(|runner| runner.project.as_str() == "ends");
    let states: std::collections::BTreeSet<_> = runners.map(|runner| runner.shown_state().as_str()).collect();
    assert!(states.is_superset(&["failed", "lost", "pending", "terminated"].into()), "{states:?}");
    let finalized = |entry: &&Entry| matches!(&entry.command, Command::Finalize(to) if to.version == 6);
    let since_finalize = lab.log.iter().skip_while(|entry| !finalized(entry));
    let names: std::collections::BTreeSet<_> = since_finalize.map(|entry| entry.command.name()).collect();
    assert_eq!(names.len(), 81, "every command except InitCluster: {names:?}");
}

#[test]
fn the_newest_history_has_every_command() {
    let lab = story::version_10();
    let is_missing = |name: &&&str| lab.log.iter().all(|entry| entry.command.name() != **name);
    assert_eq!(Vec::from_iter(Command::NAMES.iter().filter(is_missing)), [] as [&&str; 0]);
}

fn hex(digest: [u8; 32]) -> String {
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// `raft/src/record/replay.rs` writes the digest files together with the stored logs.
#[test]
fn p22_the_history_of_version_5_gives_its_digest() {
    let stored = include_str!("../../raft/src/record/logs/version-5.digest");
    assert_eq!(hex(story::version_5().state.digest()), stored.trim());
}

#[test]
fn p22_the_history_of_version_6_gives_its_digest() {
    let stored = include_str!("../../raft/src/record/logs/version-6.digest");
    assert_eq!(hex(story::version_6().state.digest()), stored.trim());
}

#[test]
fn p22_the_history_of_version_7_gives_its_digest() {
    let stored = include_str!("../../raft/src/record/logs/version-7.digest");
    assert_eq!(hex(story::version_7().state.digest()), stored.trim());
}

#[test]
fn p22_the_history_of_version_8_gives_its_digest() {
    let stored = include_str!("../../raft/src/record/logs/version-8.digest");
    assert_eq!(hex(story::version_8().state.digest()), stored.trim());
}

#[test]
fn p22_the_history_of_version_9_gives_its_digest() {
    let stored = include_str!("../../raft/src/record/logs/version-9.digest");
    assert_eq!(hex(story::version_9().state.digest()), stored.trim());
}

#[test]
fn p22_the_history_of_version_10_gives_its_digest() {
    let stored = include_str!("../../raft/src/record/logs/version-10.digest");
    assert_eq!(hex(story::version_10().state.digest()), stored.trim());
}
