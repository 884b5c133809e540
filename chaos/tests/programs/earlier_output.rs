//! Tests that the output of a runner's earlier starts can be read for as long as the host keeps it, however they ended.

use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::LocalFarm;

#[test]
fn every_start_of_a_runner_that_was_restarted_can_be_read() {
    let farm = LocalFarm::start();
    farm.project("demo");
    let count = farm.path("count");
    let count = count.display();
    let script =
        format!("touch {count}; echo this is start $(wc -l < {count}); echo >> {count}; exec sleep 100000");
    let runner = farm.running("demo", &[], &["sh", "-c", &script]);
    let shows = |arguments: &[&str], start: u32| {
        let arguments = [&["logs", runner.as_str()][..], arguments].concat();
        eventually("the output of that start", SOON, || {
            let ran = farm.cli(&arguments);
            if ran.stdout.contains(&format!("this is start {start}")) { Ok(()) } else { Err(ran.to_string()) }
        });
    };
    shows(&[], 0);
    for start in 1..3 {
        farm.cli(&["restart", &runner]).ok();
        shows(&[], start);
    }
    shows(&["--previous"], 1);
    shows(&["--previous=2"], 0);
    let none = farm.cli(&["logs", &runner, "--previous=3"]).exits(3);
    assert!(none.stderr.contains("2 earlier starts are known"), "{none}");
}
