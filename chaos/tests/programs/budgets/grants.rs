//! Budgets hold.

use rustix::process::Signal;
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::processes::signal;
use stratavore_chaos::survival::either;

use super::{events, farm, run, set_budget};

#[test]
fn a_budget_that_ends_in_mid_turn_parks_until_it_is_raised_or_stops_or_warns() {
    let farm = farm(Plan::default(), 1);
    set_budget(&farm, 10_000_000, "--scope project:web");
    let name = farm.chat(&[]);
    farm.turn(&name, "say: hello");
    farm.rest(&name);
    set_budget(&farm, farm.served() * 5 / 2, "--scope project:web");
    farm.cli(&["resume", &name, "-m", "run: echo once >>file ;; say: finished"]).ok();
    let parked = farm.await_session(&name, "parked", |session| session["state"] == "parked");
    assert!(text(&parked, "detail").contains("project:web") && farm.stub.requests().len() == 2, "{parked}");
    assert!(run(&farm, "budget explain web-1").ok().stdout.contains("does not cover"));
    assert_eq!(
        ["budget.warned", "budget.exhausted", "session.parked"].map(|kind| events(&farm, kind)),
        [1; 3]
    );
    // Until the program has been pinged.
    stratavore_chaos::survival::lasts(std::time::Instant::now(), std::time::Duration::from_secs(11));
    set_budget(&farm, farm.served() * 7 / 4, "--scope project:web --action stop");
    assert_eq!(farm.await_turn(&name, 2)["last_sentence"], "finished");
    assert_eq!((farm.beside(&name, "cat file").as_str(), farm.stub.requests().len()), ("once\n", 3));

    let failed = farm.turn(&name, "say: too much");
    assert!(text(&failed, "detail").contains("budget set") && farm.stub.requests().len() == 3, "{failed}");
    set_budget(&farm, 1, "--scope project:web");
    run(&farm, "launch web -- claude").refused(6, &["is spent"]);
    set_budget(&farm, 1, "--scope project:web --action warn");
    assert_eq!(farm.turn(&name, "say: all the same")["last_sentence"], "all the same");
    farm.exact_bill("project");
}

#[test]
fn codex_is_counted_and_understands_the_refusal() {
    let farm = farm(Plan::default(), 1);
    set_budget(&farm, 100, "--scope user:admin --action stop");
    farm.running("web", &["--from", ".", "--chat"], &["codex"]);
    farm.say("web-1", "say: too much");
    farm.await_session("web-1", "refused", |session| session["detail"].to_string().contains("user:admin"));
    run(&farm, "budget remove --scope user:admin").ok();
    farm.say("web-1", "say: free");
    farm.await_session("web-1", "through", |session| session["last_sentence"] == "free");
    assert_eq!(farm.exact_bill("model")[0]["estimated_tokens"], 0);
}

#[test]
fn s10_sessions_that_race_to_a_budget_while_a_host_is_not_heard_overrun_it_by_one_answer_each_at_most() {
    let (farm, count) = (farm(Plan::default(), 2), either(8, 20));
    let budget = count as u64 * 2500;
    set_budget(&farm, budget, "");
    for host in ["host-0", "host-1"] {
        farm.light(count / 2, 1000, &["--host", host]);
    }
    farm.put("go-1", "");
    farm.await_requests(count);
    let (silent, first) = (farm.agent_pid(0), farm.stub.requests().swap_remove(0));
    farm.exact_bill("host");
    signal(silent, Signal::STOP);
    std::fs::write(farm.disk(0).join("home/go"), "").unwrap();
    farm.await_requests(count + count / 2);
    farm.put("go", "");
    farm.await_sessions(count / 2, "parked");
    signal(silent, Signal::CONT);
    for number in 1..=count {
        farm.await_session(&format!("web-{number}"), "parked for good", |it| {
            it["detail"].to_string().contains("does not cover")
        });
    }
    farm.exact_bill("host");
    let (spent, bound) =
        (farm.served(), budget - first.input_tokens..=budget + count as u64 * first.output_tokens);
    assert!(bound.contains(&spent), "{spent} is outside of {bound:?}");
    let asked = farm.stub.requests().len();
    run(&farm, "budget reset").ok();
    farm.await_requests(asked + count);
}

#[test]
fn a_session_that_has_spent_its_dollars_goes_on_by_itself_the_next_day() {
    let mut farm = farm(Plan::default(), 1);
    farm.laptop("echo '{date: 2027-01-01, models: {light: {input: 10000, output: 10000}}}' >prices");
    run(&farm, "prices set prices").ok();
    set_budget(&farm, 3, "--usd");
    farm.put("go", "");
    farm.light(1, 2, &[]);
    farm.await_sessions(1, "parked");
    assert_eq!(farm.stub.requests().len(), 1);
    farm.kill_node();
    let tomorrow = stratavore_chaos::wall_clock::ahead_by(24 * 3600, farm.root());
    farm.environment.extend(tomorrow);
    farm.start_node();
    farm.await_sessions(1, "resting");
    assert_eq!((farm.exact_bill("day").len(), events(&farm, "budget.renewed")), (2, 1));
    assert_eq!(run(&farm, "budget -o json").items("BudgetList")[0]["spent"], farm.served() / 2 * 10_000);
}
