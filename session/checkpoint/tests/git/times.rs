//! What the times of files may save, and what they must not hide.

use stratavore_checkpoint::{Searches, Sources, clone_work_tree};

use crate::world::World;

/// Enough files for the index to be asked.
const FILES: &str = "git init -q; mkdir d; seq 100 199 | split -l 1 - d/";
/// Makes them older than the index. A checkpoint reads what has changed in the last 50 ms in any case.
const SETTLE: &str = "touch -d '1 hour ago' d/*; git add -u; sleep 0.1";

#[test]
fn only_changed_files_are_read_on_the_laptop_and_in_a_new_tree() {
    for index in ["--index-version 2", "--index-version 4", "--skip-worktree other"] {
        let mut world = World::new(&format!(
            "{FILES}; touch other; save first; git update-index {index}; {SETTLE}; echo more >>d/ab"
        ));
        assert_eq!(world.opened_by("a", |world| drop(world.take("a"))), ["ab"], "{index}");
        assert_eq!(
            world.opened_by("a", |world| drop(clone_work_tree(&world.at("a"), &world.at("c"), "x").unwrap())),
            ["ab"]
        );
        world.restore("b");
        for tree in ["b", "c"] {
            let opened = world.opened_by(tree, |world| {
                assert_eq!(world.sh(tree, "sleep 0.1; git --no-optional-locks status -s"), " M d/ab");
                world.try_take(tree, None).unwrap();
            });
            assert_eq!(opened, ["ab"], "{tree}");
        }
    }
}

#[test]
fn a_checkpoint_has_the_bytes_on_the_disk_whatever_the_index_says() {
    let hidden = "cp -p d/aa ../time; echo 999 >d/aa; touch -r ../time d/aa";
    let crlf = "sed -i 's/$/\\r/' d/a*";
    for (before, after) in [
        ("true", "echo 555 >d/aa; save second; echo 999 >d/aa"),
        ("true", hidden),
        (
            "git config core.trustctime false; git config core.checkStat minimal",
            &format!("{hidden}; git status"),
        ),
        ("true", "git update-index --assume-unchanged d/aa; echo 999 >d/aa"),
        ("true", "git update-index --skip-worktree d/aa; echo 999 >d/aa"),
        ("true", &format!("echo 999 >d/aa; {SETTLE}")),
        ("true", "mv d/aa x; mv d/ab d/aa; mv x d/ab"),
        ("true", "git update-index --split-index; echo 999 >d/aa; git add d/aa; echo 998 >d/ab"),
        (&format!("git config core.autocrlf true; {crlf}"), "git config core.autocrlf false"),
        (&format!("echo '* text=auto' >.gitattributes; {crlf}"), "true"),
        ("echo 'd/a* filter=swap' >.gitattributes; git config filter.swap.clean 'tr 1 7'", "true"),
        (
            "echo 'd/aa working-tree-encoding=IBM1047' >.gitattributes; echo 100 | iconv -t IBM1047 >d/aa",
            "true",
        ),
        ("echo 'd/aa ident' >.gitattributes; echo '$Id: old $' >d/aa", "true"),
    ] {
        let mut world = World::new(&format!("{FILES}; {before}; save first; {SETTLE}; {after}; sleep 0.1"));
        world.take("a");
        world.restore("b");
        assert_eq!(world.files("b"), world.files("a"), "{before}; {after}");
        // A clone of a person's directory has hidden and filtered files as they are committed, and says so.
        let notice = clone_work_tree(&world.at("a"), &world.at("c"), "x").unwrap();
        let is_replaced =
            after.contains("-unchanged") || after.contains("-worktree") || before.contains("filter=");
        assert_eq!(notice.is_some(), is_replaced, "{before}; {after}");
        assert_eq!(world.files("c") != world.files("a"), is_replaced, "{before}; {after}");
    }
}

