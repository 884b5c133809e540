//! What a session delivers, and what the guards refuse. A checkpoint and a work tree must agree with each other, and with git.

use stratavore_checkpoint::{
    BeforeSetup, Cause, CheckSettings, Checkpoint, Delivered, LiveTree, MASK_MARK, Reason, Route, SetupWatch,
    Sides, Variant, note_start,
};
use stratavore_needs as needs;

use crate::workflow::Workflow;
use crate::world::{GIT_CRYPT, SMALL, World};

const CARRY: &str = "echo '.env*' >.gitignore; echo 'workspace: {carry: [\".env*\"]}' >.stratavore.yaml
    save rules; echo PASSWORD=mine >.env";
const NESTED: &str = "git init -q gen; (cd gen; touch x; save x)";
const SUBMODULE: &str = "git clone -q . ../library; git submodule -q add ~/library sub; save sub";
const LIST: &str = "find . -mindepth 1 -name .git -prune -o -printf '%p %y %l\\n' | sort
    find . -name .git -prune -o -type f -perm -u+x -print | sort
    find . -name .git -prune -o -type f -exec cksum {} + | sort";

/// The person's clone is `a`, and the session works in `b`.
struct Session {
    world: World,
    first: Checkpoint,
    base: String,
}

impl Session {
    fn new(start: &str) -> Self {
        let mut world = World::new(&format!("{SMALL}; {start}"));
        let first = world.take("a").checkpoint;
        world.restore("b");
        let base = world.sh("b", "git rev-parse HEAD");
        Self { world, first, base }
    }

    fn set_up(&self, script: &str) {
        let before = BeforeSetup::read(&self.world.at("b")).unwrap();
        self.world.sh("b", script);
        before.record_edits(&self.world.at("b")).unwrap();
    }

    fn work(&mut self, script: &str) -> Delivered {
        self.world.sh("b", &format!("{script}; mkdir -p ~/agent; echo >>~/agent/plans"));
        self.world.take("b");
        self.world.fetch(self.world.new_vault()).delivered(self.world.last(), &[&self.base]).unwrap()
    }

    fn live(&self) -> LiveTree {
        LiveTree::read(&self.world.at("b"), &[&self.base]).unwrap().unwrap()
    }

    /// The paths in the session's diff. Their number must be the checkpoint's count.
    #[track_caller]
    fn changed(&self) -> String {
        let last = self.world.last();
        let changes = self.world.fetch(self.world.new_vault()).changed_files(&self.first, last).unwrap();
        assert_eq!(last.files_changed as usize, changes.len(), "{changes:?}");
        Vec::from_iter(changes.into_iter().map(|change| change.path)).join(" ")
    }

    /// Writes the variant into a directory of its name.
    fn write(&self, variant: Variant, base_tip: Option<String>) {
        let sides = Sides { first: self.first.clone(), last: self.world.last().clone(), base_tip };
        let vault = self.world.fetch(self.world.new_vault());
        let overlay = &vault.compare(&sides, &CheckSettings::default()).unwrap().overlays[&variant];
        let tree = self.world.at(&format!("{variant:?}"));
        vault.restore_variant(&sides.last, overlay, &(&tree).into(), None).unwrap();
    }

    /// What `script` prints in a checkout of `tree`.
    fn in_tree(&self, tree: &str, script: &str) -> String {
        let extract = format!("rm -rf ~/out; mkdir ~/out; git archive {tree} | tar -xC ~/out; cd ~/out");
        self.world.sh("b", &format!("{extract}; echo $({script})"))
    }
}

