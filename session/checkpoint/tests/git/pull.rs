//! Tests of pulling a session's work into the user's own repository as a branch.

use stratavore_checkpoint::{BranchName, Error, PullOptions};
use stratavore_needs as needs;

use crate::world::{GIT_CRYPT, SMALL, World, pull_to};

/// Sets up a repository with `script`, restores a checkpoint of `from` in `b`, runs the script `work` there and takes another
/// checkpoint.
fn session_elsewhere(script: &str, from: &str, work: &str) -> World {
    let mut world = World::new(script);
    world.root = Some(world.take(from).checkpoint);
    world.restore("b");
    world.sh("b", work);
    world.take("b");
    world
}

#[test]
fn pull_updates_the_branch_until_the_user_commits_to_it() {
    let script = format!(
        "echo .env >.gitignore; touch .env; echo 'workspace: {{carry: [.env]}}' >.stratavore.yaml; {SMALL}"
    );
    let mut world = session_elsewhere(&script, "a", "echo 2 >f; save second; rm d/g; echo n >new");
    let describe = |world: &World| world.files("a") + &world.sh("a", "cksum .git/{index,HEAD,config}");
    let before = describe(&world);
    let pulled = world.pull("a/d").unwrap();
    assert_eq!(
        world.sh("a", "git log --format=%s s; git diff --name-status s^ s"),
        "Work\nsecond\nfirst\nD\td/g\nA\tnew"
    );
    assert_eq!((world.pull("a").unwrap(), describe(&world)), (pulled, before));
    world.sh("b", "save third");
    world.take("b");
    assert_eq!(world.pull("a").unwrap().commit, world.sh("b", "git rev-parse HEAD"));
    world.sh("", "echo 3 >b/f; git -C a checkout s");
    world.take("b");
    assert_eq!(world.pull("a").unwrap().commit, world.sh("a", "git rev-parse HEAD"));
    world.sh("a", "touch mine; save mine; git checkout main; git fsck");
    assert!(world.pull("a").unwrap_err().to_string().contains("did not come from the session"));
    assert!(matches!(world.pull("store"), Err(Error::NoRepository { .. })));
}

#[test]
fn a_checked_out_branch_moves_forward_only_if_nothing_can_be_lost() {
    for (mine, obstacle) in [
        ("touch unrelated", None),
        ("git config branch.s.mergeOptions --squash", None),
        ("git config merge.autoStash true; echo mine >f", Some("uncommitted")),
        ("touch staged; git add staged", Some("uncommitted")),
        ("git update-index --assume-unchanged f; echo mine >f", Some("overwritten")),
        ("echo mine >new", Some("overwritten")),
        ("echo new >.gitignore; echo mine >new", Some("overwritten")),
        ("touch mine; save mine", Some("commits that the session lacks")),
        ("git checkout -q main; git worktree add -q ../other s", Some("another worktree")),
        ("git rebase --exec false main || true", Some("unfinished")),
        ("git bisect start; git checkout -q --detach", Some("unfinished")),
        ("git revert --no-commit HEAD", Some("unfinished")),
        ("git config filter.up.smudge 'sh new'", Some("filters")),
    ] {
        let mut world = session_elsewhere(SMALL, "a", "echo 2 >f");
        world.pull("a").unwrap();
        world.sh("a", &format!("git checkout -q s; {mine}"));
        world.sh("b", "echo 3 >f; echo n >new");
        world.take("b");
        let describe = || world.files("a") + &world.sh("a", "git for-each-ref; git ls-files --stage");
        let before = describe();
        let pulled = world.pull("a");
        if let Some(obstacle) = obstacle {
            let error = pulled.expect_err(mine).to_string();
            assert!(error.contains(obstacle), "{mine}: {error}");
            assert_eq!(describe(), before, "{mine}");
        } else {
            let found = world.sh("a", "git rev-parse s; cat f new; git status --porcelain -uno");
            assert_eq!(found, pulled.unwrap().commit + "\n3\nn", "{mine}");
        }
    }
}

