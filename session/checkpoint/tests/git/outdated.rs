//! A large or busy file holds back no other, is never stored damaged, and is named while it is older than the rest.

use stratavore_checkpoint::{Checkpoint, LargeFiles};
use stratavore_needs as needs;

use crate::world::{World, sent};

fn outdated_paths(checkpoint: &Checkpoint) -> String {
    Vec::from_iter(checkpoint.outdated_lines().filter_map(|line| line.split(" (").next())).join(" ")
}

#[test]
fn s13_large_changes_wait_with_their_last_version_unless_that_would_mislead() {
    // With a word of three letters, the file has whole pages, as a database does.
    const FILL: &str = "fill() { { echo $2; head -c $((300 * 4096 - 4)) /dev/urandom; } >$1; }";
    // The files are older than the clock's tick when they are first read.
    let first =
        "git init -q; fill tracked old; save first; fill loose old; fill app.db old; echo old >app.db-wal
        mkdir pg; echo old >pg/PG_VERSION; fill pg/table old; sleep 2.2";
    for (script, outdated, shown, expected) in [
        ("true", "", "tracked loose", "old old"),
        ("fill tracked new; fill loose new", "loose tracked", "tracked loose", "old old"),
        ("fill fresh new", "fresh", "fresh", "none"),
        ("echo new >app.db-wal", "", "app.db app.db-wal", "old new"),
        ("fill app.db new; rm app.db-wal", "app.db", "app.db app.db-wal", "old old"),
        (
            "fill pg/table new; echo new | tee pg/PG_VERSION pg/more",
            "pg/",
            "pg/table pg/PG_VERSION pg/more",
            "old old none",
        ),
        ("fill tracked new; git commit -qam second", "", "tracked", "new"),
        ("mv loose moved", "", "loose moved", "none old"),
    ] {
        let mut world = World::new(&format!("{FILL}; {first}"));
        world.take("a");
        world.sh("a", &format!("{FILL}; echo new >small; {script}"));
        world.large_files = LargeFiles::Defer;
        let taken = world.take("a");
        assert_eq!(
            (outdated_paths(&taken.checkpoint).as_str(), taken.checkpoint.unsaved),
            (outdated, 0),
            "{script}"
        );
        assert!(outdated.is_empty() || sent(&taken) < 100_000, "{script}");
        let vault = world.vault.clone();
        world.restore("b");
        let show =
            format!("echo $(for name in small {shown}; do head -n 1 $name 2>/dev/null || echo none; done)");
        assert_eq!(world.sh("b", &show), format!("new {expected}"), "{script}");

        if !outdated.is_empty() {
            (world.vault, world.large_files) = (vault, LargeFiles::Store);
            assert_eq!(world.round_trip("a", "c").checkpoint.left_out, [""; 0], "{script}");
        }
    }
}

#[test]
fn a_database_that_is_being_written_is_always_sound_and_named_if_it_is_older() {
    if needs::lacks(needs::python_module("sqlite3")) {
        return;
    }
    let connect = "import sqlite3,time,os\nd=sqlite3.connect('app.data',isolation_level=None)";
    let change = "d.execute('replace into t values(abs(random())%1500,randomblob(900))')";
    // The last writer has spilled an open transaction into the database, and stands still.
    for (mode, before, each) in [
        ("wal", "", format!("{change}; time.sleep(0.02)")),
        ("wal", "", change.into()),
        ("delete", "", change.into()),
        (
            "delete",
            "d.execute('pragma cache_size=5'); d.execute('begin'); d.execute('update t set v=randomblob(900)')",
            "time.sleep(0.1)".into(),
        ),
    ] {
        let mut world = World::new("git init -q");
        let create = format!(
            "{connect}\nd.executescript('pragma journal_mode={mode}; create table t(k integer primary key,v); create index i on t(v); begin')\n\
            d.executemany('insert into t values(?,randomblob(900))',[(k,) for k in range(1500)]); d.execute('commit'); d.close()"
        );
        let writer = format!(
            "{connect}\nd.executescript('pragma synchronous=off; pragma wal_autocheckpoint=40')\n{before}\nopen('../ready','w')\n\
            while os.path.exists('../ready'): {each}\nd.close(); open('../done','w')"
        );
        std::fs::write(world.at("create.py"), create).unwrap();
        std::fs::write(world.at("writer.py"), writer).unwrap();
        world.sh("a", "python3 ../create.py");
        world.take("a");
        world.sh("a", "timeout 300 python3 ../writer.py >/dev/null 2>&1 & until test -e ../ready; do kill -0 $!; sleep 0.05; done");
        for round in 0..3 {
            world.sh("a", &format!("echo {round} >round"));
            let checkpoint = world.take("a").checkpoint;
            assert!(["", "app.data"].contains(&outdated_paths(&checkpoint).as_str()), "{checkpoint:?}");
            world.restore(&format!("b{round}"));
            let check = "python3 -c \"import sqlite3; d=sqlite3.connect('app.data')
print(*d.execute('pragma integrity_check').fetchone(), *d.execute('select count(*) from t').fetchone())\"";
            assert_eq!(world.sh(&format!("b{round}"), check), "ok 1500", "{mode} {each}: {checkpoint:?}");
        }
        world.sh(
            "",
            "rm ready; timeout 300 sh -c 'until test -e done; do sleep 0.1; done'; echo end >a/round",
        );
        assert_eq!(world.round_trip("a", "c").checkpoint.left_out, [""; 0]);
    }
}