#[test]
fn g2_the_delivered_tree_is_the_one_that_git_commits_and_the_change_is_tried_on_its_clone() {
    for (start, work, changed) in [
        (":", "echo 2 >f; rm d/g; touch new; chmod +x new; ln -s f link", "d/g f link new"),
        (":", "rm -r d f; mkdir f; touch d f/x; save half; echo 2 >f/x", "d d/g f f/x"),
        (":", "mkdir -p empty/deep; chmod 600 f", ""),
        ("echo '*.log' >.gitignore; save rules", "touch a.log b.log; git add -f b.log", "b.log"),
        ("echo '* text=auto' >.gitattributes; save rules", r"printf '1\r\n' >f; printf '2\r\n' >d/g", "d/g"),
        ("echo '*.bat eol=crlf' >d/.gitattributes; save rules", "echo 1 >d/a.bat; save script", "d/a.bat"),
        (r"printf '1\r\n' >f; save crlf; git config core.autocrlf input", r"printf '2\r\n' >>f", "f"),
        (
            "echo 'f -text' >.gitattributes; save rules; mkdir -p .git/info; echo 'f text' >.git/info/attributes",
            r"printf '2\r\n' >f",
            "f",
        ),
        ("git config core.filemode false", "chmod +x f; echo 1 >new; chmod +x new", "new"),
        ("git config core.filemode false", "echo 2 >f; git update-index --chmod=+x f", "f"),
        (":", "git update-index --skip-worktree f; echo 2 | tee f d/g", "d/g"),
        (":", "git update-index --assume-unchanged f; rm f", ""),
        (":", "echo 2 >f; git add f; git update-index --skip-worktree f; echo 3 >f", "f"),
        (":", "git init -q d; echo 2 >d/g", "d/g"),
    ] {
        let mut session = Session::new(start);
        let delivered = session.work(work);
        let oracle = "cp -a b oracle; cd oracle; git add -A; git commit -q --allow-empty -m all
            git clone -q . ../clone; git rev-parse HEAD^{tree}";
        let expected = session.world.sh("", oracle);
        assert_eq!(delivered.tree, expected, "{work}");
        assert_eq!(session.changed(), changed, "{work}");
        session.write(Variant::Change, None);
        assert_eq!(session.world.sh("Change", LIST), session.world.sh("clone", LIST), "{work}");
        session.live().stage().unwrap();
        assert_eq!(session.world.sh("b", "git write-tree"), expected, "{work}");
    }
}

#[test]
fn g8_what_is_left_out_is_neither_delivered_nor_counted_nor_tried() {
    let hidden = "git update-index --skip-worktree f; echo mine >f";
    let worktree = "git worktree add -q w; echo 2 >w/f";
    for (start, work, reason, is_named, tried) in [
        (CARRY, "echo more >>.env", Reason::Carried, true, "test $(cat .env) = PASSWORD=mine"),
        (CARRY, "echo new >.env.new", Reason::Carried, false, "test ! -e .env.new"),
        (
            CARRY,
            "echo more >>.env; git add -f .env",
            Reason::Carried,
            true,
            "test $(cat .env) = PASSWORD=mine",
        ),
        (CARRY, "git add -f .env; save forced", Reason::Carried, false, "test -e .env"),
        (
            hidden,
            "git update-index --no-skip-worktree f; echo more >>f; save all",
            Reason::Carried,
            true,
            "test $(cat f) = mine",
        ),
        (":", hidden, Reason::Hidden, true, "test $(cat f) = 1"),
        (":", NESTED, Reason::NestedRepository, true, "test ! -e gen"),
        (":", &format!("{NESTED}; save all"), Reason::NestedRepository, true, "test ! -e gen"),
        (NESTED, "save all", Reason::NestedRepository, false, "test -e gen/x"),
        (":", worktree, Reason::Worktree, false, "test ! -e w"),
    ] {
        let mut session = Session::new(start);
        let delivered = session.work(work);
        let live = session.live();
        let unchanged = session.world.sh("a", "git rev-parse HEAD^{tree}");
        assert_eq!([delivered.tree, live.tree().unwrap()], [unchanged.as_str(); 2], "{work}");
        assert!(
            delivered.left_out.iter().any(|left| left.reason == reason),
            "{work}: {:?}",
            delivered.left_out
        );
        assert_eq!(live.left_out(), delivered.left_out, "{work}");
        assert_eq!(live.describe_left_out().len(), usize::from(is_named), "{work}");
        assert_eq!(session.changed(), if work == worktree { "w/f" } else { "" }, "{work}");
        session.write(Variant::Change, None);
        session.world.sh("Change", tried);
    }
}

