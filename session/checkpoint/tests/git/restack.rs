//! What the leader replays by itself in a stack, and what it leaves to the session (rule G12).

use stratavore_checkpoint::{Ownership, Remote, Restack, Target, Workbench};

use crate::world::{SMALL, World};

const COMMITTER: &str = "bot <bot@example.invalid> 1900000000 +0000";
const PRELUDE: &str = "own() { save \"$1\n\nStratavore-Session: child\"; }; on() { git checkout -q $1; }
    squash() { on main; git merge -q --squash parent; save squashed; }";
/// The parent adds `work` and `scratch`. The child adds `own` and removes `scratch`, in two commits.
const STACK: &str = "git branch -M main; on '-b parent'; echo draft >work; touch scratch; save parent
    on '-b stratavore/child'; echo own >own; own one; rm scratch; own two";

/// Runs `before` on the child's branch and publishes that. Then `after` happens. Returns the branch's files and subjects if it is replayed.
fn restack(before: &str, after: &str, base: &str) -> Result<(String, String), Box<Restack>> {
    let world = World::new(&format!("{SMALL}; {PRELUDE}; {STACK}; {before}"));
    let fork = world.sh("a", "git merge-base parent stratavore/child");
    let pushed = world.sh("a", "git rev-parse stratavore/child");
    let own = world.sh("a", "git rev-list --grep=Stratavore-Session stratavore/child");
    world.sh("a", &format!("{PRELUDE}; {after}; git clone -q --bare . ../remote"));
    let target = Target {
        remote: Remote { url: world.at("remote").display().to_string(), ..Remote::default() },
        branch: "stratavore/child".into(),
        base: base.into(),
        pushed,
        ownership: Ownership::Cluster {
            prefix: "stratavore/".into(),
            commits: own.lines().map(Into::into).collect(),
        },
        former_bases: vec![fork.clone()],
        is_rebased: true,
        ..Target::default()
    };
    let bench = Workbench::create(&world.at("bench")).unwrap();
    let push = match bench.restack(&target, &fork, COMMITTER).unwrap() {
        Restack::Ready(push) => push,
        other => return Err(Box::new(other)),
    };
    bench.push(&target, &push.commit, push.over.as_deref()).unwrap();
    assert_eq!(world.sh("remote", &format!("git merge-base {base} stratavore/child")), push.fork);
    assert_eq!(world.sh("remote", &format!("git rev-parse {base}")), push.fork);
    let show = |what: &str| world.sh("remote", &format!("echo $(git {what} {base}..stratavore/child)"));
    Ok((show("diff --name-status --no-renames"), show("log --reverse --format=%s")))
}

#[test]
fn g12_only_the_own_change_is_replayed() {
    let rewrite = "on parent; echo final >work; git commit -qa --amend -m again";
    let drop = "on parent; git rm -q scratch; git commit -q --amend -m again";
    let follow = "on parent; echo reviewed >work; save review; on stratavore/child; git merge -q --no-commit parent; own merge";
    for (before, after, base, files, subjects) in [
        (":", "squash", "main", "A own D scratch", "one two"),
        (":", "on main; touch other; save other; squash", "main", "A own D scratch", "one two"),
        (":", rewrite, "parent", "A own D scratch", "one two"),
        (":", drop, "parent", "A own", "one"),
        // The parent was closed, and its changes are dropped.
        (":", ":", "main", "A own", "one"),
        (follow, "squash", "main", "A own D scratch", "one two"),
        ("touch note; save 'by hand'", "squash", "main", "A note A own D scratch", "one two by hand"),
    ] {
        assert_eq!(restack(before, after, base), Ok((files.into(), subjects.into())), "{before}; {after}");
    }
}

#[test]
fn g12_anything_but_a_clean_replay_is_left_to_the_session() {
    let merge_main = "on main; touch other; save other; on stratavore/child; git merge -q --no-edit main";
    let adapt = "on parent; touch more; save more; on stratavore/child; git merge -q --no-commit parent; touch adapted; own merge";
    for (before, after, expected) in [
        (":", "on main; git merge -q --no-ff --no-edit parent", Restack::Needless),
        (":", "on main; echo other >own; save other; squash", Restack::LeftToSession),
        (":", "touch late; save late; squash", Restack::LeftToSession),
        (":", "squash; git branch -qD stratavore/child", Restack::LeftToSession),
        (":", "on main; git merge -q --squash stratavore/child; save all", Restack::LeftToSession),
        (merge_main, "on main; git rm -q other; save gone; squash", Restack::LeftToSession),
        (adapt, "squash", Restack::LeftToSession),
    ] {
        assert_eq!(restack(before, after, "main"), Err(Box::new(expected)), "{before}; {after}");
    }
}
