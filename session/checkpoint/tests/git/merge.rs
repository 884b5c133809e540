//! What a successor begins with, for each kind of history and of conflict.

use stratavore_checkpoint::{CONFLICT_LIST, MergePlan, Side, Tip, unresolved_conflicts, work_directory};
use stratavore_needs as needs;

use crate::workflow::Workflow;
use crate::world::SMALL;

const FILES: &str = "seq 20 >list; printf '\\0' >binary; ln -s f link";
/// The library has `v1`, `v2` and `v3` in a row, and `side` beside `v2`. The submodule is at `v1`.
const SUBMODULE: &str =
    "git init -q ../lib; (cd ../lib; for v in v0 v1 v2 v3; do echo $v >v; save $v; git tag $v; done
    git switch -qd v1; touch side; save side; git tag side; git switch -q main)
    git submodule -q add ../lib sub; git -C sub switch -qd v1; save sub";

/// Two tasks, between whose launches the person does something, and the tree `t2` of their successor.
fn merged(start: &str, one: &str, between: &str, other: &str) -> Workflow {
    let mut flow = Workflow::new(start);
    flow.run(&[], one);
    flow.world.sh("a", between);
    flow.run(&[], other);
    flow.start(&[0, 1]);
    flow
}

#[test]
fn histories_merge_without_a_conflict() {
    let crlf = "echo 'list eol=crlf' >.gitattributes; save crlf; rm list; git checkout -q list";
    let shallow = "touch x; save x; git clone -q --depth 1 file://$PWD ../s; rm -rf .git; mv ../s/.git .";
    for (start, one, between, other, expected) in [
        (":", "rm f", "touch helper; save helper", "touch b", "test -e helper -a -e b -a ! -e f"),
        (":", "touch a; save a", ":", "touch b; save b", "test -z \"$(git status -s)\"; git show HEAD^2:b"),
        ("touch dirty", "rm dirty", ":", "save all", "test ! -e dirty"),
        ("git branch old; touch x; save x", "touch a", ":", "git switch -q old; touch b", "ls a b x"),
        (
            crlf,
            "sed -i 1s/1/a/ list",
            "touch x; save x",
            "sed -i 9s/9/b/ list",
            "test $(grep -c '^[ab].$' list) = 2",
        ),
        ("echo 'f merge=union' >.gitattributes", "echo a >>f", ":", "echo b >>f", "test $(wc -l <f) = 3"),
        (shallow, "touch a; save a", ":", "touch b; save b", "ls a b; git fsck"),
        (
            "git sparse-checkout set x",
            "touch a",
            ":",
            "touch b; save b",
            "test \"$(git status -s)\" = '?? a' -a ! -e d",
        ),
        ("chmod 600 f", "mkdir x", ":", "chmod 700 f; touch x", "test -x f -a -f x"),
        (":", "touch a", ":", "git init -q n; cd n; touch x; save x; touch y", "test -e a -a ! -e n"),
        (
            "git init -q n; (cd n; touch x; save x; touch y)",
            "touch a",
            ":",
            "touch b",
            "git -C n show HEAD:x; ls n/y",
        ),
        ("rm -rf .git", "echo 2 >f", "touch helper", "rm list", "grep 2 f; test -e helper -a ! -e list"),
    ] {
        let flow = merged(&format!("{FILES}; {SMALL}; {start}"), one, between, other);
        assert_eq!(flow.conflicts, [""; 0], "{expected}");
        flow.world.sh("t2", expected);
    }
}

#[test]
fn files_of_git_lfs_merge_from_a_commit_between_the_launches() {
    if needs::lacks(needs::program("git-lfs")) {
        return;
    }
    let start = "git init; git lfs install --local; git lfs track '*.bin'; echo 1 >x.bin; save first";
    let mut flow = merged(start, "touch a; save a", "touch y; save y", "echo 2 >x.bin; save b");
    assert_eq!(flow.conflicts, [""; 0]);
    assert_eq!(
        flow.world.sh("t2", "git status -s; cat x.bin; rm x.bin; git checkout -q .; cat x.bin"),
        "2\n2"
    );
    flow.finish("git worktree add -q w; touch w/new");
    assert_eq!(flow.world.last().worktree(), Some("w/"));
}