#[test]
fn the_edits_of_the_setup_are_not_the_sessions_work() {
    let setup = "echo setup >f; rm d/g; echo setup >made";
    let upstream = "git stash -qu; echo setup >f; save theirs; git update-ref refs/remotes/origin/main HEAD";
    // The files of the delivered tree, with their contents.
    for (start, work, expected, changed) in [
        (":", ":", "d/g:1 f:1", ""),
        (":", "save all", "d/g:1 f:1", ""),
        (":", "echo own >new; save all", "d/g:1 f:1 new:own", "new"),
        (":", "echo own | tee f made", "d/g:1 f:own made:own", "f made"),
        ("echo dirty >f", ":", "d/g:1 f:dirty", ""),
        (":", upstream, "d/g:1 f:setup", "f"),
    ] {
        let mut session = Session::new(start);
        session.set_up(setup);
        session.work(work);
        // The record moves to another host, where the setup runs again.
        session.world.sh("", "rm -rf b");
        session.world.restore("b");
        session.set_up("touch made-later");
        let delivered = session.work(":");
        let live = session.live();
        assert_eq!(live.tree().unwrap(), delivered.tree, "{work}");
        assert_eq!(session.in_tree(&delivered.tree, "grep -r . | sort; ls | grep later"), expected, "{work}");
        assert!(live.describe_left_out().concat().contains("made-later"), "{work}");
        assert_eq!(session.changed(), changed, "{work}");
        session.write(Variant::Change, None);
        assert_eq!(
            session.world.sh("Change", "echo $(grep -r . --exclude-dir=.git | sort)"),
            expected,
            "{work}"
        );
    }
}

#[test]
fn g2_the_guards_judge_a_checkpoint_and_a_work_tree_alike() {
    let locked = format!("{GIT_CRYPT}; echo secret >a.key; save secret; git show HEAD:a.key >a.key");
    let pointer = "echo '*.csv filter=lfs' >.gitattributes
        printf 'version https://git-lfs.github.com/spec/v1\\noid sha256:%064d\\nsize 9\\n' 1 >a.csv
        git -c filter.lfs.process= -c filter.lfs.clean=cat add -A; git commit -qm pointer";
    let mask = format!("mkdir -p .git/info; echo '{MASK_MARK}66' >>.git/info/exclude");
    for (start, work, expected) in [
        (":", "echo 2 >f; save work; touch new", None),
        (":", NESTED, Some(Cause::NestedRepository)),
        (":", "git init -q gen; touch gen/x", Some(Cause::NestedRepository)),
        (":", &format!("{NESTED}; save all"), Some(Cause::NestedRepository)),
        (":", &format!("{NESTED}; save all; rm -rf gen/.git"), None),
        (":", &format!("{NESTED}; echo gen >.gitignore"), None),
        (NESTED, "echo 2 >f", None),
        (NESTED, "echo 2 >gen/x", Some(Cause::NestedRepository)),
        (&format!("{NESTED}; save gitlink"), "echo 2 >f", None),
        (SUBMODULE, "echo 2 >f", None),
        (SUBMODULE, "echo 2 >sub/f", Some(Cause::UncommittedInSubmodule)),
        (SUBMODULE, "(cd sub; echo 2 >f; save inner)", Some(Cause::UnpushedSubmodule)),
        (pointer, "echo row >>a.csv", Some(Cause::EditedPointer)),
        (pointer, "echo row >>a.csv; save row", Some(Cause::EditedPointer)),
        (pointer, "git mv a.csv b.csv; save moved", None),
        (&locked, "echo row >>a.key", Some(Cause::EditedCiphertext)),
        (&locked, "echo row >>a.key; save row", Some(Cause::EditedCiphertext)),
        (&locked, "mv a.key b.key", None),
        (GIT_CRYPT, "echo new >b.key", Some(Cause::NeedsFilter { filter: "git-crypt".into() })),
        (GIT_CRYPT, "echo new >b.key; save clear", Some(Cause::InClear { filter: "git-crypt".into() })),
        (&format!("{GIT_CRYPT}; save rules"), "rm .gitattributes; echo new >b.key", Some(Cause::Unprotected)),
        (CARRY, "git add -f .env; save in; git rm -q --cached .env; save out", Some(Cause::Carried)),
        (CARRY, "cp .env notes", Some(Cause::CopyOfCarried)),
        (CARRY, "echo new >.env.new; git add -f .env.new; save in", Some(Cause::MatchesCarry)),
        (":", "git update-index --assume-unchanged f; echo 2 >f", Some(Cause::HiddenEdit)),
        (":", &format!("{mask}; git update-index --skip-worktree f; echo trusted >f"), None),
        (":", "git update-index --skip-worktree f; rm f", Some(Cause::HiddenEdit)),
        ("git update-index --skip-worktree f; rm f", "touch new", None),
        (":", "git sparse-checkout set x", None),
    ] {
        let mut session = Session::new(start);
        let delivered = session.work(work);
        let causes = Vec::from_iter(delivered.refusals.iter().map(|refusal| refusal.cause.clone()));
        assert_eq!(causes, Vec::from_iter(expected), "{work}");
        assert_eq!(session.live().refusals(Route::Publish), delivered.refusals, "{work}");
    }
}