#[test]
fn pull_runs_the_users_filters_and_not_the_sessions() {
    if needs::lacks(needs::program("git-lfs")) {
        return;
    }
    let script = "git init; git lfs install --local; git lfs track '*.bin'; echo 1 >x.bin
        printf '*.txt text\\n*.up filter=up\\n' >>.gitattributes; echo 'tr a-z A-Z' >up; git config filter.up.clean 'sh up'
        save first; rm -r .git/hooks";
    let work = "echo 2 >x.bin; save second; echo 3 >x.bin; printf 'a\\r\\n' >t.txt; echo a >t.up; echo \"touch $HOME/ran\" >up";
    let world = session_elsewhere(script, "a", work);
    world.pull("a").unwrap();
    assert!(!world.at("ran").exists() && !world.at("a/.git/hooks").exists());
    assert_eq!(world.sh("a", "git show s:t.txt s:t.up"), "a\nA");
    world.sh("", "git init fresh");
    world.pull("fresh").unwrap();
    for repository in ["a", "fresh"] {
        let contents = "for c in s^^ s^ s; do git show $c:x.bin | grep -q sha256; git show $c:x.bin | git lfs smudge; done";
        assert_eq!(world.sh(repository, contents), "1\n2\n3");
    }
}

#[test]
fn pull_works_into_empty_bare_and_shallow_repositories() {
    let world = session_elsewhere(
        "echo 1 >f; git init --object-format=sha256 ../fresh",
        "a",
        "echo 2 >f; git init n; touch n/x",
    );
    world.pull("fresh").unwrap();
    assert_eq!(world.sh("fresh", "git show s:f s:n/x"), "2");
    let script = format!(
        "{SMALL}; touch x; save second; cd ..; git clone --depth 1 file://$HOME/a shallow
        git init --bare fresh; git init --object-format=sha256 other"
    );
    let world = session_elsewhere(&script, "shallow", "echo 2 >f");
    for (repository, commits) in [("fresh", "2"), ("shallow", "2"), ("a", "3")] {
        world.pull(repository).unwrap();
        assert_eq!(world.sh(repository, "git fsck --no-dangling; git rev-list --count s"), commits);
    }
    assert!(matches!(world.pull("other"), Err(Error::ObjectFormatMismatch { .. })));
}

#[test]
fn work_in_a_subdirectory_is_pulled_into_the_same_subdirectory() {
    let script = format!(
        "echo '*.log' >.gitignore; {SMALL}; touch d/a.log d/kept; git add d; echo kept >d/.gitignore; save second"
    );
    let world = session_elsewhere(&script, "a/d", "test ! -e a.log; echo 2 >g; touch b.log");
    world.pull("a/d").unwrap();
    assert_eq!(world.sh("a", "git diff --name-status main s; git rev-list --count s"), "M\td/g\n3");
}

#[test]
fn work_in_a_submodule_is_pulled_into_the_submodule() {
    let script = format!(
        "{SMALL}; git clone . ../lib; git submodule add ../lib sub; save sub; git clone . ../without"
    );
    let world = session_elsewhere(&script, "a", "cd sub; echo 2 >f; save inner; echo 3 >f");
    assert!(world.pull("a").unwrap().notes.is_empty());
    assert_eq!(world.sh("a", "git -C sub show $(git rev-parse s:sub):f s^:f"), "3\n2");
    assert!(world.pull("without").unwrap().notes[0].contains("submodule sub/"));
}

