//! Compares the options of `stratavore run` with those of the web UI's form, the REST API and MCP.

use clap::Args;

use crate::cmd::run::RunArgs;

/// How an interface offers an option, or why it deliberately does not.
#[derive(Clone, Copy)]
enum Offer {
    As(&'static str),
    Not(&'static str),
}

use Offer::{As, Not};

type Has<'a> = &'a dyn Fn(&str) -> bool;

const FORM: [&str; 3] = [
    include_str!("../../../../node/ui/src/views/start/launchForm.ts"),
    include_str!("../../../../node/ui/src/views/start/Start.tsx"),
    include_str!("../../../../node/ui/src/views/session/relaunch.ts"),
];
const API: [&str; 2] = [
    include_str!("../../../../proto/proto/stratavore/v1/runner.proto"),
    include_str!("../../../../proto/proto/stratavore/v1/types.proto"),
];
const NEVER_WAITS: Offer = Not("a launch returns at once");

/// Each option of `run`, with what the web UI sends, the field of `LaunchRunners`, and the argument of an MCP tool.
const OPTIONS: [(&str, Offer, Offer, Offer); 18] = [
    ("task", As("task: prompt"), As("task"), As("prompt")),
    ("session", As("id: session.id"), As("resume"), As("session")),
    ("images", As("withImages("), As("task"), Not("a model passes the session its files with `files: here`")),
    ("checks", As("checks: commands"), As("checks"), As("checks")),
    ("pr", As("pull_request: publishes"), As("pull_request"), As("pull_request")),
    ("plan", As("plan: form.plans"), As("plan"), As("plan")),
    ("fresh", As("resume: choices"), As("fresh"), Not("a model starts another session instead")),
    ("approve", As("approves_plan"), As("approves_plan"), Not("only a person approves a plan")),
    ("max_cost", As("cost_limit:"), As("cost_limit"), As("max_cost")),
    (
        "max_runtime",
        As("max_runtime_ms"),
        As("max_runtime_ms"),
        Not("it could raise the limit that the project has"),
    ),
    (
        "attempts",
        As("attempts:"),
        As("attempts"),
        Not("a call follows one session, so a model starts several"),
    ),
    ("detach", NEVER_WAITS, NEVER_WAITS, As("wait_seconds")),
    ("agent", As("    agent,"), As("agent"), As("agent")),
    ("model", As("model: form.model"), As("model"), As("model")),
    ("name", As("name: form.name"), As("name"), As("name")),
    ("profile", As("profile: form.profile"), As("profile"), As("profile")),
    ("project", As("project: name"), As("project"), As("project")),
    (
        "isolation",
        As("isolation, unattended"),
        As("isolation"),
        Not("a model does not choose its own confinement"),
    ),
];

#[test]
fn every_option_of_run_is_offered_everywhere_or_has_a_reason() {
    let run = RunArgs::augment_args(clap::Command::new("run"));
    assert_eq!(
        Vec::from_iter(run.get_arguments().map(|option| option.get_id().as_str())),
        Vec::from_iter(OPTIONS.iter().map(|(option, ..)| *option))
    );
    let tools = super::catalog::tools();
    let in_form = |code: &str| FORM.iter().any(|source| source.contains(code));
    let in_api = |field: &str| API.iter().any(|source| source.contains(&format!(" {field} = ")));
    let in_mcp = |name: &str| tools.iter().any(|tool| tool.input_schema["properties"].get(name).is_some());
    for (option, form, api, mcp) in OPTIONS {
        let interfaces: [(Offer, Has<'_>); 3] = [(form, &in_form), (api, &in_api), (mcp, &in_mcp)];
        for (offer, has) in interfaces {
            match offer {
                As(name) => assert!(has(name), "{option} is not offered as {name}"),
                Not(reason) => assert!(!has(option), "{option} is offered, although {reason}"),
            }
        }
    }
}