#[test]
fn a_new_full_checkpoint_does_not_make_earlier_work_the_sessions_start() {
    let hidden = "git update-index --skip-worktree f; echo 2 >f";
    let rewrite =
        "git commit -q --amend -m other; git branch -f main HEAD || :; git reflog expire --expire=all --all";
    // The causes, and those if the host has lost the first checkpoint too.
    for (start, work, expected, if_lost) in [
        (":", NESTED, Some(Cause::NestedRepository), Some(Cause::NestedRepository)),
        (":", hidden, Some(Cause::HiddenEdit), Some(Cause::HiddenEdit)),
        (":", &format!("{rewrite}; {hidden}"), Some(Cause::HiddenEdit), Some(Cause::HiddenEdit)),
        (CARRY, "cp .env notes", Some(Cause::CopyOfCarried), Some(Cause::CopyOfCarried)),
        (NESTED, "echo 2 >f", None, Some(Cause::NestedRepository)),
    ] {
        let mut session = Session::new(start);
        session.work(work);
        // Each checkpoint is the only one that the store has.
        for (has_first, expected) in [(true, &expected), (true, &expected), (false, &if_lost)] {
            if !has_first {
                session.world.vault = session.world.new_vault();
            }
            session.world.sh("", "echo >>agent/plans");
            session.world.take_anew("b");
            session.world.sh("", "rm -rf b");
            session.world.restore("b");
            let refusals =
                session.world.vault.delivered(session.world.last(), &[&session.base]).unwrap().refusals;
            let causes = Vec::from_iter(refusals.iter().map(|refusal| &refusal.cause));
            assert_eq!(causes, Vec::from_iter(expected), "{work}: {has_first}");
            assert_eq!(session.live().refusals(Route::Publish), refusals, "{work}: {has_first}");
        }
    }
}

#[test]
fn a_checkpoint_in_the_middle_of_the_setup_has_none_of_its_edits_as_work() {
    let crlf = "git config core.autocrlf true; rm f d/g; git checkout -q .";
    // The session's earlier work, what the setup has done so far, and the paths that are left out for that.
    for (start, work, half, of_setup) in [
        (":", ":", "echo half | tee f made; rm d/g", "d/g f made"),
        (":", "echo own | tee f new", "echo half >f; rm new", "f new"),
        (":", ":", NESTED, "gen"),
        (crlf, ":", "echo half >f", "f"),
        (SUBMODULE, ":", "echo half | tee f sub/f", "f"),
        ("git sparse-checkout set x", ":", "touch made", "made"),
    ] {
        let mut session = Session::new(start);
        let before = session.work(work).tree;
        let changed = session.changed();
        let (top, home) = (session.world.at("b"), session.world.at("agent"));
        let watch = SetupWatch { top: &top, home: &home };
        watch.begin().unwrap();
        let delivered = session.work(half);
        assert_eq!((&delivered.tree, &delivered.refusals[..]), (&before, &[][..]), "{half}");
        let mut left_out =
            Vec::from_iter(delivered.left_out.iter().map(|left| str::from_utf8(&left.path).unwrap()));
        left_out.sort_unstable();
        assert_eq!(left_out.join(" "), of_setup);
        assert_eq!(session.changed(), changed, "{half}");

        // The host is lost, and the next runs the setup again.
        session.world.sh("", "rm -rf b");
        session.world.restore("b");
        watch.begin().unwrap();
        session.world.sh("b", "echo whole >f");
        watch.record().unwrap();
        assert_eq!([session.work(":").tree, session.live().tree().unwrap()], [before.as_str(); 2], "{half}");
    }
}