#[test]
fn make_builds_again_exactly_what_differs_from_the_tree_that_was_built() {
    let mut world = World::new(&format!(
        "{FILES}; mkdir e; touch e/1 e/2; echo out >.gitignore; ln -s aa d/link
        printf 'all: out/aa out/ab out/ac out/list\\nout/list: e\\n\\t@echo list | tee $@\\nout/%%: d/%%\\n\\t@echo $* | tee $@\\n' >Makefile
        save first; echo uncommitted >d/ac; find * -exec touch -hd '1 hour ago' {{}} +"
    ));
    let times = Sources::read(&world.at("a"), &[]).unwrap().times();
    world.sh(
        "",
        "cp -a a built; cd built; mkdir out; make; rm -r d e Makefile; touch -d '30 minutes ago' out/*",
    );
    let cases = [
        ("true", &times[..], ""),
        ("true", &[], "aa ab ac list"),
        ("echo 999 >d/ab", &times, "ab"),
        ("git checkout -q d", &times, "ac"),
        ("git rm -q e/1; save second", &times, "ac list"),
    ];
    for (number, (change, times, rebuilt)) in cases.into_iter().enumerate() {
        world.sh("a", change);
        world.new_session();
        world.take("a");
        for age in ["now", "yesterday"] {
            let tree = &format!("{age}{number}");
            world.restore(tree);
            world.sh(tree, &format!("[ {age} = now ] || find * -exec touch -hd {age} {{}} +; git status"));
            // The second time is as after an interrupted start.
            for _ in 0..2 {
                Sources::read(&world.at(tree), &[]).unwrap().align_times(times, &world.at("built")).unwrap();
                world.sh(tree, "[ -e out ] || cp -a ../built/out .");
            }
            let opened = world.opened_by(tree, |world| {
                assert_eq!(world.sh(tree, "git status -s"), world.sh("a", "git status -s"))
            });
            assert!(opened.len() < 3 || times.is_empty(), "{opened:?}");
            assert_eq!(world.sh(tree, "make -s | xargs"), rebuilt, "{change}, {age}");
        }
    }
}

#[test]
fn cargo_builds_again_only_the_crates_that_differ() {
    let tools = std::path::Path::new(env!("CARGO")).with_file_name("");
    let build = format!("PATH={}:$PATH cargo check --offline", tools.display());
    let mut world = World::new(&format!(
        r#"git init -q; echo target >.gitignore; printf '[workspace]\nmembers = ["one", "two"]' >Cargo.toml
        for name in one two; do mkdir -p $name/src; touch $name/src/lib.rs; printf '[package]\nname = "%s"' $name >$name/Cargo.toml; done
        echo 'fn main() {{}}' >two/build.rs; {build}; mkdir ../built; mv target ../built; save first"#
    ));
    let times = Sources::read(&world.at("a"), &[]).unwrap().times();
    for (change, rebuilt) in
        [("true", ""), ("echo >one/src/lib.rs", "one"), ("git checkout -q .; echo >two/data", "two")]
    {
        world.sh("a", change);
        world.new_session();
        world.take("a");
        // A sandbox's tree is always at the same place.
        world.sh("", "rm -r a");
        world.restore("a");
        world.sh("a", "find * -exec touch -d yesterday {} +");
        Sources::read(&world.at("a"), &[]).unwrap().align_times(&times, &world.at("built")).unwrap();
        let script = format!(
            "cp -a ../built/target .; {build} >../log 2>&1; awk '/Compiling|Checking/ {{ print $2 }}' ../log"
        );
        assert_eq!(world.sh("a", &script), rebuilt, "{change}");
    }
}

#[test]
fn earlier_searches_for_a_secret_change_no_answer() {
    let world = World::new(&format!("{FILES}; save first"));
    let mut searches = Searches::default();
    let values = ["just-a-password".to_owned()];
    for (change, is_hidden) in [
        ("true", true),
        ("echo just-a-password >'d/[x]'", true),
        ("save second", false),
        ("git mv 'd/[x]' moved; save third", false),
        ("rm moved; save fourth", true),
        ("touch d/just-a-password; save fifth", false),
        ("git reset -q --hard HEAD^", true),
        ("rm -rf .git; git init -q; echo just-a-password >d/aa; save anew; echo gone >d/aa", false),
    ] {
        world.sh("a", change);
        searches = searches.about(&values);
        let hidden = world.new_vault().hidden_values(&world.at("a"), &values, &[], &mut searches).unwrap();
        assert_eq!(hidden == values, is_hidden, "{change}");
    }
}

#[test]
fn an_edit_is_newer_than_the_build_even_if_the_setup_has_kept_that_file_with_the_same_time() {
    let world = World::new("echo 1 >f; touch -d yesterday f; cp -a . ../built; chmod +x ../built/f");
    let times = Sources::read(&world.at("a"), &[]).unwrap().times();
    world.sh("a", "echo 2 >f; touch -r ../built/f f");
    Sources::read(&world.at("a"), &[]).unwrap().align_times(&times, &world.at("built")).unwrap();
    assert_eq!(world.sh("a", "find f -mmin -60"), "f");
}
