//! Long histories, and the sparse, shallow and partial clones that people have of them.

use crate::world::{World, pull_to};

const HISTORY: &str =
    "git init -q; git config uploadpack.allowFilter true; mkdir lib src; seq 500 >lib/a; seq 600 >src/b
    echo test >src/b_test.go; save first; seq 700 900 >lib/a; save second; echo 3 >top; save third";

#[test]
fn the_parts_of_a_history_are_no_larger_than_one_pack() {
    let mut world = World::new(
        "git init -q; git config core.compression 0; head -c 34000000 /dev/urandom | split -d -a 3 -b 100000 - a-file-with-a-long-name-; save first
        for file in a-*; do echo more >>$file; done; mkdir new; mv a-* new; save second; git repack -adq",
    );
    let packs = world.round_trip("a", "b").new_packs;
    let sizes = Vec::from_iter(packs.iter().filter(|pack| pack.shared).map(|pack| pack.bytes));
    assert!(sizes.len() == 2 && sizes.iter().all(|bytes| *bytes < 17_500_000), "{sizes:?}");
}

#[test]
fn a_change_of_the_sparse_checkout_is_no_change_of_files() {
    let narrow = "git sparse-checkout set lib";
    for (before, work, changes) in [
        ("true", narrow, ""),
        (narrow, "git sparse-checkout disable", ""),
        (narrow, "git sparse-checkout set src", ""),
        (
            "git sparse-checkout set --sparse-index lib",
            "git sparse-checkout add src; echo >>src/b",
            "modified src/b",
        ),
        (narrow, "git sparse-checkout add src; rm src/b", "deleted src/b"),
        ("true", &format!("echo >>src/b; save edit; {narrow}"), "modified src/b"),
    ] {
        let mut world = World::new(&format!("{HISTORY}; {before}"));
        let first = world.take("a").checkpoint;
        world.restore("b");
        world.sh("b", work);
        let last = world.take("b").checkpoint;
        let found = world.fetch(world.new_vault()).changed_files(&first, &last).unwrap();
        assert_eq!(
            String::from_iter(found.iter().map(|it| format!("{} {}", it.kind, it.path))),
            changes,
            "{work}"
        );
        assert_eq!(last.files_changed as usize, found.len(), "{work}");
        // The checks run without what is skipped.
        let tests = world.vault.test_changes(&first, &last, &Default::default(), &[]).unwrap();
        assert_eq!((tests.added, tests.edited.len()), (0, usize::from(work.ends_with(narrow))), "{work}");
        world.vault.rewind(&first, &last, &world.at("b")).unwrap();
        if world.try_take("b", Some(&last)).unwrap().is_some() {
            world.take("b");
        }
        world.pull("a").unwrap();
        assert_eq!(world.sh("a", "git diff --name-status HEAD s"), "", "{work}");
    }
}

#[test]
fn a_shallow_or_partial_clone_fetches_the_history_only_if_it_must() {
    let edit = "echo >>lib/a; save edit; echo >>top";
    let revert = "git checkout -q HEAD~2 lib/a; save back";
    let partial = "--filter=blob:none";
    for (flags, launched_from, work, needs_history) in [
        ("--depth 1", "c", edit, false),
        (partial, "c", edit, false),
        (partial, "a", edit, false),
        ("--filter=tree:0", "a", edit, false),
        ("--filter=blob:none --sparse", "c", "echo >>top", false),
        ("--filter=blob:none --sparse", "a", edit, true),
        ("--depth 1", "a", edit, true),
        (partial, "a", "git checkout -q HEAD~2", true),
        (partial, "a", &format!("{revert}; echo new >lib/a; save again"), false),
    ] {
        let mut world = World::new(&format!("{HISTORY}; git clone -q {flags} file://$PWD ../c"));
        world.take("a");
        world.new_session();
        let first = world.take(launched_from).checkpoint;
        world.restore("b");
        world.sh("b", work);
        let last = world.take("b").checkpoint;
        let vault = world.new_vault();
        vault.borrow_from(&world.at("c")).unwrap();
        let vault = world.fetch(vault);
        let case = format!("{flags}, from {launched_from}: {work}");
        assert_eq!(vault.pack_path(&last.packs[0]).exists(), needs_history, "{case}");
        let [patch, expected] =
            [&vault, &world.vault].map(|vault| vault.patches(&first, &last).unwrap().whole(false).unwrap());
        assert_eq!(patch, expected, "{case}");
        vault.pull(&last, &world.at("c"), &pull_to("s"), &|_| ()).expect(&case);
        assert_eq!(
            world.sh("c", "git fsck >&2; git rev-parse s:"),
            world.sh("b", "git add -A; git write-tree --missing-ok"),
            "{case}"
        );
    }
}
