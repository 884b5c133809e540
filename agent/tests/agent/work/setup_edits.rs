//! What the setup has done to the files stays out of commits, and does not stop merges.

use stratavore_checkpoint::BeforeSetup;
use stratavore_journal::Verdict;

use super::World;

/// Its setup has rewritten `lock`, made `generated` and removed `old`.
fn set_up() -> World {
    let world = World::new("echo committed | tee lock >old");
    let before = BeforeSetup::read(&world.start.tree).unwrap();
    world.session("echo setup | tee lock >generated; rm old");
    before.record_edits(&world.start.tree).unwrap();
    world
}

#[test]
fn no_commit_has_the_setups_edits_unless_the_model_has_edited_the_file() {
    for (turn, subjects, files) in [
        (":", "", ""),
        ("echo 2 >a", "Fix", "a"),
        ("echo 2 >a; save own", "own", "a"),
        ("echo 2 >a; save own; echo 2 >b", "Fix own", "b a"),
        ("echo more >>lock", "Fix", "lock"),
    ] {
        let world = set_up();
        world.session(turn);
        assert_eq!(world.run(), (0, Verdict::default()), "{turn}");
        assert_eq!(world.session("git log --format=%s origin/pr.."), subjects, "{turn}");
        assert_eq!(world.session("git log --format= --name-only origin/pr.."), files, "{turn}");
        assert_eq!(world.session("test ! -e old; head -qn1 lock generated"), "setup setup", "{turn}");
    }
}

#[test]
fn a_merge_replaces_the_setups_edits_only_where_it_changes_the_file() {
    for (branch, theirs, on_disk) in [
        ("main", "echo 2 >a", "setup setup"),
        ("main", "echo theirs | tee lock >generated", "theirs theirs"),
        ("main", "echo setup >lock", "setup setup"),
        ("pr", "git reset -q --hard main; echo theirs >generated", "setup theirs"),
    ] {
        let mut world = set_up();
        world.person(branch, &format!("{theirs}; save theirs"));
        world.session("touch work");
        assert_eq!(world.run(), (0, Verdict::default()), "{theirs}");
        assert_eq!(world.session("test ! -e old; cat lock generated"), on_disk, "{theirs}");
        let own = world.session(&format!("git diff --name-only origin/{branch} HEAD -- . :!b"));
        assert_eq!(own, "work", "{theirs}");
    }
}
