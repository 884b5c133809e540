//! The sessions of a host share their project's history.

use super::{Farm, words};

/// A commit of 10 MB that the tree no longer has.
pub(super) const LONG_HISTORY: &str =
    "head -c 10000000 /dev/urandom >old; git add .; git commit -qm old; git rm -q old; git commit -qm gone";
pub(super) const IS_WHOLE: &str =
    "git fsck --full --no-dangling --no-progress; git show HEAD^{/old}:old | wc -c";

#[test]
fn sessions_share_one_copy_of_history_that_none_can_alter_or_take_away() {
    let Some(farm) = Farm::start(1) else { return };
    farm.laptop(LONG_HISTORY);
    let [sandbox, container] = farm.levels();
    for (name, level) in [("a", "--isolation process"), ("b", &sandbox), ("c", &container)] {
        farm.laptop(&format!(
            "echo {name} >>README; git commit -qam {name}; echo staged >{name}; git add {name}"
        ));
        farm.started(name, &format!("web --from . {level}"));
        farm.beside(
            name,
            "git -c user.name=T -c user.email=t@example.invalid commit -qm work; git gc -q --prune=now",
        );
    }
    farm.cli(&words("fork b --name d --detach")).ok();
    farm.await_start("d");
    assert!((10..15).contains(&farm.megabytes()), "{}", farm.on_host("du -am . | sort -n | tail -n 30"));
    farm.assert_prints("describe d", &["history", "files", "sandbox"]);

    for name in ["b", "c"] {
        let said = farm.attempt(name, "for pack in $(cat .git/objects/info/alternates)/pack/*; do chmod u+w $pack; echo x >>$pack; rm -f $pack; done");
        assert!(said.contains("Read-only file system"), "{said}");
    }
    farm.on_host("rm -r projects");
    for name in ["a", "b", "c", "d"] {
        assert_eq!(farm.beside(name, IS_WHOLE), "10000000\n", "{name}");
    }
    farm.cli(&words("sessions export b ../exported")).ok();
    farm.cli(&words("pull d --into ../pulled")).ok();
    for dir in ["exported/tree", "pulled"] {
        assert_eq!(
            farm.laptop(&format!("cd ../{dir}; test ! -e .git/objects/info/alternates; {IS_WHOLE}")),
            "10000000\n"
        );
    }
}

#[test]
fn a_damaged_pack_is_fetched_again_and_mended_for_all() {
    let Some(farm) = Farm::start(1) else { return };
    farm.laptop(LONG_HISTORY);
    farm.started("a", "web --from . --isolation sandbox");
    // A write to old history, and then rot in the newest commit that leaves the file's time as it was.
    for (name, offset, then) in [("b", 5_000_000, "true"), ("c", 20, "touch -d 2020-01-01 $pack")] {
        farm.on_host(&format!("pack=$(echo projects/web/packs/pack/*.pack); echo damage | dd of=$pack bs=1 seek={offset} conv=notrunc; {then}"));
        assert_ne!(farm.attempt("a", IS_WHOLE), "10000000\n");
        let notes = farm.started(name, "web --from . --isolation sandbox");
        assert!(notes.contains("was damaged"), "{notes}");
        assert_eq!([name, "a"].map(|name| farm.beside(name, IS_WHOLE)), ["10000000\n"; 2]);
    }
}
