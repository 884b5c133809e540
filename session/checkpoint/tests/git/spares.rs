//! A tree that is made from a spare equals one that is written anew.

use std::fs::{self, File};

use rustix::mount::{MountFlags, mount};
use stratavore_checkpoint::{Destination, Error, PackDir, SpareDir, Template};

use crate::bad_input::Disk;
use crate::world::World;

const LARGE: &str = "git init -q; mkdir many d e; yes | head -n 3000 | split -a 3 -l 1 - many/; seq 5 | split -l 1 - d/; echo 1 >e/f
    ln -s d link; save first; mkdir ../outside ../spare; echo kept >../outside/aa";

/// Writes `tree` from a new checkpoint of `from` and from what is in `spare`, and compares them.
#[track_caller]
fn write(world: &mut World, from: &str, tree: &str) {
    world.new_session();
    world.take(from);
    let (vault, shared) = world.as_host(tree);
    let destination =
        Destination { spare: Some(SpareDir(world.at("spare"))), ..Destination::from(&world.at(tree)) };
    vault.restore_sharing(world.last(), destination, Some(&shared), &|_| ()).unwrap();
    assert!(world.files(from) == world.files(tree), "{tree}");
    assert!(world.git_state(from) == world.git_state(tree), "{tree}");
    assert_eq!(
        world.sh(
            tree,
            "find * -printf '%T@\\n' | sort -u | wc -l; find * -type f -links +1; cat ../outside/*"
        ),
        "1\nkept"
    );
}

fn template(world: &World, list: impl std::io::Read) -> Result<Option<Template>, Error> {
    Template::read(list, &PackDir(world.at("tree-packs")), &world.at("scratch"))
}

/// Each case has a damage to the spare, a change on the laptop, and the tree to send.
fn reuse_in_turn(cases: &[(&str, &str, &str)]) {
    let mut world = World::new(LARGE);
    write(&mut world, "a", "tree");
    let kept = File::open(world.at("tree/many/aaa")).unwrap();
    for (damage, change, from) in cases {
        println!("{damage}; {change}");
        world.sh(
            "",
            &format!("rm -rf tree-packs; mv tree spare/tree; (cd spare/tree; {damage}); cd a; {change}"),
        );
        write(&mut world, from, "tree");
        assert_eq!(rustix::fs::fstat(&kept).unwrap().st_nlink, 1, "the untouched files are kept");
    }
}

#[test]
fn no_damage_to_a_spare_reaches_the_new_tree() {
    reuse_in_turn(&[
        (
            "cp -p d/aa time; echo 9 >d/aa; touch -r time d/aa; : >d/ab; rm d/ac; chmod 777 d/ad; ln d/ae ~/linked; ln -sfn e link",
            "true",
            "a",
        ),
        (
            "rm -r d; ln -s ~/outside d; rm e/f; mkdir -p e/f/g new/.git; mkfifo pipe; echo x >.git/hooks/pre-commit",
            "true",
            "a",
        ),
        ("mv d x; mv e d; mv x e; chmod 000 d; chmod 1777 many", "true", "a"),
    ]);
}

#[test]
fn a_spare_serves_any_other_state_of_the_project() {
    reuse_in_turn(&[
        (
            "true",
            "echo edit >d/aa; rm d/ab link; chmod +x d/ac; chmod 600 d/ad; mkdir link empty; echo 1 >link/aa",
            "a",
        ),
        (
            "true",
            "rm -r e; echo file >e; git add -A; git commit -q --amend -m forced; git reflog expire --expire=now --all",
            "a",
        ),
        (
            "true",
            "git clone -q --sparse --filter=blob:none file://$PWD ../sparse; git -C ../sparse sparse-checkout set many",
            "sparse",
        ),
        ("true", "git clone -q --depth 1 file://$PWD ../shallow", "shallow"),
    ]);
}

#[test]
fn a_spare_has_only_committed_files_and_one_that_is_unusable_is_passed_over() {
    let mut world = World::new(&format!(
        "{LARGE}; echo private >d/aa; echo private >new; git clone -q --sparse . ../small"
    ));
    write(&mut world, "a", "tree");
    let spare = SpareDir(world.at("spare"));
    let template = template(&world, File::open(spare.file_list()).unwrap()).unwrap().unwrap();
    for (number, damage) in
        ["true", "truncate -s 1001 stamps", "rm -r tree; ln -s ../outside tree"].iter().enumerate()
    {
        fs::remove_dir_all(&spare.0).unwrap();
        template.write(&spare, Default::default(), None, || ()).unwrap();
        assert_eq!(
            world.sh("spare", &format!("grep -r private tree || ls -A tree | xargs; {damage}")),
            "d e link many"
        );
        write(&mut world, "small", &format!("small{number}"));
        assert!(spare.is_unused());
        write(&mut world, "a", &format!("tree{number}"));
        assert!(!spare.is_unused());
    }
}

#[test]
fn a_bad_list_or_a_full_disk_gives_an_error() {
    let mut world = World::new(LARGE);
    write(&mut world, "a", "tree");
    let list = fs::read_to_string(world.at("spare/files")).unwrap();
    let attempt = |list: &str, to: &str| {
        template(&world, list.as_bytes())?.unwrap().write(
            &SpareDir(world.at(to)),
            Default::default(),
            None,
            || (),
        )
    };
    for (number, path) in ["\t../../outside/f", "\t.git/f", "\tlink/f", "\t/f", " f"].iter().enumerate() {
        assert!(attempt(&list.replace("\te/f", path), &format!("bad{number}")).is_err(), "{path}");
    }
    assert_eq!(world.sh("", "mkdir disk; ls outside"), "aa");
    if let Err(error) = mount("tmpfs", world.at("disk"), "tmpfs", MountFlags::empty(), Some(c"size=2m")) {
        return stratavore_needs::not_tested(&format!("cannot mount a tmpfs: {error}"));
    }
    let _disk = Disk(world.at("disk"));
    let result = attempt(&list, "disk/spare");
    assert!(matches!(result, Err(Error::DiskFull { .. })), "{result:?}");
}
