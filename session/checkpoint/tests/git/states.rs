//! Tests that a tree is restored identically elsewhere, whatever state it is in.

use stratavore_checkpoint::{CheckpointRequest, LargeFiles};
use stratavore_needs as needs;

use crate::world::{SECRET, SMALL, World};

#[test]
fn every_file_state_and_an_unfinished_merge_are_restored() {
    if needs::lacks(needs::program("git-lfs")) {
        return;
    }
    let mut world = World::new(
        r#"git init -q; git lfs install --local; git lfs track '*.bin'
        echo '*.txt text eol=crlf' >>.gitattributes; printf 'a\r\n' >crlf.txt; echo old >big.bin
        for f in both solved staged unstaged deleted removed assumed skipped; do echo $f >$f; done; save first
        git tag -am v1 v1; for n in 1 2; do echo $n >staged; git stash -q; done
        git checkout -qb side; echo side | tee both solved; save side
        git checkout -q main; echo main | tee both solved; save main; git merge side || true
        echo fine >solved; echo one >staged; git add solved staged; echo two >staged; echo x >>unstaged
        rm deleted; git rm -q removed; echo new >big.bin; printf 'b\r\nc\n' >>crlf.txt; ln -s /nowhere link
        touch run private empty $'line\nend' $'\xff"\\' ':(top)x' ./-f; chmod 755 run; chmod 600 private
        echo i >intended; git add -N intended; git add empty; mkdir -p hollow/er; chmod 700 hollow
        git update-index --assume-unchanged assumed; git update-index --skip-worktree skipped
        git update-index --split-index --untracked-cache; git status
        mkdir -p ~/agent/{plans,todo}; cd ~/agent; echo p >plans/p; echo t >todo/s.json; echo no >todo/other"#,
    );
    world.round_trip("a", "b");
    world.sh("", "rm -r a agent vault");
    world.vault.restore_agent_files(world.last(), &world.at("agent")).unwrap();
    assert_eq!(world.sh("agent", "cat */*"), "p\nt");
    assert_eq!(world.try_take("b", Some(world.last())).unwrap(), None);
    let continue_work = "rm -r ~/.tmp*; git checkout -q big.bin; cat big.bin; save merged; git show HEAD^2:both stash@{1}:staged";
    assert_eq!(world.sh("b", continue_work), "old\nside\n1");
}

#[test]
fn a_rebase_can_be_continued_after_a_restore() {
    let mut world = World::new(SMALL);
    world.sh(
        "a",
        "git branch side; echo 2 >f; save two; git checkout side; echo 3 >f; save three; touch h; save four
        git rebase main || true",
    );
    world.round_trip("a", "b");
    stratavore_checkpoint::switch_to_new_branch(&world.at("b"), "new").unwrap();
    world.sh("b", "echo 4 >f; git add f; git rebase --continue");
    assert_eq!(
        world.sh("b", "git branch --show-current; git log --format=%s"),
        "side\nfour\nthree\ntwo\nfirst"
    );
}

#[test]
fn every_kind_of_repository() {
    let mut world = World::new(&format!("{SMALL}; echo 2 >f; save second; git branch old HEAD^"));
    // The shallow and partial clones come first: later ones must not treat those histories as complete.
    let mut kinds = vec![
        ("shallow", "git clone --depth 1 file://$HOME/a .", "git fetch --unshallow"),
        ("partial", "git clone --filter=blob:none file://$HOME/a .", "git checkout old"),
        ("detached", "git clone ~/a .; git checkout --detach", "save more"),
        ("linked", "git -C ~/a worktree add $PWD", "save more"),
        ("sparse", "git clone --shared ~/a .; git sparse-checkout set --sparse-index e", "save more"),
        ("unborn", "git init; echo 1 >f; git add f", "save more"),
        ("sha256", "git init --object-format=sha256; echo 1 >f; save first", "save more"),
        ("none", "mkdir d; echo 1 >d/g", "git init --object-format=sha256; save first"),
    ];
    if world.sh("", "git init -h 2>&1 || true").contains("ref-format") {
        kinds.push(("reftable", "git clone --ref-format=reftable ~/a .; echo 3 >f; git stash", "save more"));
    }
    for (name, make, later) in kinds {
        println!("{name}");
        world.new_session();
        world.sh("", &format!("mkdir {name}; cd {name}; {make}; echo new >new"));
        world.round_trip(name, &format!("{name}2"));
        world.sh(&format!("{name}2"), later);
        world.round_trip(&format!("{name}2"), &format!("{name}3"));
    }
}