#[test]
fn a_submodule_gets_the_commit_that_git_would_choose() {
    for (one, other, version, status) in [
        ("touch a", "git -C sub switch -qd v2; save b", "v2", ""),
        ("touch a; save a", "git -C sub switch -qd v0", "v0", ""),
        ("git -C sub switch -qd v2; save a", "git -C sub switch -qd v3; save b", "v3", ""),
        ("touch sub/new", "git -C sub switch -qd v2", "v2", "?? new"),
    ] {
        let mut flow = merged(&format!("{SMALL}; {SUBMODULE}"), one, ":", other);
        assert_eq!(flow.conflicts, [""; 0], "{other}");
        assert_eq!(flow.world.sh("t2/sub", "git describe --tags"), version);
        assert_eq!(flow.world.sh("t2/sub", "git status -s"), status);
        flow.finish("rm -f sub/new");
        flow.world.pull("a").unwrap();
        assert_eq!(flow.world.sh("a", "git -C ../lib describe --tags $(git rev-parse s:sub)"), version);
    }
}

#[test]
fn what_was_deleted_stays_deleted_with_two_shared_ancestors() {
    for start in [SMALL, "touch f"] {
        let mut flow = Workflow::new(start);
        flow.run(&[], "echo a >a");
        flow.run(&[], "echo b >b");
        flow.run(&[0, 1], "rm a");
        flow.run(&[0, 1], "rm b");
        flow.run(&[0, 2, 3], "test -e f -a ! -e a -a ! -e b");
        assert_eq!((flow.conflicts.len(), flow.notes.as_str()), (0, ""));
        flow.runs[0].work = None;
        flow.start(&[2, 3]);
        assert!(flow.notes.contains("was deleted"), "{}", flow.notes);
    }
}

#[test]
fn the_sides_of_an_earlier_release_give_the_same_files() {
    let mut flow = Workflow::new(SMALL);
    flow.run(&[], "echo a >a; echo b >b");
    flow.run(&[0], "rm a");
    flow.run(&[0], "rm b");
    flow.start(&[1, 2]);
    let plan = MergePlan::new(&flow.runs, &[1, 2].map(|at| Tip { name: format!("t{at}"), at }));
    let work = |at: usize| flow.runs[at].work.clone().unwrap();
    let old =
        MergePlan::from_sides("t1", &work(1), &[Side { name: "t2".into(), base: work(0), work: work(2) }]);
    let files = |plan| flow.world.vault.merge(plan, None).unwrap().checkpoint.tree;
    assert_eq!(files(&old), files(&plan));
}

#[test]
fn an_ignored_file_that_a_predecessor_wanted_is_pulled() {
    let other = "touch a.log b.log c.gen; git add -f a.log; git commit -qm log; git add -f b.log";
    let mut flow =
        merged(&format!("echo '*.log' >.gitignore; {SMALL}"), "echo '*.gen' >>.gitignore", ":", other);
    flow.finish(":");
    assert_eq!(flow.world.pull("a").unwrap().files_changed, 4);
    assert_eq!(flow.world.sh("a", "git diff --name-only main s"), ".gitignore\na.log\nb.log\nc.gen");
}

