//! A task's money, time and disk space are bounded.

use std::time::Duration;

use rustix::process::Signal;
use stratavore_chaos::binaries::Binaries;
use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::text;
use stratavore_chaos::processes;
use stratavore_chaos::sessions::{KEY, SessionFarm, TIMEOUT};
use stratavore_settings::timer::Timer;
use stratavore_stub::Fault;

use super::{Night, TASK, plan, words};

/// Each tool call of the returned task costs $3.
pub(super) fn expensive(night: &Night, calls: usize) -> String {
    night.farm.stub.set_fault(Some(Fault::Replace(
        "\"input_tokens\":",
        "\"cache_read_input_tokens\":10000000,\"input_tokens\":",
    )));
    vec!["run: echo x >>made"; calls].join(" ;; ")
}

#[test]
fn a_task_asks_at_its_cost_limit_and_one_answer_continues_or_stops_it() {
    let night = Night::start(SessionFarm::start(plan(), 0), 1, &[]);
    let task = expensive(&night, 2);
    night.configure("quotas: {max_cost_per_task: $5}");
    let terminal = night.farm.terminal(&["run", "--name", "a", &task], 60, 200);
    terminal.shows("with a cost limit of $5.00");
    terminal.shows("Continue with a limit of $10.00?");
    terminal.shows("Your answer:");
    assert_eq!(night.farm.stub.requests().len(), 2);
    terminal.type_bytes(b"continue\r");
    terminal.shows("a: succeeded");

    night.run("b", "--max-cost 1", &task);
    let question = night.farm.await_question("b", "limit of $1.00");
    night.await_notification("b", "type", "question.opened");
    night.farm.cli(&["inbox", "answer", &question, "--text", "$6"]).ok();
    let question = night.farm.await_question("b", "cost limit of $6.00");
    night.farm.cli(&["inbox", "answer", &question, "stop"]).ok();
    night.result("b", "stopped");
}

#[test]
fn a_successor_gets_the_limit_of_the_file_that_only_its_host_reads() {
    let night = Night::start(SessionFarm::start(plan(), 0), 1, &[]);
    night.configure("quotas: {max_cost_per_task: 5}");
    night.run("a", "", TASK);
    night.result("a", "succeeded");
    night.configure("");
    let task = format!("wait: 10 ;; {}", expensive(&night, 5));
    night
        .farm
        .cli(
            &[
                &words("launch web -d --name b --after a --isolation sandbox --unattended --task")[..],
                &[&task],
            ]
            .concat(),
        )
        .ok();
    night.farm.await_question("b", "limit of $5.00");
}

#[test]
fn the_charge_for_a_model_without_a_price_is_never_shown_as_its_cost() {
    let night = Night::start(SessionFarm::start(plan(), 0), 1, &[]);
    let farm = &night.farm;
    let prices = farm.work().join("prices");
    std::fs::write(&prices, "date: 2027-01-01\nmodels:\n  other: {input: 3, output: 15}\n").unwrap();
    farm.cli(&["prices", "set", prices.to_str().unwrap()]).ok();
    farm.cli(&["run", "--attempts", "2", "--name", "a", "run: touch made"]).ok();
    for (line, expected) in [("sessions attempts a", "unknown"), ("status --metrics", "may be too high")] {
        eventually_true(line, TIMEOUT, || farm.cli(&words(line)).ok().stdout.contains(expected));
    }

    let task = format!("{} ;; run: {}", expensive(&night, 1), night.server.gate("end"));
    farm.terminal(&["run", &task], 60, 200).shows("charged to budgets so far: $");
}