#[test]
fn submodules_and_nested_repositories() {
    let mut world = World::new(SMALL);
    world.sh(
        "a",
        "git clone . ../lib; git submodule add ../lib sub; save sub; git worktree add d/linked
        (cd sub; echo 2 >f; save inner; echo 3 >f); git init fresh; echo 1 >fresh/f
        git clone --depth 1 file://$PWD shallow",
    );
    world.round_trip("a", "b");
    for inner in ["sub", "fresh", "shallow", "d/linked"] {
        assert_eq!(world.git_state(&format!("a/{inner}")), world.git_state(&format!("b/{inner}")));
    }
}

#[test]
fn caches_count_as_ignored_unless_git_tracks_them() {
    let mut world = World::new(SMALL);
    world.sh(
        "a",
        "mkdir -p src/__pycache__ old/__pycache__; touch {src,old}/__pycache__/{a,b}.pyc .eslintcache",
    );
    world.sh("a", "git add old/__pycache__/a.pyc");
    assert_eq!(world.take("a").checkpoint.unsaved, 0);
    world.restore("b");
    assert_eq!(world.sh("b", "find . -name '*.pyc' -o -name .eslintcache"), "./old/__pycache__/a.pyc");
}

#[test]
fn left_out_files_are_listed_and_secrets_are_not_stored() {
    let mut world = World::new(SMALL);
    world.sh("a", r#"printf 'node_modules/\n.env*\nlocal/\n' >.gitignore; mkdir -p .git/info node_modules .GIT local/{x,y} dead
        echo mine >.git/info/exclude; echo 'gitdir: /gone' >dead/.git
        echo 'workspace: {carry: [".env*", local/x]}' >.stratavore.yaml
        touch node_modules/m .env mine .GIT/x local/{x,y}/z; truncate -s 51M huge; mkfifo pipe
        echo $SECRET >f; git add f; (head -c 65530 /dev/zero; echo $SECRET) >key
        git remote add origin https://me:hunter2@example.org/r.git; git config http.extraheader hunter2
        git config github.token hunter2; git update-ref -m 'pull https://hunter2@example.org/r' refs/heads/x HEAD"#);
    let checkpoint = world.take("a").checkpoint;
    assert_eq!(
        checkpoint.left_out.join("; "),
        "f (holds a secret); f, as staged (holds a secret); key (holds a secret); huge (over 50 MB); \
         .GIT/ (git refuses the name); dead/.git (no usable repository); pipe (no plain file); local/y/ (ignored); \
         mine (ignored); node_modules/ (ignored)"
    );
    assert_eq!(checkpoint.unsaved, 6);
    world.restore("b");
    assert!(!world.has_stored(SECRET) && !world.has_stored("hunter2") && world.has_stored("example.org"));
    assert_eq!(
        world.sh("b", "cat f .env local/x/z; git remote get-url origin"),
        "1\nhttps://example.org/r.git"
    );
    world.sh("b", "echo 'workspace: [' >.stratavore.yaml; touch .env{1..30}");
    let left_out = world.take("b").checkpoint.left_out;
    assert!(
        left_out[0].starts_with(".stratavore.yaml (invalid") && left_out[19..] == ["and 14 more"],
        "{left_out:?}"
    );
}

#[test]
fn rewind_keeps_commits_and_what_was_left_out() {
    let mut world = World::new(&format!("{SMALL}; echo 1 | tee later key; mkdir hollow ~/outside"));
    let (first, files) = (world.take("a").checkpoint, world.files("a"));
    world.sh(
        "a",
        "rm -r d f hollow; ln -s ~/outside d; mkdir -p f/deep; echo 2 >f/deep/x; chmod 600 key; save second",
    );
    let second = world.take("a").checkpoint;
    let changes = world.vault.changed_files(&first, &second).unwrap();
    let changes: Vec<_> = changes.iter().map(|change| format!("{} {}", change.kind, change.path)).collect();
    assert_eq!(changes, ["added d", "deleted d/g", "deleted f", "added f/deep/x"]);
    assert_eq!(second.files_changed, 4);
    let diff =
        |stat| String::from_utf8(world.vault.patches(&first, &second).unwrap().whole(stat).unwrap()).unwrap();
    assert!(diff(true).contains("4 files changed") && diff(false).contains("+++ b/f/deep/x"));
    assert_eq!(world.vault.missing_packs(&first), []);
    world.vault.rewind(&first, &second, &world.at("a")).unwrap();
    assert_eq!(world.files("a"), files);
    world.sh("a", "git rm --cached later; echo later >.gitignore; echo 2 >later; echo $SECRET >key");
    let third = world.take("a").checkpoint;
    world.vault.rewind(&first, &third, &world.at("a")).unwrap();
    assert_eq!(
        world.sh("a", "cat later key; ls ~/outside; git log -1 --format=%s"),
        format!("2\n{SECRET}\nsecond")
    );
}

#[test]
fn a_commit_during_a_checkpoint_leaves_files_index_and_head_consistent() {
    let mut world = World::new("git init -q; echo one >file; save first");
    world.take("a");
    world.sh("a", "echo two >file");
    let (last, once) = (Some(world.last()), std::sync::Once::new());
    let request = CheckpointRequest {
        tree: &world.at("a"),
        agent_dir: None,
        agent_files: &[],
        base: last,
        last,
        baseline: None,
        base_rule: None,
        large_files: LargeFiles::Store,
        histories: &[],
        secrets: &[],
    };
    let commit_once = |_| once.call_once(|| drop(world.sh("a", "sleep 0.02; save second")));
    let taken = world.vault.take(&request, &commit_once).unwrap().unwrap();
    assert!(once.is_completed());
    world.vault.restore(&taken.checkpoint, &world.at("b"), &drop).unwrap();
    assert_eq!(
        world.sh("b", "git status --short; git log --format=%s"),
        world.sh("a", "git log --format=%s")
    );
}

fn take_with_secrets(world: &World, secrets: &[&str]) -> String {
    let request = CheckpointRequest {
        tree: &world.at("a"),
        agent_dir: None,
        agent_files: &[],
        base: None,
        last: None,
        baseline: None,
        base_rule: None,
        large_files: LargeFiles::Store,
        histories: &[],
        secrets: &Vec::from_iter(secrets.iter().map(ToString::to_string)),
    };
    world.vault.take(&request, &|_| ()).unwrap().unwrap().checkpoint.left_out.join("; ")
}

#[test]
fn a_committed_value_is_no_secret_and_a_withheld_file_stays_out_when_the_secrets_change() {
    let world = World::new(
        "git init -q; echo import long-user-name/x >main; save first; echo more >>main; cp main new; echo first-persons-key >key",
    );
    assert_eq!(take_with_secrets(&world, &["long-user-name", "first-persons-key"]), "key (holds a secret)");
    assert_eq!(take_with_secrets(&world, &["second-persons-key"]), "key (holds a secret)");
    world.sh("a", "rm key");
    take_with_secrets(&world, &[]);
    assert_eq!(world.sh("vault", "grep -rl first-persons-key . || true"), "");
}

#[test]
fn an_uploaded_file_with_a_secret_is_withheld_only_once_it_is_edited() {
    let mut world = World::new("git init -q; echo 1 >f; save first; echo uploaded-key | tee .env edited");
    let upload = world.take("a").checkpoint;
    world.restore("b");
    world.sh("b", "echo more >>edited; cp .env copy");
    let request = CheckpointRequest {
        tree: &world.at("b"),
        agent_dir: None,
        agent_files: &[],
        base: Some(&upload),
        last: Some(&upload),
        baseline: None,
        base_rule: None,
        large_files: LargeFiles::Store,
        histories: &[],
        secrets: &["uploaded-key".into()],
    };
    let checkpoint = world.vault.take(&request, &|_| ()).unwrap().unwrap().checkpoint;
    assert_eq!(checkpoint.left_out, ["copy (holds a secret)", "edited (holds a secret)"]);
}

#[test]
fn a_cache_that_ignores_itself_does_not_come_back_empty() {
    let mut world = World::new(
        "git init -q; echo 1 >f; save first; mkdir -p empty cache/v kept; echo '*' | tee cache/v/x cache/.gitignore kept/.gitignore kept/f; git add -f kept/f",
    );
    assert_eq!(world.take("a").checkpoint.left_out, ["cache/ (ignored)", "kept/.gitignore (ignored)"]);
    world.restore("b");
    assert_eq!(world.sh("b", "echo *").trim(), "empty f kept");
}
