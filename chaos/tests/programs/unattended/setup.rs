//! The setup fails.

use stratavore_chaos::sessions::SessionFarm;

use super::{Night, TASK, plan};

#[test]
fn a_failed_download_is_retried_before_the_model_starts() {
    let night = Night::start(SessionFarm::start(plan(), 0), 1, &[]);
    for key in ["setup", "refresh"] {
        let requests = night.farm.stub.requests().len();
        night.server.set(key, 503);
        night.configure(&format!(
            "workspace:\n  {key}: curl -fsS {}/{key} && touch ~/got\nchecks: test -e ~/got",
            night.server.address
        ));
        night.run(key, "", TASK);
        night.await_wait(key, "a download in the setup is failing");
        assert_eq!(night.farm.stub.requests().len(), requests);
        night.server.set(key, 200);
        assert_eq!(night.result(key, "succeeded")["evidence"]["change"]["holds"], true);
    }
}

#[test]
fn another_failure_reaches_the_model_and_the_result_with_its_output() {
    let night = Night::start(SessionFarm::start(plan(), 0), 1, &[]);
    for key in ["setup", "refresh"] {
        night.configure(&format!(
            "workspace:\n  {key}: echo {key} fails in line $((6*7)); false\nchecks: test -e made"
        ));
        let screen = night.farm.cli(&["run", TASK]).ok().stdout;
        let output = format!("{key} fails in line 42");
        assert!(
            [&output, "incomplete setup", "scratch? cannot tell"].iter().all(|part| screen.contains(part)),
            "{screen}"
        );
        night.farm.request_with(&output);
    }
}

#[test]
fn npm_and_pip_wait_for_a_failing_registry_but_not_for_a_missing_package() {
    stratavore_needs::require_programs(&["npm", "python3"]);
    let night = Night::start(SessionFarm::start(plan(), 0), 1, &[]);
    let npm = "npm install --offline=false --fetch-retries 0 six --registry";
    let pip = "python3 -m pip download --retries 0 six --index-url";
    for (name, command, path, status) in [
        ("npm", npm, "six", 503),
        ("pip", pip, "six/", 503),
        ("pip-gateway", pip, "six/", 502),
        ("pip-limit", pip, "six/", 429),
    ] {
        night.server.set(path, status);
        night.configure(&format!("workspace:\n  setup: {command} http://{}", night.server.address));
        night.run(name, "", TASK);
        night.await_wait(name, "a download in the setup is failing");
        night.server.set(path, 404);
        assert!(night.result(name, "succeeded")["remarks"].to_string().contains("incomplete setup"));
    }
}
