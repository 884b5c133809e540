//! What a person's git would never commit stays on their machine, unless `carry` names it.

use stratavore_checkpoint::clone_work_tree;

use crate::world::{GIT_CRYPT, SMALL, World};

/// In every file that must stay behind.
const PRIVATE: &str = "private";
const STRIP: &str =
    "git config filter.strip.clean 'sed /private/d'; echo '*.nb filter=strip' >>.gitattributes";
/// Encrypts, but its name does not say so.
const ROTATE: &str =
    "git config filter.vault.clean 'tr a-z b-za'; git config filter.vault.smudge 'tr b-za a-z'
    echo '*.vault filter=vault' >>.gitattributes";

/// A clean, unlocked clone in `a`, in which `script` has run.
fn clone_after(script: &str) -> World {
    World::new(&format!(
        "{SMALL}; {GIT_CRYPT}; {STRIP}; {ROTATE}; cd d; echo private | tee a.key a.vault; printf 'cell\\nprivate\\n' >a.nb
        echo port >app.ini; save second; {script}"
    ))
}

fn assert_nothing_private(world: &World, tree: &str, case: &str) {
    assert_eq!(world.sh(tree, &format!("grep -rl {PRIVATE} . --exclude-dir=.git || true")), "", "{case}");
}

#[test]
fn a_session_gets_files_as_git_stores_them() {
    // The script, the session's `git status`, and the file whose content the notice names as missing.
    for (script, status, missing) in [
        (":", "", None),
        ("touch a.key a.vault a.nb", "", None),
        ("git update-index --skip-worktree app.ini; echo private >>app.ini", "", Some("d/app.ini")),
        ("git update-index --assume-unchanged app.ini; echo private >>app.ini", "", Some("d/app.ini")),
        ("git update-index --skip-worktree app.ini; ln -sf private app.ini", "", Some("d/app.ini")),
        ("git update-index --skip-worktree a.nb; echo new >>a.nb", "", Some("d/a.nb")),
        (
            "git config core.autocrlf true; git update-index --assume-unchanged g; printf '1\\r\\n' >g",
            "",
            None,
        ),
        ("echo private too >>a.key", "", Some("d/a.key")),
        ("echo private >new.key", "", Some("d/new.key")),
        ("echo private too >>a.key; git add a.key", "M  d/a.key", None),
        ("echo private too >>a.key; git config filter.git-crypt.clean false", "", Some("d/a.key")),
        ("echo private too >>a.vault", "", Some("d/a.vault")),
        ("echo new >>a.nb", " M d/a.nb", None),
    ] {
        let mut world = clone_after(script);
        let before = world.files("a") + &world.files("a/.git");
        let notice = world.upload("a").notice.unwrap();
        let named = notice.split_once("uncommitted content in ").and_then(|(_, rest)| rest.split(',').next());
        assert_eq!(named, missing, "{script}: {notice}");
        assert!(notice.contains("as git stores it") && notice.contains("workspace.carry"), "{notice}");
        assert_eq!(world.files("a") + &world.files("a/.git"), before, "{script}");
        world.restore("b");
        assert!(!world.has_stored(PRIVATE), "{script}");
        assert_eq!(world.sh("b", "git status -s"), status, "{script}");

        clone_work_tree(&world.at("a"), &world.at("c"), "x").unwrap().unwrap();
        assert_nothing_private(&world, "c", script);
    }
}

#[test]
fn the_rule_holds_for_a_subdirectory_a_submodule_and_a_locked_clone() {
    let hide = "git update-index --skip-worktree app.ini; echo private >>app.ini";
    for (script, from) in [
        (hide.to_owned(), "a/d"),
        (
            format!(
                "{hide}; cd ~; git init -q outer; mv a outer; cd outer; git submodule add ./a; save first"
            ),
            "outer",
        ),
        ("git clone -q .. ~/locked; echo private >~/locked/new.key".into(), "locked"),
    ] {
        let mut world = clone_after(&script);
        assert!(world.upload(from).notice.is_some(), "{script}");
        world.restore("b");
        assert!(!world.has_stored(PRIVATE), "{script}");
    }
}

