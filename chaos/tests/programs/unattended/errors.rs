//! Real shapes of providers' errors, replayed through the real coding agents. A task waits for those that pass by themselves. For any
//! other, the command that the cluster suggests has to finish it.

use stratavore_chaos::binaries::Binaries;
use stratavore_chaos::farm::text;
use stratavore_chaos::sessions::{KEY, SessionFarm};
use stratavore_stub::Fault;

use super::{Night, plan, words};

/// Every error has this message, which the user has to see.
const SAID: &str = "The provider's own words.";
/// Only the first conversation has this output of a tool.
const OLD_OUTPUT: &str = "old-42";
const SCRIPT: &str = "run: test -e made || echo old-$((6*7)); touch made ;; say: It is written.";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Expected {
    /// The task waits, with this reason, and finishes by itself when the provider recovers.
    Waits(&'static str),
    /// A person has to pay, or to replace the key.
    NeedsPerson,
    /// The provider keeps refusing this conversation.
    NeedsFreshStart,
    /// The provider keeps refusing this model.
    NeedsOtherModel,
}
use Expected::{NeedsFreshStart, NeedsOtherModel, NeedsPerson, Waits};

const OUTAGE: Expected = Waits("the model provider is failing");
const LIMIT: Expected = Waits("usage limit");

/// Its source, the error, and what has to follow.
type Shape = (&'static str, Fault, Expected);

fn response(status: u16, header: &str, body: &str) -> Fault {
    Fault::Instead { status, header: header.to_owned().leak(), body: body.replace("SAID", SAID).leak() }
}

fn error(status: u16, fields: &str) -> Fault {
    response(
        status,
        "content-type: application/json",
        &format!(r#"{{"error": {{"message": "SAID", {fields}}}}}"#),
    )
}

fn event(name: &str, data: &str) -> Fault {
    response(200, "content-type: text/event-stream", &format!("event: {name}\ndata: {data}\n\n"))
}

fn replay(night: &Night, flags: &str, shapes: Vec<Shape>) {
    let farm = &night.farm;
    for (row, (source, fault, expected)) in shapes.into_iter().enumerate() {
        let name = format!("row{row}");
        let task = format!("Do {name}.");
        let (trigger, model) = if expected == NeedsOtherModel {
            (r#""model":"retired""#, "--model retired")
        } else {
            (OLD_OUTPUT, "")
        };
        let has_message =
            !matches!(fault, Fault::Replace(..) | Fault::Instead { header: "content-type: text/html", .. });
        farm.stub.teach_task(&task, SCRIPT);
        farm.stub.set_fault(Some(Fault::When(trigger, fault.into())));
        night.run(&name, &format!("{flags} {model}"), &task);
        if let Waits(reason) = expected {
            night.await_wait(&name, reason);
            night.await_wait(&name, if has_message { SAID } else { "" });
            farm.stub.set_fault(None);
            night.result(&name, "succeeded");
            continue;
        }
        let reason = text(&night.result(&name, "failed"), "reason");
        assert!(
            reason.contains(SAID) == has_message && !reason.contains("402") && !reason.contains(KEY),
            "{source}: {reason}"
        );
        if expected == NeedsPerson {
            farm.stub.set_fault(None);
        }
        let suggested =
            text(&farm.session(&name)["next"][0], "command").replace("MODEL", "claude-sonnet-4-6");
        let option = match expected {
            NeedsFreshStart => "--fresh",
            NeedsOtherModel => "--model",
            _ => "go on",
        };
        assert!(suggested.contains(option), "{source}: {suggested}");
        let mut parts = suggested.split('\'');
        let command = words(parts.next().unwrap());
        farm.cli(&Vec::from_iter(command[1..].iter().copied().chain(parts.next()))).ok();
        assert_eq!(night.result(&name, "succeeded")["answer"], "It is written.", "{source}");
    }
}

fn night() -> Night {
    let probe = stratavore_settings::timer::Timer::UsageProbe.variable();
    Night::start(
        SessionFarm::with_real_agents(plan().programs(&Binaries::of_this_build()), 0),
        1,
        &[(probe, "3000")],
    )
}

#[test]
fn claude_code_waits_for_errors_that_pass() {
    let allowance = "content-type: application/json\r\nanthropic-ratelimit-unified-status: rejected\r\nretry-after: 345600";
    let shapes = vec![
        ("anthropic, types/shared/overloaded_error.py", error(529, r#""type": "overloaded_error""#), OUTAGE),
        (
            "anthropic, _streaming.py",
            event("error", r#"{"type": "error", "error": {"type": "api_error", "message": "SAID"}}"#),
            OUTAGE,
        ),
        (
            "Claude Code's headers for a subscription",
            response(429, allowance, r#"{"error": {"type": "rate_limit_error", "message": "SAID"}}"#),
            LIMIT,
        ),
        (
            "a gateway's maintenance page",
            response(200, "content-type: text/html", "<h1>Back soon</h1>"),
            OUTAGE,
        ),
        ("litellm, proxy/_types.py", error(503, r#""type": "no_db_connection""#), OUTAGE),
    ];
    replay(&night(), "--agent claude", shapes);
}

#[test]
fn claude_code_finishes_after_the_suggested_command() {
    let cap = r#""type": "rate_limit_error", "details": {"error_code": "enforced_spend_limit_reached"}"#;
    let shapes = vec![
        ("anthropic, types/shared/enforced_spend_limit_reached_error.py", error(429, cap), NeedsPerson),
        (
            "anthropic, types/shared/authentication_error.py",
            error(401, &format!(r#""type": "authentication_error", "key": "{KEY}""#)),
            NeedsPerson,
        ),
        ("litellm, proxy/_types.py", error(429, r#""type": "budget_exceeded", "code": "429""#), NeedsPerson),
        (
            "anthropic, types/shared/not_found_error.py",
            error(404, r#""type": "not_found_error""#),
            NeedsOtherModel,
        ),
        (
            "anthropic, types/shared/invalid_request_error.py",
            error(400, r#""type": "invalid_request_error""#),
            NeedsFreshStart,
        ),
        ("anthropic, types/stop_reason.py", Fault::Replace("\"end_turn\"", "\"refusal\""), NeedsFreshStart),
    ];
    replay(&night(), "--agent claude", shapes);
}

#[test]
fn codex_waits_for_errors_that_pass() {
    let failed =
        r#"{"type": "response.failed", "response": {"error": {"code": "server_error", "message": "SAID"}}}"#;
    let shapes = vec![
        (
            "Codex, its error for a plan's limit",
            error(429, r#""type": "usage_limit_reached", "resets_in_seconds": 7200"#),
            LIMIT,
        ),
        ("openai, types/responses/response_error.py", event("response.failed", failed), OUTAGE),
    ];
    replay(&night(), "--agent codex", shapes);
}

#[test]
fn codex_finishes_after_the_suggested_command() {
    let full = r#"{"type": "response.failed", "response": {"error": {"code": "context_length_exceeded", "message": "SAID"}}}"#;
    let shapes = vec![
        (
            "litellm, responses/streaming_iterator.py",
            error(429, r#""type": "insufficient_quota", "code": "insufficient_quota""#),
            NeedsPerson,
        ),
        ("litellm, proxy/_types.py", error(429, r#""type": "budget_exceeded", "code": "429""#), NeedsPerson),
        (
            "litellm, litellm_core_utils/exception_mapping_utils.py",
            error(404, r#""type": "invalid_request_error", "code": "model_not_found""#),
            NeedsOtherModel,
        ),
        ("openai, types/beta/session_turn_error.py", event("response.failed", full), NeedsFreshStart),
        (
            "llama.cpp's server",
            error(400, r#""type": "exceed_context_size_error", "code": 400"#),
            NeedsFreshStart,
        ),
    ];
    replay(&night(), "--agent codex", shapes);
}

#[test]
fn claude_code_gets_past_the_errors_of_bedrock() {
    const SOURCE: &str = "botocore, data/bedrock-runtime";
    let night = night();
    let line = format!(
        "providers set bedrock --url {} --model us.anthropic.claude-sonnet-4-6 --no-key",
        night.farm.stub.url()
    );
    night.farm.cli(&words(&line)).ok();
    let refusal = |status| response(status, "content-type: application/json", r#"{"message": "SAID"}"#);
    let exceptions = ["internalServerException", "throttlingException", "serviceUnavailableException"];
    let mut shapes = Vec::from(exceptions.map(|name| (SOURCE, Fault::Exception(name), OUTAGE)));
    shapes.extend([(SOURCE, refusal(424), OUTAGE), (SOURCE, refusal(403), NeedsPerson)]);
    replay(&night, "--agent claude", shapes);
}

#[test]
fn a_server_that_fails_on_an_image_ends_the_task_at_once() {
    let night = night();
    let png =
        "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mP8z8BQDwAEhQGAhKmMIQAAAABJRU5ErkJggg==";
    night.farm.laptop(&format!("echo {png} | base64 -d >dot.png; git add dot.png; git commit -qm dot"));
    night
        .farm
        .stub
        .teach("Look.", r#"run: touch made ;; tool: Read {"file_path": "dot.png"} ;; say: It is red."#);
    night.farm.stub.teach("fresh conversation", "say: It is written.");
    night.farm.stub.set_fault(Some(Fault::When(
        r#""type":"image""#,
        error(500, r#""type": "server_error", "code": 500"#).into(),
    )));
    night.run("a", "--agent claude", "Look.");
    assert!(text(&night.result("a", "failed"), "reason").contains("with an image"));
    night.farm.cli(&words("run --continue a --fresh")).ok();
}