#[test]
fn pull_commits_no_file_that_only_the_persons_own_rules_ignore() {
    let work = "echo key >.env; mkdir -p a/cache; touch a/cache/x new forced.env; git add forced.env";
    let world = session_elsewhere(SMALL, "a", work);
    world.sh("a", "printf '*.env\\ncache/\\n' >../ignore; git config core.excludesFile \"$PWD/../ignore\"");
    let notes = world.pull("a").unwrap().notes;
    assert_eq!(world.sh("a", "git diff --name-only s^ s"), "forced.env\nnew");
    assert_eq!(notes, ["Not committed, because git ignores it here: .env and 1 more."]);
}

#[test]
fn a_worktree_of_the_session_stays_linked_through_a_move_and_its_work_is_the_branch() {
    for ignore in ["", "echo .claude/ >.gitignore; save ignore"] {
        let work = "git worktree add -q .claude/worktrees/x -b wx; cd .claude/worktrees/x; echo 2 >f; save inner; echo 3 >d/g; git add d";
        let mut world = session_elsewhere(&format!("{SMALL}; echo 1 >same; save more; {ignore}"), "a", work);
        assert_eq!(world.last().files_changed, 2);
        world.restore("c");
        assert_eq!(
            world.sh("c/.claude/worktrees/x", "git status -sb; git rev-parse --git-common-dir"),
            format!("## wx\nM  d/g\n{}", world.at("c/.git").display())
        );
        assert_eq!(world.sh("c", "git worktree prune; git worktree list | wc -l"), "2");

        assert_eq!(world.pull("a").unwrap().others, [""; 0]);
        assert_eq!(
            world.sh("a", "git diff --name-only main s; git log --format=%s main..s"),
            "d/g\nf\nWork\ninner"
        );
    }
}

#[test]
fn other_branches_and_worktrees_get_branches_of_their_own_and_the_rest_is_named() {
    let work = "git switch -qc fix/a; echo 2 >f; save fix; git tag v2; git switch -q main; echo 4 >f; git stash -q
        git worktree add -q w; git worktree add -q idle; git worktree add -q ../far; echo 3 >w/f; echo 5 >new";
    let world = session_elsewhere(&format!("{SMALL}; git branch old"), "a", work);
    assert!(
        world.last().left_out.concat().contains("far (a worktree outside"),
        "{:?}",
        world.last().left_out
    );
    for _ in 0..2 {
        let pulled = world.pull("a").unwrap();
        assert_eq!(pulled.others, ["s-w", "s-fix/a"]);
        assert!(pulled.notes.concat().contains("Not pulled: the stash, the tag v2."), "{:?}", pulled.notes);
        assert_eq!(world.sh("a", "git diff --name-only main s; git show s-w:f s-fix/a:f"), "new\n3\n2");
    }
}

#[test]
fn a_worktree_of_a_nested_repository_is_named() {
    let world =
        session_elsewhere(SMALL, "a", "git clone -q . inner; git -C inner worktree add -q ../w; echo 2 >w/f");
    let notes = world.pull("a").unwrap().notes;
    assert!(notes.concat().contains("Not pulled: w/, a worktree"), "{notes:?}");
}

#[test]
fn only_the_refs_that_the_session_has_changed_are_pulled() {
    let script = format!(
        "{SMALL}; for b in same moved; do git switch -qc $b main; touch $b; save $b; git tag v$b; done; git switch -q main"
    );
    let world = session_elsewhere(&script, "a", "git switch -q moved; touch x; save x; git switch -q main");
    world.sh("a", "git branch -D same moved; git tag -d vsame vmoved");
    assert_eq!(world.pull("a").unwrap().notes, ["The session's branch moved is in the branch s-moved."]);
}

