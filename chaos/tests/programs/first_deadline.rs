//! Tests a runner whose start coincides with an outage of all nodes (rule P10 in docs/internals/protocol.md).

use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::processes::is_alive;

#[test]
fn p10_a_keep_runner_whose_start_was_never_acknowledged_runs_again_after_the_outage() {
    // The only host of a cluster sets no deadlines, so the runner goes to a second one.
    let mut farm = Plan::default().nodes(1).agents(2).start();
    farm.project("demo");
    let starts = farm.work().join("starts");
    let pids = || -> Vec<i32> {
        let lines = std::fs::read_to_string(&starts).unwrap_or_default();
        lines.lines().map(|line| line.parse().expect("a process id")).collect()
    };

    // A host that has just connected may have no lease yet, and would then start nothing.
    let earlier = text(&farm.launch("demo", &["--host", "host-1"], &["true"]), "id");
    farm.await_runner(&earlier, "terminated");

    // The order waits in the socket of the frozen agent, so that the node is gone before the first report.
    farm.freeze_agent(1);
    let script = format!("echo $$ >>{}; exec sleep 100000", starts.display());
    let flags = ["--host", "host-1", "--on-disconnect", "keep"];
    let runner = text(&farm.launch("demo", &flags, &["sh", "-c", &script]), "id");
    farm.await_runner(&runner, "starting");
    farm.kill_node();
    farm.thaw_agent(1);
    let first = eventually("the command to start", SOON, || pids().first().copied().ok_or("it has not"));
    eventually_true("its deadline to stop it", SOON, || !is_alive(first));

    farm.start_node();
    let again = farm.await_runner(&runner, "running");
    assert_eq!(again["restarts"], 1, "{again}");
    eventually_true("one more start", SOON, || pids() == [first, farm.pid_of(&runner)]);
}
