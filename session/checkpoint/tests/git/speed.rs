//! Tests with large trees. They assert the number of bytes sent, and only print times, which depend on the machine.

use std::time::Instant;

use crate::world::{World, sent};

fn long() -> bool {
    std::env::var("STRATAVORE_LONG").is_ok_and(|value| value == "1")
}

fn timed<T>(what: &str, job: impl FnOnce() -> T) -> T {
    let start = Instant::now();
    let result = job();
    println!("{what}: {:.2?}", start.elapsed());
    result
}

#[test]
fn one_change_among_many_files() {
    let folders = if long() { 500 } else { 5 };
    let mut world = World::new(&format!(
        "for d in $(seq {folders}); do mkdir $d; seq -f \"$d %g\" 2000 | split -l 20 - $d/; done"
    ));
    timed("first, without git", || world.take("a"));
    world.sh("a", "echo more >>2/aa");
    assert!(sent(&timed("a change, without git", || world.take("a"))) < 4000);
    world.sh("a", "git init; save first; git repack -ad");
    world.new_session();
    timed("first", || world.take("a"));
    timed("restore", || world.restore("b"));
    for work in [
        "echo 1 >>1/aa",
        "echo 2 >>1/aa",
        "echo 3 >>3/aa; git add .",
        "git commit -m second",
        "echo 4 >>4/aa",
    ] {
        world.sh("b", work);
        let taken = timed(work, || world.take("b"));
        println!("  {} bytes", sent(&taken));
        assert!(
            sent(&taken) < 4000 && serde_json::to_vec(&taken.checkpoint).unwrap().len() < 1500,
            "{taken:?}"
        );
    }
    assert_eq!(timed("no change", || world.try_take("b", Some(world.last())).unwrap()), None);
    timed("pull", || world.pull("a").unwrap());
    assert_eq!(world.sh("a", "git diff --name-only main s"), "1/aa\n3/aa\n4/aa");
}

#[test]
fn the_first_checkpoint_is_no_larger_than_a_git_bundle() {
    // A committed file over the 50 MB size limit is sent too.
    let (bytes, large) = if long() { (449_000_000, 51_000_000) } else { (1_000_000, 1000) };
    let mut world = World::new(&format!(
        "git init; head -c {bytes} /dev/urandom | split -a 4 -b 100000
        head -c {large} /dev/urandom >large; save first; git repack -ad --window=0"
    ));
    timed("git bundle", || world.sh("a", "git bundle create ../bundle --all"));
    let taken = timed("first checkpoint", || world.take("a"));
    assert!(sent(&taken) < world.at("bundle").metadata().unwrap().len() + 4000, "{taken:?}");
    assert!(taken.checkpoint.left_out.is_empty());
}