#[test]
fn the_branch_of_another_session_is_never_replaced() {
    // The second is a branch that an earlier release has pulled.
    for afterwards in [":", "git update-ref -d refs/stratavore/pulled-from/1/s"] {
        let mut world = session_elsewhere(SMALL, "a", "echo 2 >f");
        world.pull("a").unwrap();
        world.sh("a", afterwards);
        let exact = PullOptions { session: "2".into(), ..pull_to("s") };
        let preferred = PullOptions { branch: BranchName::Preferred("s".into()), ..exact.clone() };
        for content in [3, 4] {
            world.sh("b", &format!("echo {content} >f"));
            world.take("b");
            assert!(matches!(world.pull_with("a", exact.clone()), Err(Error::CannotSetBranch { .. })));
            assert_eq!(world.pull_with("a", preferred.clone()).unwrap().branch, "s.2");
            assert_eq!(world.sh("a", "git show s:f s.2:f"), format!("2\n{content}"));
        }
        world.sh("a", "git branch -D s");
        world.pull_with("a", exact).unwrap();
    }
}

#[test]
fn a_subdirectory_ignores_what_git_ignores_there() {
    let script = "git init -q; mkdir -p apps/api .git/info; echo '!own.log' >apps/api/.gitignore; echo private >.git/info/exclude
        printf '%s\\n' node_modules/ '*.log' /top '/apps/*/dist' '**/api/gen' 'apps/**/tmp' 'apps/web/x' 'a?ps/[a-c]pi/y' >.gitignore
        printf '%s\\n' '!api/kept.log' /api/out/ >apps/.gitignore; save first";
    let work = "for d in . deep; do mkdir -p $d/{node_modules,out}
        touch $d/{node_modules/i,out/i,a.log,own.log,kept.log,top,dist,gen,tmp,x,y,private}; done";
    let world = session_elsewhere(script, "a/apps/api", work);
    let expected = world.sh("a/apps/api", &format!("{work}; git ls-files -o --exclude-standard"));
    let changes = world.vault.changed_files(world.root.as_ref().unwrap(), world.last()).unwrap();
    assert_eq!(Vec::from_iter(changes.iter().map(|change| &change.path)), Vec::from_iter(expected.lines()));
    assert_eq!(world.pull("a").unwrap().files_changed as usize, changes.len());
}

#[test]
fn a_later_pull_merges_cleanly_after_an_earlier_one() {
    for (from, first, second) in [
        ("a", "echo 2 >f", "echo 3 >f"),
        ("a", "echo 2 >f", "echo 3 >f; save later"),
        ("a", "echo 2 >f", "save later; echo 3 >f"),
        ("a", "echo 2 >f; save early", "echo 3 >f"),
        ("a", "echo 2 >f; touch gone", "echo 3 >f; rm gone"),
        ("a/d", "echo 2 >f", "echo 3 >f"),
    ] {
        for afterwards in [":", "git branch -d s"] {
            let mut world = session_elsewhere(SMALL, from, first);
            let merged = world.pull("a").unwrap().commit;
            world.sh("a", &format!("touch mine; save mine; git merge --no-edit s; {afterwards}"));
            assert_eq!(world.pull("a").unwrap().commit, merged);
            // A pull that was not merged is replaced.
            world.sh("b", "echo draft >f");
            world.take("b");
            let draft = world.pull("a").unwrap().commit;
            world.sh("b", second);
            world.take("b");
            let pulled = world.pull("a").unwrap();
            assert_eq!(world.pull("a").unwrap(), pulled);
            assert_eq!(
                world.sh(from, "git merge -q --no-edit s >&2; test ! -e gone; cat f"),
                "3",
                "{second}"
            );
            assert!(!world.sh("a", "git rev-list HEAD").contains(&draft));
        }
    }
}

#[test]
fn a_pull_under_another_name_merges_cleanly_after_an_earlier_one() {
    for kept in
        ["git merge s", "git merge s; git branch -d s", "git switch s", "git switch s; touch mine; save mine"]
    {
        let mut world = session_elsewhere(SMALL, "a", "echo 2 >f");
        world.pull("a").unwrap();
        world.sh("a", kept);
        for (number, branch) in [("3", "t"), ("4", "u")] {
            world.sh("b", &format!("echo {number} >f"));
            world.take("b");
            assert_eq!(world.pull_with("a", pull_to(branch)).unwrap().notes, [""; 0]);
            assert_eq!(
                world.sh("a", &format!("git merge -q --no-edit {branch} >&2; cat f")),
                number,
                "{kept}"
            );
        }
    }
}

