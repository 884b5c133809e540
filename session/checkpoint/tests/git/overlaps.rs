//! Trial merges of checkpoints.

use stratavore_checkpoint::{Conflicts, Contender, Pairing, Remote, Workbench};

use crate::world::World;

const LINES: &str = "git init -q; seq 20 >f; seq 30 50 >g; save first";

fn session(world: &mut World, bench: &Workbench, tree: &str, script: &str) -> Contender {
    world.sh("", &format!("cp -a a {tree}"));
    world.new_session();
    let first = world.take_into(tree, bench).into();
    world.sh(tree, script);
    Contender { first, newest: world.take_into(tree, bench).into() }
}

fn files(found: &Conflicts, other: Option<usize>) -> String {
    assert!(found.failures.is_empty(), "{found:?}");
    found.files.get(&(0, other)).map(|files| files.join(" ")).unwrap_or_default()
}

#[test]
fn only_changes_that_git_cannot_merge_overlap() {
    let shallow =
        format!("{LINES}; touch h; save second; cd ..; mv a full; git clone -q --depth 1 file://$PWD/full a");
    for (start, one, other, expected, merges) in [
        (LINES, "sed -i 1cx f", "sed -i 1cy g", "", 0),
        (LINES, "sed -i 1cx f", "sed -i 20cy f", "", 1),
        (LINES, "sed -i 1cx f g", "sed -i 1cy f; save y; rm g", "f g", 1),
        (LINES, "sed -i 1cx f; mv f h", "sed -i 1cy f", "h", 1),
        (LINES, "echo x >d", "mkdir d; echo y >d/e", "d", 1),
        (&format!("{LINES}; sed -i 1cinherited f"), "sed -i 1cx f", "sed -i 20cy f; save y", "", 1),
        (&shallow, "sed -i 1cx f", "sed -i 1cy f", "f", 1),
        ("seq 20 >f", "sed -i 1cx f", "sed -i 1cy f", "f", 1),
        (":", "echo x >f", "echo y >f", "", 1),
    ] {
        let mut world = World::new(start);
        let mut bench = Workbench::create(&world.at("bench")).unwrap();
        let both = [session(&mut world, &bench, "b", one), session(&mut world, &bench, "c", other)];
        let pairings = [Pairing { sides: [0, 1], inherited: Some(both[0].first.clone()) }];
        for merges in [merges, 0] {
            let found = bench.overlaps(&both, &pairings, None);
            assert_eq!(
                (files(&found, Some(1)).as_str(), found.merges),
                (expected, merges),
                "{start}: {one} / {other}"
            );
        }
    }
}

#[test]
fn a_conflict_with_the_base_is_not_blamed_on_a_session_that_began_later() {
    let mut world = World::new(LINES);
    let mut bench = Workbench::create(&world.at("bench")).unwrap();
    let early = session(&mut world, &bench, "b", "sed -i 1cx f g");
    world.sh("a", "sed -i 1cbase f; save base");
    let late = session(&mut world, &bench, "c", "sed -i 1cy g");
    let heads = bench
        .fetch(&Remote { url: world.at("a").display().to_string(), ..Remote::default() }, &[""])
        .unwrap();
    let found =
        bench.overlaps(&[early, late], &[Pairing { sides: [0, 1], inherited: None }], Some(&heads[""]));
    assert_eq!([files(&found, None), files(&found, Some(1))], ["f", "g"]);
}