#[test]
fn every_kind_of_conflict_stays_until_it_is_resolved() {
    for (start, one, other, path, resolution) in [
        (":", "echo a >f; save a", "echo b >f; save b", "f", "git show HEAD:f >f"),
        (":", "echo a >>binary", "echo b >>binary", "binary", "cp .stratavore-conflicts/binary~t1 binary"),
        (":", "echo a >>list", "rm list", "list", "rm list"),
        ("rm -rf .git", "rm list", "echo a >>list", "list", "echo b >>list"),
        (":", "mv list a", "mv list b", "b", "rm a"),
        (":", "mv list a; save a", "rm list; save b", "a", "rm a"),
        (":", "mv d e", "echo new >d/new", "e/new", "mv e/new ."),
        (":", "echo x >x", "echo x >x; chmod +x x", "x", "chmod +x x"),
        (":", "ln -sfn a link", "ln -sfn b link", "link", "ln -sfn b link"),
        (":", "echo a >f", "ln -sf list f", "f", "rm f~*"),
        (":", "echo x >x; save a", "mkdir x; touch x/y; save b", "x", "mv x~* z"),
        (
            SUBMODULE,
            "git -C sub switch -qd v2",
            "git -C sub switch -qd side",
            "sub",
            "git -C sub switch -qd v2",
        ),
        (SUBMODULE, "touch sub/new", "git update-index --force-remove sub; rm -rf sub", "sub", "rm -rf sub"),
    ] {
        let mut flow = merged(&format!("{FILES}; {SMALL}; {start}"), one, ":", other);
        // The conflict also outlasts a move to another host.
        flow.finish("touch unrelated");
        flow.world.restore("moved");
        let left = |tree| unresolved_conflicts(&flow.world.at(tree), &flow.conflicts).unwrap();
        assert!(left("moved").contains(&path.into()), "{other}: {:?}", flow.conflicts);
        assert_eq!(
            flow.world.vault.unresolved_conflicts(flow.world.last(), &flow.conflicts).unwrap(),
            left("t2")
        );
        flow.world.sh("moved", resolution);
        assert_eq!(left("moved"), [""; 0], "{other}");
        assert!(!flow.world.at("moved/.stratavore-conflicts").exists());

        let has_markers = std::fs::write(flow.world.at("t2").join(CONFLICT_LIST), "").is_err();
        assert_eq!(left("t2").is_empty(), !has_markers, "{other}");
    }
}

#[test]
fn the_same_files_are_checked_counted_pulled_and_handed_on() {
    for (start, work, place, count, named) in [
        (":", "echo 2 >f", "", 1, None),
        (":", "echo 2 >w/f", "w", 1, None),
        (":", "cd w; echo 2 >f; save w", "w", 1, None),
        (":", "(cd w; echo 2 >f; save w); git merge -q w", "", 1, None),
        (":", "echo 2 >f; echo 3 >w/f", "", 1, Some("the worktree w")),
        ("touch dirty", "echo 2 >w/f", "w", 1, Some("at the top of the tree")),
        (":", "git worktree add -q v; echo 3 >v/f; echo 2 | tee w/f w/x", "w", 2, Some("the worktree v")),
        (":", "git worktree add -q ../far; echo 3 >../far/f; echo 2 >f", "", 1, Some("/far")),
        (
            ":",
            "git switch -qc fix; echo 3 >f; git commit -qam x; git switch -q t0; echo 2 >f",
            "",
            1,
            Some("branch fix"),
        ),
    ] {
        let mut flow = Workflow::new(&format!("{SMALL}; {start}"));
        flow.run(&[], &format!("git worktree add -q w; {work}"));
        let tree = flow.world.at("t0");
        assert_eq!(work_directory(&tree, flow.world.baseline.as_ref()).unwrap(), tree.join(place), "{work}");
        let pulled = flow.world.pull("a").unwrap();
        assert_eq!([flow.world.last().files_changed, pulled.files_changed], [count; 2], "{work}");
        assert_eq!(flow.world.sh("a", "git show s:f"), "2", "{work}");
        let changes = flow.world.vault.changed_files(&flow.runs[0].root, flow.world.last()).unwrap();
        assert!(named.is_some() || changes[0].path == "f", "{work}: {changes:?}");
        flow.run(&[0], "grep -x 2 f; git fsck");
        assert_eq!(flow.notes.contains("not handed on"), named.is_some(), "{work}: {}", flow.notes);
        for told in [flow.notes, pulled.notes.concat()] {
            assert!(told.contains(named.unwrap_or_default()), "{work}: {told}");
        }
    }
}

#[test]
fn an_edit_in_a_submodule_is_work_at_the_top() {
    let mut flow = Workflow::new(&format!("{SMALL}; {SUBMODULE}"));
    flow.run(&[], "git worktree add -q w; touch w/other sub/new");
    flow.run(&[0], "test -e sub/new");
    assert!(flow.notes.contains("stays with t0: the work in the worktree w"), "{}", flow.notes);
}