#[test]
fn a_later_pull_keeps_the_merged_work_of_a_further_worktree() {
    let work = "git worktree add -q side; touch side/kept; echo 2 >f";
    let mut world = session_elsewhere(SMALL, "a", work);
    assert_eq!(world.pull("a").unwrap().others, ["s-side"]);
    world.sh("a", "git merge s-side");
    world.sh("b", "echo 3 >f");
    world.take("b");
    world.pull("a").unwrap();
    assert_eq!(world.sh("a", "git merge -q --no-edit s >&2; test -e kept; cat f"), "3");
}

#[test]
fn merged_work_that_the_session_has_put_aside_is_named() {
    for (second, named) in [
        ("git stash -qu", Some("f, new")),
        ("git stash -qu; echo 3 >f; touch later", Some("f, new")),
        ("git stash -q; touch later; git add later; git commit -qm later", Some("f")),
        ("git switch -qc side; save side; git switch -q main", Some("f, new")),
        ("echo 2 >d/g; git stash push -q d/g; touch later", None),
        ("rm new; echo 3 >f", None),
    ] {
        let mut world = session_elsewhere(SMALL, "a", "echo 2 >f; touch new");
        world.pull("a").unwrap();
        world.sh("a", "git merge s");
        world.sh("b", second);
        world.take("b");
        let warned = |world: &World| {
            let notes = world.pull("a").unwrap().notes.concat();
            Some(notes.split_once("an earlier pull has brought: ")?.1.split_once('.')?.0.to_owned())
        };
        assert_eq!(warned(&world).as_deref(), named, "{second}");
        world.sh("a", "git merge --no-edit s");
        assert_eq!(warned(&world), None, "{second}");
    }
}

#[test]
fn a_later_pull_undoes_no_merged_work_of_another_session_or_branch() {
    let other = PullOptions { session: "12".into(), ..pull_to("s") };
    for (first, second, options) in [
        ("touch kept", "rm kept; touch new", other),
        (
            "git switch -qc side; touch kept; save side; touch more",
            "rm more; git switch -q main; touch new",
            pull_to("s"),
        ),
    ] {
        let mut world = session_elsewhere(SMALL, "a", first);
        world.pull_with("a", options).unwrap();
        world.sh("a", "git merge s; git branch -d s");
        world.sh("b", second);
        world.take("b");
        world.pull("a").unwrap();
        world.sh("a", "git merge --no-edit s; test -e kept; test -e new");
    }
}

#[test]
fn what_was_uncommitted_at_the_start_is_named_until_the_person_commits_it() {
    for (from, work) in [("a", "touch new"), ("a", "touch new; save all"), ("a/d", "touch new")] {
        let world = session_elsewhere(&format!("{SMALL}; echo key >d/.env; echo mine >>d/g"), from, work);
        let pulled = world.pull("a").unwrap();
        assert!(pulled.notes.concat().contains("when the session began: d/.env, d/g."), "{pulled:?}");
        assert_eq!(pulled.files_changed, 1);
        world.sh("a", "save mine");
        assert_eq!(world.pull("a").unwrap().notes, [""; 0]);
    }
}

