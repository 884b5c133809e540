//! Tests with hostile repositories and forged checkpoints, and on machines without git or disk space.

use std::io::Write;
use std::path::{Path, PathBuf};

use rustix::mount::{MountFlags, UnmountFlags, mount, mount_remount, unmount};
use stratavore_checkpoint::{
    Checkpoint, CheckpointRequest, Error, LargeFiles, NewCheckpoint, Result, Vault, clone_work_tree,
};

use crate::world::{SMALL, World, inner_home, pull_to};

#[test]
fn a_hostile_repository_runs_nothing_and_is_not_written() {
    let mut world = World::new(SMALL);
    world.sh("a", r#"git init ../fresh; printf '#!/bin/sh\ntouch %s/ran\n' ~ >~/trap; chmod +x ~/trap; mkdir .git/hooks
        for h in post-index-change reference-transaction post-checkout; do cp ~/trap .git/hooks/$h; done
        echo '* filter=x diff=x ident working-tree-encoding=UTF-16' >.gitattributes; echo '$Id$' >f
        for k in core.fsmonitor filter.x.{clean,smudge,process} diff.{external,x.textconv} core.pager; do git config $k ~/trap; done
        git config core.worktree ~/store"#);
    let before = world.files("a/.git");
    world.take("a");
    world.restore("b");
    world.pull("fresh").ok();
    clone_work_tree(&world.at("a"), &world.at("c"), "x").unwrap();
    assert_eq!((world.files("b"), world.files("a/.git")), (world.files("a"), before));
    assert!(!world.at("ran").exists() && !world.has_stored("/trap") && !world.has_stored("/ran"));
}

/// A copy of the last checkpoint. The `mktree` lines in `extra` are added to its work tree and its agent files, and the sed
/// script `edit` is applied to its manifest.
fn forged(world: &World, extra: &str, edit: &str) -> Checkpoint {
    let commit = &world.last().commit;
    let ids = world.sh("vault/sha1", &format!(r#"export GIT_DIR=.; blob() {{ git hash-object -w --stdin; }}
        out=$(printf %s ~/outside | blob); dir=$(printf "100644 blob $out\tx\n" | git mktree)
        tree=$( (git ls-tree {commit}:tree; printf "{extra}") | git mktree)
        manifest=$(git show {commit}:manifest | sed '{edit}' | blob)
        root=$(printf "40000 tree $tree\ttree\n40000 tree $tree\tagent\n100644 blob $manifest\tmanifest\n" | git mktree)
        echo $(git commit-tree -m x $root) $tree"#));
    let (commit, tree) = ids.split_once(' ').unwrap();
    Checkpoint { commit: commit.into(), tree: tree.into(), ..world.last().clone() }
}

#[test]
fn a_forged_checkpoint_writes_nothing_outside_its_directory() {
    let mut world = World::new(&format!("echo '* filter=x' >.gitattributes; {SMALL}; mkdir ../outside"));
    world.take("a");
    let link = r"120000 blob $out\tl\n";
    for (extra, edit) in [
        (r"40000 tree $dir\t..\n", ""),
        (r"40000 tree $dir\t.git\n", ""),
        (r"120000 blob $out\tl\n40000 tree $dir\tl\n", ""),
        (link, r#"s|"prefix":""|"prefix":"l/"|"#),
        (link, r#"s|"empty":\[|&"l/x"|g"#),
        ("", r#"s|"files":{|&"hooks/pre-commit":"",|"#),
        ("", r#"s|"files":{|&"sequencer/../../../x":"",|"#),
        ("", r#"s|"head":"|&--|"#),
    ] {
        let bad = forged(&world, extra, edit);
        assert!(world.vault.restore(&bad, &world.at("b"), &|_| ()).is_err(), "{extra} {edit}");
        world.vault.restore_agent_files(&bad, &world.at("agent")).ok();
        world.vault.rewind(&bad, world.last(), &world.at("a")).ok();
        world.vault.pull(&bad, &world.at("a"), &pull_to("s"), &|_| ()).ok();
        assert_eq!(world.sh("", "ls -A outside; find . -name x -o -name b; rm -f a/l"), "", "{extra} {edit}");
    }
    let edit = format!(r#"s|"config":\[|&["filter.x.clean","touch {}"],|"#, world.at("ran").display());
    let bad = forged(&world, r"100644 blob $out\tnew\n", &edit);
    world.vault.restore(&bad, &world.at("b"), &|_| ()).unwrap();
    world.vault.pull(&bad, &world.at("a"), &pull_to("t"), &|_| ()).unwrap();
    world.sh("b", "git add .; test ! -e ~/ran");
}

#[test]
fn bare_and_missing_trees_are_refused_and_an_empty_one_works() {
    let mut world = World::new("git init --bare; mkdir ../empty");
    assert!(matches!(world.try_take("a", None), Err(Error::BareRepository { .. })));
    assert!(matches!(world.try_take("absent", None), Err(Error::File { .. })));
    world.round_trip("empty", "b");
}

/// Takes the first checkpoint of the work tree `a` in `home`.
fn first(home: &Path) -> Result<Option<NewCheckpoint>> {
    let tree = &home.join("a");
    let request = CheckpointRequest {
        tree,
        agent_dir: None,
        agent_files: &[],
        base: None,
        last: None,
        baseline: None,
        base_rule: None,
        large_files: LargeFiles::Store,
        histories: &[],
        secrets: &[],
    };
    Vault::open(&home.join("vault"))?.take(&request, &|_| ())
}

#[test]
fn git_is_not_installed() {
    let Some(home) = inner_home() else {
        return World::new(SMALL).rerun_in_child(&[("PATH", "/nonexistent")]);
    };
    assert!(matches!(first(&home), Err(Error::NoGit)));
    clone_work_tree(&home.join("a"), &home.join("b"), "x").unwrap();
    assert!(home.join("b/d/g").exists());
}

#[test]
fn the_users_global_ignore_file_applies_but_their_git_variables_do_not() {
    let Some(home) = inner_home() else {
        let script = format!(
            "{SMALL}; git config --global core.excludesFile '~/ignore'; echo key >~/ignore; touch key"
        );
        return World::new(&script)
            .rerun_in_child(&[("GIT_DIR", "/nonexistent"), ("GIT_LITERAL_PATHSPECS", "1")]);
    };
    assert_eq!(first(&home).unwrap().unwrap().checkpoint.left_out, ["key (ignored)"]);
}

pub(crate) struct Disk(pub(crate) PathBuf);

impl Drop for Disk {
    fn drop(&mut self) {
        unmount(&self.0, UnmountFlags::DETACH).ok();
    }
}

#[test]
fn disks_that_are_full_or_read_only() {
    let mut world = World::new(&format!("{SMALL}; mkdir ../disk"));
    if let Err(error) = mount("tmpfs", world.at("disk"), "tmpfs", MountFlags::empty(), Some(c"size=2m")) {
        // Not `eprintln`, which the test runner would hide.
        return std::io::stderr()
            .write_all(format!("not tested: cannot mount a tmpfs: {error}\n").as_bytes())
            .unwrap();
    }
    let disk = Disk(world.at("disk"));
    world.vault = Vault::open(&world.at("disk/vault")).unwrap();
    world.take("a");
    world.sh("a", "head -c 300000 /dev/urandom >noise");
    for free in [0, 20, 200, 400] {
        world.sh("disk", &format!("cat /dev/zero >>filler || truncate -s -{free}K filler"));
        let result = world.try_take("a", None);
        assert!(matches!(result, Err(Error::DiskFull { .. })), "{free}: {result:?}");
    }
    world.sh("disk", "rm filler");
    world.round_trip("a", "disk/b");
    mount_remount(&disk.0, MountFlags::RDONLY, "").unwrap();
    world.new_session();
    world.round_trip("disk/b", "c");
    clone_work_tree(&world.at("disk/b"), &world.at("d"), "x").unwrap();
    world.git_state("d");
}