#[test]
fn a_task_without_a_limit_says_so_and_a_limit_that_cannot_hold_is_refused() {
    let night = Night::start(SessionFarm::start(plan(), 0), 1, &[]);
    let task = format!("{} ;; run: {}", expensive(&night, 4), night.server.gate("end"));
    let terminal = night.farm.terminal(&["run", "--name", "a", &task], 60, 200);
    terminal.shows("with no cost limit");
    terminal.shows("cost so far: $");
    night.await_notification("a", "type", "session.cost_passed");

    night.farm.cli(&words("secrets remove ANTHROPIC_API_KEY")).ok();
    night.farm.secret("CLAUDE_CODE_OAUTH_TOKEN", KEY);
    for (line, why) in [
        ("run --max-cost 5 hello", "subscription"),
        ("run --max-cost 0 hello", "above zero"),
        ("launch web -d --max-cost 5 --agent acp --task hello", "bypass"),
        ("launch web -d --max-cost 5 -- true", "needs an agent"),
    ] {
        night.farm.cli(&words(line)).exits(2).says(&[why]);
    }
    night.configure("quotas: {max_cost_per_task: 5}");
    night.farm.cli(&words("run -d hello")).ok().says(&["the cost limit may not hold"]);
    night.run("first", "", TASK);
    night.configure("");
    night
        .farm
        .cli(
            &[
                &words("launch web -d --name next --after first --isolation sandbox --unattended --task")[..],
                &["wait: 600"],
            ]
            .concat(),
        )
        .ok();
    night.farm.await_session("next", "warned", |session| {
        session.to_string().contains("the cost limit may not hold")
    });
}

#[test]
fn a_launch_warns_of_a_host_whose_model_proxy_is_off() {
    let mut farm = SessionFarm::start(plan(), 0);
    farm.environment.push(("STRATAVORE_AGENT__MODEL_PROXY".into(), "off".into()));
    farm.add_host();
    farm.repository();
    let line = "run -d --max-cost 5 --isolation process hello";
    farm.cli(&words(line)).ok().says(&["the cost limit may not hold", "model_proxy off"]);
}

#[test]
fn a_hanging_request_or_tool_appears_in_the_inbox_until_it_returns() {
    let mut farm = SessionFarm::start(plan().programs(&Binaries::of_this_build()), 0);
    // A long test run would otherwise wait for a quarter of an hour.
    farm.environment
        .push((Timer::NoProgress.variable().into(), Duration::from_secs(5).as_millis().to_string().into()));
    farm.kill_node();
    farm.start_node();
    let night = Night::start(farm, 1, &[]);
    night.run("tool", "", &format!("run: {}; touch made", night.server.gate("tool")));
    night.server.await_request("tool");
    night.farm.stub.set_fault(Some(Fault::Stall));
    night.run("request", "", TASK);
    night.run("limited", "--max-runtime 10s", TASK);
    let questions = ["tool", "request"].map(|name| (name, night.farm.await_question(name, "no progress")));
    night.result("limited", "stopped");
    night.farm.stub.set_fault(None);
    night.server.set("tool", 200);
    night.farm.cli(&words("run -c limited --max-runtime 1h again")).ok().says(&["a time limit of 1h"]);
    for (name, question) in questions {
        night.result(name, "succeeded");
        eventually_true("the question to close", TIMEOUT, || {
            night.farm.question(&question)["state"] == "closed"
        });
    }
}

#[test]
fn the_oldest_stored_task_is_evicted_beyond_the_cap_and_unsaved_work_stays() {
    let night = Night::start(
        SessionFarm::start(plan(), 0),
        1,
        &[("STRATAVORE_AGENT__FINISHED_TASKS_BYTES", "25000000")],
    );
    night.configure("");
    night.farm.secret("DEPLOY_TOKEN", "made-up-token-0123456789");
    let dirs =
        [("unsaved", "$DEPLOY_TOKEN", "unstored"), ("old", "x", "succeeded"), ("new", "x", "succeeded")].map(
            |(name, content, outcome)| {
                night.run(
                    name,
                    "",
                    &format!("run: head -c 10000000 /dev/urandom >~/cache; echo {content} >made"),
                );
                night.result(name, outcome);
                night.farm.disk(0).join("host-0/sessions").join(text(&night.farm.session(name), "id"))
            },
        );
    eventually_true("the last run to be closed on its host", TIMEOUT, || {
        night.farm.cli(&words("exec new -- true")).code == Some(0)
    });
    // A host also tidies up when it connects.
    processes::signal(night.farm.agent_pid(0), Signal::KILL);
    eventually_true("the size to be shown", TIMEOUT, || {
        night.farm.cli(&["doctor"]).stdout.contains("finished tasks: 2,")
    });
    assert_eq!(dirs.map(|dir| dir.exists()), [true, false, true]);
    night.farm.cli(&words("pull old")).ok();
}
