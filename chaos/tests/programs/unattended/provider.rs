//! The model provider fails.

use stratavore_chaos::sessions::SessionFarm;
use stratavore_stub::Fault;

use super::{Night, TASK, plan, words};

const FAILING: &str = "the model provider is failing";

fn outlasts(flags: &str, faults: &[Fault]) {
    let night = Night::start(SessionFarm::with_real_agents(plan(), 0), 1, &[]);
    // A sandbox reaches the stub only through the model proxy.
    let settings = night
        .farm
        .stub
        .environment()
        .into_iter()
        .find(|(name, _)| name == "OPENCODE_CONFIG_CONTENT")
        .unwrap();
    night.farm.secret(
        &settings.0,
        &settings.1.replace(&format!("{}/v1", night.farm.stub.url()), "{env:OPENAI_BASE_URL}"),
    );
    for (row, fault) in faults.iter().enumerate() {
        let name = format!("row{row}");
        let task = format!("Do {name}.");
        night.farm.stub.teach(&task, &format!("run: echo once >>first; {}", night.server.gate(&name)));
        night.farm.stub.teach("temporary error", "run: cp first made ;; say: It is written.");
        night.run(&name, flags, &task);
        night.server.await_request(&name);
        night.farm.stub.set_fault(Some(fault.clone()));
        night.server.set(&name, 200);
        night.await_wait(&name, FAILING);
        night.farm.stub.set_fault(None);
        assert_eq!(night.result(&name, "succeeded")["answer"], "It is written.", "{fault:?}");
        assert_eq!(night.farm.beside(&name, "cat made"), "once\n");
        assert!(
            night.farm.stub.requests().pop().unwrap().body.contains(&task),
            "the conversation began again"
        );
    }
}

const FAULTS: [Fault; 4] = [Fault::status(529), Fault::HangUp, Fault::status(500), Fault::status(429)];

#[test]
fn claude_code_outlasts_each_kind_of_outage() {
    outlasts("--agent claude", &FAULTS);
}

#[test]
fn codex_outlasts_each_kind_of_outage() {
    outlasts("--agent codex", &FAULTS);
}

/// Its own retries take over a minute for each row.
#[test]
fn opencode_outlasts_errors_and_dropped_connections() {
    outlasts("--agent acp", &FAULTS[..2]);
}

#[test]
fn opencode_outlasts_server_errors_and_rate_limits() {
    outlasts("--agent acp", &FAULTS[2..]);
}

#[test]
fn a_task_without_a_driver_outlasts_an_outage() {
    let night = Night::start(SessionFarm::with_real_agents(plan(), 0), 1, &[]);
    night.farm.stub.set_fault(Some(Fault::status(529)));
    let launch = words(
        "launch web -d --name a --from . --isolation sandbox --unattended -- claude --output-format json -p",
    );
    night.farm.cli(&[&launch[..], &[TASK]].concat()).ok();
    night.await_wait("a", FAILING);
    night.farm.stub.set_fault(None);
    night.result("a", "succeeded");
}

#[test]
fn one_outage_is_one_message_and_survives_a_restart() {
    let night = Night::start(SessionFarm::start(plan(), 0), 1, &[]);
    night.farm.stub.set_fault(Some(Fault::status(529)));
    for name in ["a", "b"] {
        night.run(name, "", TASK);
        night.await_wait(name, "next retry at");
    }
    night.farm.terminal(&words("run -c a"), 40, 300).shows(FAILING);
    assert!(night.farm.cli(&words("explain a")).ok().stdout.contains(FAILING));
    night.webhook.accepted("session.outage");
    night.farm.cli(&words("restart b")).ok();
    night.farm.stub.set_fault(None);
    for name in ["a", "b"] {
        night.result(name, "succeeded");
        night.await_notification(name, "outcome", "succeeded");
    }
    assert_eq!(night.webhook.events().iter().filter(|event| event["type"] == "session.outage").count(), 1);
}

#[test]
fn a_lasting_outage_a_bad_key_and_a_bad_request_fail() {
    let night = Night::start(SessionFarm::start(plan(), 0), 1, &[("STRATAVORE_AGENT__RETRY_SECONDS", "2")]);
    for (status, reason, is_retried) in
        [(503, "still failed after", true), (401, "refuses the key", false), (400, "400", false)]
    {
        let name = format!("s{status}");
        let before = night.farm.stub.requests().len();
        night.farm.stub.set_fault(Some(Fault::status(status)));
        night.run(&name, "", TASK);
        let result = night.result(&name, "failed");
        assert!(result["reason"].to_string().contains(reason), "{result}");
        assert_eq!(night.farm.stub.requests().len() > before + 1, is_retried, "{status}");
    }
}

#[test]
fn a_reviewer_outlasts_an_outage_that_is_longer_than_its_time_limit() {
    let night = Night::start(SessionFarm::start(plan(), 0), 1, &[]);
    night.farm.cli(&words("profiles set second --project web --max-runtime 15s")).ok();
    night.farm.cli(&words("projects set web --evidence=false --second-opinion second")).ok();
    night.farm.stub.teach_task("Review a change that another", r#"say: {"findings": []}"#);
    night.configure(&format!("checks: {}", night.server.gate("check")));
    night.run("a", "", TASK);
    night.server.await_request("check");
    night.farm.stub.set_fault(Some(Fault::status(529)));
    night.server.set("check", 200);
    night.await_wait("a", FAILING);
    std::thread::sleep(std::time::Duration::from_secs(16));
    night.farm.stub.set_fault(None);
    let opinion = &night.result("a", "succeeded")["second_opinion"];
    assert!(opinion["profile"] == "second" && opinion["problem"].is_null(), "{opinion}");
}
