//! Secrets in a session's commits and stashes, and in encoded form.

use crate::world::{SECRET, SMALL, World};

/// `left_out` with `ID` in place of each commit's id.
fn left_out(world: &World) -> String {
    let text = world.last().left_out.join("; ");
    let is_id = |word: &str| word.len() == 10 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
    let words: Vec<_> = text.split(' ').map(|word| if is_id(word) { "ID" } else { word }).collect();
    words.join(" ").replace(" (holds a secret)", "")
}

const LOG: &str = "git log --format=%s; git status --short";
/// What the session does, what is left out, how much of that is unsaved, and a command with its output in a restored tree.
const CASES: [(&str, &str, u32, &str, &str); 14] = [
    (
        "echo 2 >f; save clean; echo $SECRET >key; echo 3 >f; save leak; echo 2 >d/g; save later",
        "key in commit ID; key; key, as staged",
        3,
        "git log --format=%s; git status --short; cat f d/g",
        "clean\nfirst\nM  d/g\nM  f\n3\n2",
    ),
    ("echo $SECRET >f; save leak; echo 2 >f; save undo", "f in commit ID", 1, LOG, "first\nM  f"),
    ("echo user:$SECRET | base64 >f; save leak", "f in commit ID; f; f, as staged", 3, LOG, "first"),
    ("git rm -q f; save $SECRET", "the message of commit ID", 1, LOG, "first\nD  f"),
    ("git checkout -q --detach; echo 2 >f; save $SECRET", "the message of commit ID", 1, LOG, "first\nM  f"),
    (
        "git checkout -q --orphan new; save $SECRET; git checkout -q --detach; git branch -qD new",
        "the message of commit ID",
        1,
        "git status --short",
        "A  d/g\nA  f",
    ),
    (
        "echo 2 >f; git stash -qm old; echo $SECRET >f; git stash -q; echo 3 >f; git stash -qm new
        echo $SECRET >key; git stash -qu",
        "stash@{0}; stash@{2}",
        2,
        "git stash list --format=%s; git stash pop -q; cat f",
        "On main: new\nOn main: old\n3",
    ),
    ("echo $SECRET >f; git stash -q", "stash@{0}", 1, "git stash list; git status --short", ""),
    (
        "git checkout -qb side; echo 2 >f; save clean; echo $SECRET >f; save leak; git tag -am v v; git checkout -q main",
        "refs/heads/side; refs/tags/v; part of the reflog",
        2,
        "git log --format=%s side; git tag",
        "clean\nfirst",
    ),
    ("git tag -am $SECRET v", "refs/tags/v", 1, "git tag", ""),
    (
        "git checkout -qb side; echo $SECRET >f; save leak; echo 2 >f; save undo; git checkout -q main
        git merge -q --no-ff --no-commit side",
        "refs/heads/side; the history of an unfinished merge, rebase or bisection; part of the reflog",
        2,
        LOG,
        "first\nM  f",
    ),
    (
        "git init -q inner; cd inner; echo 1 >f; save one; echo 2 >f; save $SECRET",
        "inner/the message of commit ID",
        1,
        "cd inner; git log --format=%s; cat f",
        "one\n2",
    ),
    (
        "git worktree add -q tree; cd tree; echo 2 >f; save $SECRET",
        "refs/heads/tree; tree/the message of commit ID; part of the reflog",
        2,
        "cd tree; git log --format=%s; git status --short",
        "first\nM  f",
    ),
    (
        "echo $SECRET >f; save leak; git reset -q HEAD^; echo 2 >f; save repaired",
        "part of the reflog",
        0,
        LOG,
        "repaired\nfirst",
    ),
];

#[test]
fn commits_and_stashes_with_a_secret_are_not_stored_and_the_other_work_is() {
    for (script, names, unsaved, command, output) in CASES {
        let mut world = World::new(SMALL);
        world.take("a");
        world.sh("a", script);
        let before = world.git_state("a");
        world.take("a");
        assert_eq!((left_out(&world).as_str(), world.last().unsaved), (names, unsaved), "{script}");
        assert!(world.try_take("a", Some(world.last())).unwrap().is_none(), "{script}");
        assert_eq!(world.git_state("a"), before, "{script}");

        world.restore("b");
        assert_eq!(world.sh("b", command), output, "{script}");
        world.git_state("b");
        assert!(!world.has_stored(SECRET), "{script}");
    }
}

#[test]
fn a_tainted_commit_stays_out_of_the_shared_history_and_is_stored_once_it_is_repaired() {
    let mut world = World::new(SMALL);
    let first = world.take("a").checkpoint;
    world.sh("a", "echo 2 >f; save clean; echo $SECRET >key; save leak");
    world.base = None;
    let full = world.try_take("a", Some(&first)).unwrap().unwrap();
    assert!(full.history.is_some());
    let tainted = world.sh("a", "git rev-parse HEAD HEAD:key");
    let mut objects = String::new();
    for pack in full.new_packs.iter().filter(|pack| pack.shared) {
        let path = world.vault.pack_path(pack);
        let script =
            format!("git index-pack -o ../shared.idx {}; git show-index <../shared.idx", path.display());
        objects += &world.sh("a", &script);
    }
    assert!(objects.contains(&world.sh("a", "git rev-parse HEAD^")), "{objects}");
    assert!(tainted.lines().all(|id| !objects.contains(id)), "{objects}");

    world.base = Some(first);
    world.sh("a", "echo other >key; git commit -qam repaired --amend");
    assert_eq!(world.round_trip("a", "b").checkpoint.unsaved, 0);
    assert!(!world.has_stored(SECRET));
}

#[test]
fn what_the_session_was_given_or_has_fetched_is_not_withheld() {
    for (given, script) in [
        ("echo $SECRET >f; save old; echo 2 >f; save gone", "echo 3 >f; save new"),
        ("echo $SECRET | base64 >f; save old", "echo more >>f; save new"),
        (":", "echo 2 >f; git commit -qam new --author \"$SECRET <a@example.org>\""),
        (
            "git clone -q . ../remote; git remote add origin ../remote",
            "(cd ../remote; echo $SECRET >f; save theirs); git pull -q origin main; touch new; save new",
        ),
    ] {
        let mut world = World::new(&format!("{SMALL}; {given}"));
        world.take("a");
        world.sh("a", script);
        assert_eq!(world.round_trip("a", "b").checkpoint.left_out, [""; 0], "{script}");
    }
}

#[test]
fn a_file_with_an_encoded_secret_is_left_out() {
    let mut world = World::new(SMALL);
    world.take("a");
    world.sh(
        "a",
        r"(head -c 50 /dev/zero; echo $SECRET) | base64 >wrapped
        echo $SECRET | od -An -tx1 | tr -d ' \n' >hex
        (head -c 65520 /dev/zero; echo $SECRET | sed 's/-/%2D/g') >percent
        echo $SECRET | sed 's/-/\\u002d/g' >json
        echo $SECRET | tr 0 x | base64 >other",
    );
    world.take("a");
    assert_eq!(left_out(&world), "hex; json; percent; wrapped");
}
