//! A session goes on after its pull request was merged (rule G9).

use stratavore_journal::change::Target;
use stratavore_journal::publishing::MergedPull;

use super::World;

const METHODS: [&str; 4] = [
    "git merge -q --no-ff --no-edit pr",
    "git merge -q --squash pr; save squashed",
    "git cherry-pick main..pr",
    "git checkout -q pr; echo 1 >theirs; save theirs; git checkout -q main; git merge -q --squash pr; save squashed",
];

impl World {
    /// The pull request has added `b` and a line of `a`. `later` is what the session does before it hears of the merge.
    fn merged(method: &str, is_published: bool, later: &str) -> Self {
        let mut world = Self::new(":");
        let pushed = world.session(
            "git config user.name M; git config user.email m@example.invalid
            echo 2 >>a; save more; git push -q origin pr; git update-ref refs/stratavore/committed HEAD; git rev-parse HEAD",
        );
        // Of two merge bases, git names the newer one first. That must not be this one by chance.
        world.sh(
            "person",
            "git config user.name P; git config user.email p@example.invalid
            export GIT_COMMITTER_DATE=2020-01-01T00:00:00Z; echo 1 >other; save other",
        );
        world.session(&format!("git fetch -q; {later}"));
        let head = world
            .sh("person", &format!("({method}) >/dev/null; echo 2 >other; save newer; git rev-parse pr"));
        let tip = world.session("git fetch -q; git rev-parse origin/main");
        world.work.target = Some(Target::fetched("main", &tip));
        world.work.merged =
            Some(MergedPull { number: 1, commits: vec![head, pushed], ..MergedPull::default() });
        world.work.owns_tree = true;
        world.work.publishing.as_mut().unwrap().pushed.clear();
        world.work.publishing.take_if(|_| !is_published);
        world
    }

    /// What a forge would show, once all is committed.
    fn change(&self) -> String {
        self.session(
            "git add -A; git diff --cached --name-status --no-renames $(git merge-base HEAD origin/main)",
        )
    }
}

#[test]
fn g9_after_any_merge_only_later_work_is_a_change() {
    for method in METHODS {
        for (later, is_published, expected) in [
            (":", false, ""),
            ("rm b; echo 1 >a", false, "M a D b"),
            ("rm b; echo 1 >a; save undo", true, "M a D b"),
            ("echo 2 >b; save edit; touch new", true, "M b A new"),
            ("git reset -q --hard HEAD~", false, "M a"),
            ("git merge -q --no-edit origin/main; rm b", true, "D b"),
        ] {
            let world = World::merged(method, is_published, later);
            assert!(world.begin().contains("was merged"), "{method}: {later}");
            assert_eq!(world.change(), expected, "{method}: {later}");
            assert_eq!(
                world.session("git log --format=%s HEAD...origin/main; cat other"),
                "2",
                "{method}: {later}"
            );

            // It happens once, so a later revert stays.
            world.session("rm -f b");
            assert_eq!(world.begin(), "");
            assert!(world.change().contains("D b"), "{method}: {later}");
        }
    }
}

#[test]
fn g9_later_work_that_conflicts_with_the_target_is_kept_until_that_is_resolved() {
    for is_published in [false, true] {
        let world = World::merged(METHODS[1], is_published, "echo ours >other; rm b");
        for _ in 0..2 {
            assert!(world.begin().ends_with("resolve: other"));
        }
        world.session("grep ours other; echo both >other");
        assert_eq!(world.begin(), "");
        if is_published {
            assert_eq!(world.run().0, 0);
        }
        assert_eq!(world.session("git ls-files -u"), "");
        assert_eq!(world.change(), "D b M other");
    }
}

#[test]
fn g9_a_session_that_has_lost_merged_commits_does_not_revert_them() {
    let lose = "git reset -q --hard HEAD~; git update-ref refs/stratavore/committed HEAD; touch new";
    let world = World::merged(METHODS[1], false, lose);
    world.begin();
    assert_eq!(world.change(), "A new");
}