#[test]
fn a_carried_file_is_in_the_session_and_never_in_a_pulled_branch() {
    let script = "git update-index --assume-unchanged app.ini; echo private >>app.ini; echo private >'new [1].key'
        echo 'workspace: {carry: [\"**/*.key\", \"**/app.ini\", \"**/g\"]}' | tee ../.stratavore.yaml >.stratavore.yaml
        git add ../.stratavore.yaml .stratavore.yaml; git commit -qm carry";
    let unhide = "git update-index --no-skip-worktree a.key app.ini; git add -f ./*.key";
    for (from, dir, commit) in [
        ("a", "b/d", ":".to_owned()),
        ("a", "b/d", "save all".into()),
        ("a", "b/d", format!("{unhide}; save all")),
        ("a/d", "b", ":".into()),
    ] {
        let mut world = clone_after(script);
        world.upload(from);
        world.restore("b");
        assert_eq!(world.sh(dir, "cat a.key app.ini new*"), "private\nport\nprivate\nprivate");
        world.sh(dir, &format!("echo line | tee -a a.key app.ini g; {commit}"));
        world.take("b");
        // A later checkpoint must still know, whatever the agent has done to the settings.
        world.sh(dir, "rm .stratavore.yaml; rm -f ~/b/.stratavore.yaml");
        world.take("b");
        world.pull("a").unwrap();
        assert_eq!(world.sh("a", "git diff --name-only main s -- . ':!*.yaml'"), "d/g", "{commit}");
        assert!(!world.sh("a", "git cat-file --batch-all-objects --batch").contains(PRIVATE), "{commit}");
    }
}

#[test]
fn a_session_in_an_unlocked_clone_stores_only_the_secrets_that_it_has_edited() {
    let mut world =
        World::new(&format!("{SMALL}; {GIT_CRYPT}; echo private >a.key; echo old >b.key; save second"));
    let first = world.take("a").checkpoint;
    world.sh("a", "echo work >>b.key; git update-index --skip-worktree f; echo work >>f; echo work >>d/g");
    let second = world.take("a").checkpoint;
    world.restore("b");
    assert!(!world.has_stored(PRIVATE));
    assert_eq!(world.sh("b", "cat b.key f"), "old\nwork\n1\nwork");

    // No checkpoint has the old plain text, and ciphertext must not take its place.
    world.vault.rewind(&first, &second, &world.at("a")).unwrap();
    assert_eq!(world.sh("a", "cat a.key b.key d/g"), "private\nold\nwork\n1");
}

#[test]
fn a_session_in_the_persons_directory_stores_nothing_that_git_hides_or_encrypts() {
    // An edit, and its file.
    for (edit, name) in [
        ("git update-index --skip-worktree app.ini; echo private >>app.ini", "app.ini"),
        ("git update-index --assume-unchanged app.ini; echo private >>app.ini", "app.ini"),
        ("echo private too >>a.key", "a.key"),
        ("echo private >>new.key", "new.key"),
        ("echo private too >>a.vault", "a.vault"),
    ] {
        for (from, folder) in [("a", "d/"), ("a/d", "")] {
            let mut world =
                clone_after("echo cell >a.nb; echo '*.ipynb filter=strip' >.gitattributes; save third");
            world.is_in_place = true;
            world.sh("a/d", edit);
            let first = world.take(from).checkpoint;
            let is_named =
                |lines: &[String]| lines.iter().any(|line| line.starts_with(&format!("{folder}{name} (")));
            assert!(is_named(&first.left_out) && first.unsaved == 0, "{edit}: {first:?}");

            // An edit during the session may be work.
            world.sh("a/d", &format!("{edit}; echo work | tee g new.ipynb"));
            let second = world.take(from).checkpoint;
            assert!(is_named(&second.left_out[..1]) && second.unsaved == 1, "{edit}: {second:?}");
            assert_eq!(second.files_changed, 2, "{edit}");
            let edited = world.sh("a/d", &format!("cat {name}"));
            world.vault.rewind(&first, &second, &world.at(from)).unwrap();
            assert_eq!(world.sh("a/d", &format!("cat {name} g")), edited + "\n1", "{edit}");
            world.restore("b");
            assert!(!world.has_stored(PRIVATE), "{from}: {edit}");
        }
    }
}

#[test]
fn a_clean_clone_has_no_uncommitted_paths() {
    let mut world =
        clone_after("git update-index --skip-worktree app.ini; echo private | tee -a app.ini a.key new.key");
    let root = world.upload("a").checkpoint;
    let patches = world.fetch(world.new_vault()).patches(&root, &root).unwrap();
    assert_eq!(patches.uncommitted_paths(&root).unwrap(), [""; 0]);
}