#[test]
fn the_uncommitted_paths_of_a_checkpoint_are_those_that_git_would_commit() {
    for (before, paths) in [
        ("true", ""),
        ("echo key >d/.env; echo mine >>f", "d/.env f"),
        ("git mv f moved; rm d/g", "d/g f moved"),
        ("chmod +x f", "f"),
        ("echo 2 >f; git stash", ""),
        (
            "echo .env >.gitignore; touch .env; echo 'workspace: {carry: [.env]}' >.stratavore.yaml; save carry",
            "",
        ),
        ("echo 'f eol=crlf' >.gitattributes; save crlf; rm f; git checkout f", ""),
        ("git sparse-checkout set other", ""),
        ("git clone . ../sub; git submodule add ../sub; save sub", ""),
    ] {
        let world = session_elsewhere(&format!("{SMALL}; {before}"), "a", "touch new; save all");
        let root = world.root.as_ref().unwrap();
        let patches = world.fetch(world.new_vault()).patches(root, world.last()).unwrap();
        assert_eq!(patches.uncommitted_paths(root).unwrap().join(" "), paths, "{before}");
    }
}

#[test]
fn a_pull_says_when_it_moves_a_branch_of_the_person_or_meets_another_history() {
    let script = format!("{SMALL}; git branch s; git init ../other; cd ../other; touch x; save unrelated");
    let world = session_elsewhere(&script, "a", "echo 2 >f");
    assert!(world.pull("a").unwrap().notes.concat().starts_with("Your branch s existed"));
    assert!(world.pull("other").unwrap().notes.concat().starts_with("s shares no commit"));
}

#[test]
fn a_new_message_rewords_the_commit_unless_it_is_checked_out() {
    let world = session_elsewhere(SMALL, "a", "echo 2 >f");
    world.pull("a").unwrap();
    for (branch, subject, has_note) in [("s", "Work", true), ("main", "Fix f", false), ("s", "Fix f", false)]
    {
        world.sh("a", &format!("git checkout -q {branch}"));
        let pulled = world.pull_with("a", PullOptions { message: "Fix f".into(), ..pull_to("s") }).unwrap();
        assert_eq!(world.sh("a", "git log --format=%s main..s"), subject);
        assert_eq!(pulled.notes.concat().contains("keeps its old message"), has_note, "{pulled:?}");
    }
}

#[test]
fn a_branch_called_stratavore_does_not_block_the_default_name() {
    let world = session_elsewhere(&format!("{SMALL}; git branch stratavore"), "a", "echo 2 >f");
    let options = PullOptions { branch: BranchName::Preferred("stratavore/web-1".into()), ..pull_to("s") };
    let pulled = world.pull_with("a", options).unwrap();
    assert_eq!(
        (pulled.branch.as_str(), world.sh("a", "git show stratavore-web-1:f").as_str()),
        ("stratavore-web-1", "2")
    );
    assert!(pulled.notes.concat().contains("beside your branch stratavore"), "{pulled:?}");
}

/// A session whose first checkpoint has the bytes on the person's disk, as release 0.6.0 took it.
fn session_with_plain_text(from: &str, work: &str) -> World {
    let script = format!(
        "{SMALL}; {GIT_CRYPT}; echo plain-text >d/a.key; echo port >d/app.ini; save second; git clone -q . ../locked
        git update-index --skip-worktree d/app.ini; echo own-password >>d/app.ini
        cp -a . ../old; git -C ../old config --remove-section filter.git-crypt"
    );
    let world = session_elsewhere(&script, from, work);
    assert!(world.has_stored("plain-text") && world.has_stored("own-password"));
    world
}

#[test]
fn the_plain_text_in_an_old_checkpoint_never_reaches_a_repository() {
    for (from, work, changed) in [
        ("old", "echo 2 >f", "f"),
        ("old", "echo 2 >f; git commit -qam mine", "f"),
        ("old", "echo 2 >f; git commit -qam mine; git checkout -q HEAD^ d/a.key; git commit -qm undo", "f"),
        ("old", "echo 2 >f; echo line >>d/app.ini; git commit -qam mine", "f"),
        ("old", "echo 2 >f; git update-index --no-skip-worktree d/app.ini; git commit -qam mine", "f"),
        ("old", "git switch -qc side; git commit -qam side; git switch -q main; echo 2 >f", "f"),
        ("old", "git rm -q .gitattributes; git commit -qm drop", ".gitattributes"),
        ("old/d", "echo 2 >g; echo line >>app.ini", "d/g"),
    ] {
        let world = session_with_plain_text(from, work);
        for repository in ["a", "locked"] {
            let notes = world.pull(repository).unwrap().notes.concat();
            assert_eq!(world.sh(repository, "git diff --name-only main s"), changed, "{work}: {notes}");
            let objects = world.sh(repository, "git cat-file --batch-all-objects --batch");
            assert!(!objects.contains("plain-text") && !objects.contains("own-password"), "{work}: {notes}");
            assert!(!notes.contains("when the session began"), "{work}: {notes}");
        }
    }
}

