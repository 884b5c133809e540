//! Checks that the effect of a log entry never changes by accident (rule P22 in docs/internals/protocol.md). A fixed
//! history gives the same digest in every release that knows its commands; a deliberate change needs a new
//! cluster version, with a new history beside the old one.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod hashes;
mod lab;
mod story;

use stratavore_model::Command;
use stratavore_model::command::RecordPoll;

#[test]
fn the_newest_history_has_every_command() {
    let lab = story::version_11();
    let is_missing = |name: &&&str| lab.log.iter().all(|entry| entry.command.name() != **name);
    assert_eq!(Vec::from_iter(Command::NAMES.iter().filter(is_missing)), [] as [&&str; 0]);
}

#[test]
fn open_work_follows_a_new_default_branch_only_if_the_old_one_is_gone() {
    let mut lab = story::version_11();
    let pull = lab.state.contributions().find(|pull| pull.status.state.is_open()).unwrap().clone();
    let base = pull.status.base;
    for (removed_branch, expected) in [(None, base.as_str()), (Some(base.clone()), "trunk")] {
        let default_branch = Some("trunk".into());
        let poll = RecordPoll { default_branch, removed_branch, ..RecordPoll::new(pull.project.clone()) };
        lab.apply_as_system(Command::RecordPoll(poll)).unwrap();
        assert_eq!(lab.state.forge(&pull.project).unwrap().login.default_branch, "trunk");
        assert_eq!(lab.state.contribution(&pull.id).unwrap().status.base, expected);
    }
}

fn hex(digest: [u8; 32]) -> String {
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// `raft/src/record/replay.rs` writes the digest files together with the stored logs.
#[test]
fn p22_the_newest_history_gives_its_digest() {
    let stored = include_str!("../../raft/src/record/logs/version-11.digest");
    assert_eq!(hex(story::version_11().state.digest()), stored.trim());
}