#[test]
fn the_base_has_the_uncommitted_files_that_the_session_was_given() {
    for (start, expected) in [
        (":", "d/g:1 f:1"),
        ("echo fixed | tee f new; rm d/g", "f:fixed new:fixed"),
        ("echo staged >f; git add f; echo fixed >f", "d/g:1 f:fixed"),
        (&format!("{CARRY}; echo fixed >f"), "d/g:1 f:fixed"),
    ] {
        let mut session = Session::new(start);
        session.work("echo broken | tee f new; save work");
        session.world.sh("", "rm -rf b");
        session.world.restore("b");
        let refs = session.world.sh("b", "git for-each-ref");
        let commit = session.world.vault.commit_first_files(&session.first, &session.world.at("b"));
        let commit = commit.unwrap().unwrap();
        assert_eq!(session.in_tree(&commit, "test ! -e .env && grep -r . * | sort"), expected);
        assert_eq!(commit == session.base, start == ":");
        assert_eq!(session.world.sh("b", "git for-each-ref"), refs);
    }
}

#[test]
fn a_work_tree_that_no_checkpoint_has_made_notes_what_it_began_with() {
    let world =
        World::new(&format!("{SMALL}; {CARRY}; {NESTED}; git update-index --skip-worktree f; echo mine >f"));
    let base = world.sh("a", "git rev-parse HEAD");
    note_start(&world.at("a")).unwrap();
    world.sh("a", "git add -f .env; git update-index --no-skip-worktree f; touch new");
    let live = LiveTree::read(&world.at("a"), &[&base]).unwrap().unwrap();
    assert_eq!(live.refusals(Route::Publish), []);
    live.stage().unwrap();
    assert_eq!(world.sh("a", "git diff --cached --name-only"), "new");
}

#[test]
fn g8_the_base_of_a_published_change_has_its_submodules_lfs_contents_and_line_endings() {
    if needs::lacks(needs::program("git-lfs")) {
        return;
    }
    let mut session = Session::new(&format!(
        r"{SUBMODULE}; git lfs install --local --skip-repo; printf '*.bin filter=lfs\n*.bat eol=crlf\n' >.gitattributes
        echo old >a.bin; printf 'old\r\n' >a.bat; save files"
    ));
    assert_eq!(session.work(r"echo new >a.bin; printf 'new\r\n' >a.bat; save work").refusals, []);
    for (variant, word) in [(Variant::Change, "new"), (Variant::Base, "old")] {
        session.write(variant, Some(session.base.clone()));
        let found = session.world.sh(&format!("{variant:?}"), "git status -s; cat a.bin a.bat sub/f");
        assert_eq!(found, format!("{word}\n{word}\r\n1"));
    }
}

#[test]
fn w2_a_successor_begins_with_the_delivered_files() {
    let mut flow = Workflow::new(&format!("{SMALL}; {CARRY}"));
    let tree = flow.start(&[]);
    let before = BeforeSetup::read(&flow.world.at(&tree)).unwrap();
    flow.world.sh(&tree, "echo setup >f");
    before.record_edits(&flow.world.at(&tree)).unwrap();
    flow.finish(&format!("touch new; echo more >>.env; {NESTED}"));
    let first = flow.world.last().clone().into_beginning(false);

    let tree = flow.start(&[0]);
    assert_eq!(flow.world.sh(&tree, "echo $(ls; cat f .env)"), "d f new 1 PASSWORD=mine");
    for words in ["carried files are left out: .env", "setup's changes are left out: f", "left out: gen"] {
        assert!(flow.notes.contains(words), "{}", flow.notes);
    }
    // Its own change has only what it does itself.
    flow.world.base = Some(first.clone());
    flow.finish("touch second");
    let changes = flow.world.vault.changed_files(&first, flow.world.last()).unwrap();
    assert_eq!(Vec::from_iter(changes.iter().map(|change| &change.path)), ["second"]);
    assert_eq!(flow.world.last().files_changed, 1);
}