#[test]
fn an_edit_that_an_old_checkpoint_of_a_subdirectory_began_with_needs_a_clone_that_shows_it() {
    let (edit, hide) = ("sed -i 1s/1/mine/ d/g", "git update-index --skip-worktree d/g");
    let (own, both) = ("1 2 3 4 own", "mine 2 3 4 own");
    // The person's edit, the session's, and the pulled file and a note in the person's clone and in another.
    for (start, work, expected) in [
        (edit, "touch new", [("mine 2 3 4", "also has"), ("1 2 3 4", "may be private")]),
        (edit, "echo own >>g", [(both, ""), (own, "may be private")]),
        (&format!("{edit}; {hide}"), "echo own >>g", [(own, ""), (own, "may be private")]),
        (&format!("{edit}; {hide}"), "sed -i 1s/$/-too/ g", [("1 2 3 4", "overlap"); 2]),
        (r"sed -i 's/$/\r/' d/g", "seq 5 >g", [("1 2 3 4 5", ""); 2]),
    ] {
        let script = format!("{SMALL}; seq 4 >d/g; save second; git clone -q . ../other; {start}");
        let world = session_elsewhere(&script, "a/d", work);
        for (repository, (content, note)) in ["a", "other"].into_iter().zip(expected) {
            let notes = world.pull(repository).unwrap().notes.concat();
            assert_eq!(world.sh(repository, "echo $(git show s:d/g)"), content, "{start}; {work}: {notes}");
            assert!(notes.contains(note), "{start}; {work}: {notes}");
            assert_eq!(
                notes.contains("Not pulled"),
                ["may be private", "overlap"].contains(&note),
                "{notes}"
            );
        }
    }
    // Today's checkpoints have no hidden edit.
    let mut world = World::new(&format!("{SMALL}; git clone -q . ../other; {edit}"));
    world.upload("a/d");
    world.pull("other").unwrap();
    assert_eq!(world.sh("other", "git show s:d/g"), "mine");
}

#[test]
fn commits_with_plain_text_are_folded_into_one_that_the_persons_filter_encrypts() {
    let work = "echo more >>d/a.key; git commit -qam 'Add a key'; echo 2 >f; git commit -qam 'Use it'";
    let mut world = session_with_plain_text("old", work);
    let pulled = world.pull("a").unwrap();
    assert!(pulled.notes.concat().contains("folded into one, because d/a.key"), "{pulled:?}");
    assert_eq!(
        world.sh("a", "git rev-list --count main..s; git cat-file --filters s:d/a.key"),
        "1\nplain-text\nmore"
    );
    assert!(world.sh("a", "git log -1 s --format=%b").contains("- Add a key\n- Use it"));
    assert_eq!(world.pull("a").unwrap(), pulled);

    let notes = world.pull("locked").unwrap().notes.concat();
    assert!(notes.contains("git would not encrypt it here: d/a.key"), "{notes}");
    assert_eq!(world.sh("locked", "git diff --name-only main s"), "f");

    world.sh("a", "git merge -q s");
    world.sh("b", "echo 3 >f; git commit -qam later");
    world.take("b");
    world.pull("a").unwrap();
    assert_eq!(world.sh("a", "git merge -q --ff-only s; cat f"), "3");
}
