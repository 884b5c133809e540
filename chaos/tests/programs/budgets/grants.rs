//! Tests that budgets limit the spending of agent sessions. Hosts enforce them through grants.

use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::network::Network;
use stratavore_chaos::sessions::CLAUDE;
use stratavore_chaos::spending::sum;
use stratavore_chaos::survival::either;
use stratavore_stub::Request;

use super::{events, farm, farm_with_real_agents, run, set_budget};

#[test]
fn a_budget_exhausted_mid_turn_parks_until_it_is_raised_or_stops_or_warns() {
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
    assert!(parked["stage"] == "needs_you" && parked["status_reason"]["kind"] == "budget", "{parked}");
    assert_eq!(run(&farm, "inbox -o json").ok().json()["other_tasks"][0]["session_name"], name);
    let explained = run(&farm, "explain web-1").ok();
    assert!(
        explained.stdout.contains("does not cover") && explained.stdout.contains("budget set"),
        "{explained}"
    );
    assert_eq!(
        ["budget.warned", "budget.exhausted", "session.parked"].map(|kind| events(&farm, kind)),
        [1; 3]
    );
    // Long enough for the proxy to send the waiting coding agent a keep-alive ping, which it does every 10 s.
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
    let farm = farm_with_real_agents(Plan::default(), 1);
    set_budget(&farm, 100, "--scope user:admin --action stop");
    farm.running("web", &["--from", ".", "--chat"], &["codex"]);
    farm.say("web-1", "say: too much");
    farm.await_session("web-1", "refused", |session| session["detail"].to_string().contains("user:admin"));
    run(&farm, "budget remove --scope user:admin").ok();
    farm.say("web-1", "say: free");
    farm.await_session("web-1", "done with its turn", |session| session["last_sentence"] == "free");
    assert_eq!(farm.exact_bill("model")[0]["estimated_tokens"], 0);
}

#[test]
fn s10_sessions_that_race_to_a_budget_through_a_partition_overrun_it_by_one_answer_each_at_most() {
    if !Network::is_possible() {
        return eprintln!("not tested: cutting networks needs root");
    }
    let (farm, count, real) = (farm(Plan::default().networked(), 2), 20, either(1, 5));
    // About five requests per session. The requests of `light-agent.sh` are padded to roughly the size of Claude Code's.
    let budget = count as u64 * 80_000;
    set_budget(&farm, budget, "");
    let task = format!("run: until [ -e ~/go ]; do sleep 0.2; done{}", " ;; run: true".repeat(200));
    for host in ["host-0", "host-1"] {
        farm.light(
            count / 2 - real,
            1000,
            &["--host", host, "-e", "PADDING=60000", "-e", "SCRIPT=say: more"],
        );
        for _ in 0..real {
            _ = farm.launch(
                "web",
                &["--workspace=scratch", "--isolation=process", "--host", host],
                &[&CLAUDE[..], &["-p", &task]].concat(),
            );
        }
    }
    farm.put("go-1", "");
    farm.await_requests(count);
    farm.exact_bill("host");

    farm.cut_host(0);
    std::fs::write(farm.disk(0).join("home/go"), "").unwrap();
    // The host that is cut off spends from its grants, then the other host starts spending too.
    farm.await_requests(count + 1);
    farm.put("go", "");
    farm.await_sessions(count / 2, "parked");
    assert!(sum(&run(&farm, "budget -o json").items("BudgetList"), "granted") > 0);
    farm.heal_host(0);
    for number in 1..=count {
        farm.await_session(&format!("web-{number}"), "parked by the exhausted budget", |it| {
            it["detail"].to_string().contains("does not cover")
        });
    }
    farm.exact_bill("host");
    let requests = farm.stub.requests();
    let largest = |tokens: fn(&Request) -> u64| requests.iter().map(tokens).max().unwrap();
    // A parked request is a little larger than its session's previous one, hence the factor 2.
    let bound =
        budget - 2 * largest(|it| it.input_tokens)..=budget + count as u64 * largest(|it| it.output_tokens);
    println!("{} requests have spent {} of {budget}", requests.len(), farm.served());
    assert!(bound.contains(&farm.served()), "outside of {bound:?}");
    run(&farm, "budget reset").ok();
    farm.await_requests(requests.len() + count);
}

#[test]
fn a_session_parked_by_a_daily_dollar_budget_resumes_the_next_day() {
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
