//! The real coding agents in sandboxes.

use stratavore_chaos::farm::text;
use stratavore_chaos::inbox::{ASKING_CLAUDE, ASKING_SCRIPT};
use stratavore_chaos::sessions::{KEY, SessionFarm};

use super::{Farm, words};

#[test]
fn claude_code_codex_and_an_acp_agent_work_unattended_and_ask_for_no_host_of_their_own() {
    let Some(farm) = Farm::start_with(SessionFarm::with_real_agents, 1, &[]) else { return };
    // As for a person who has set nothing but keys.
    farm.cli(&words("secrets remove CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC")).ok();
    let ([sandbox, container], task) = (farm.levels(), "run: pwd -P >made");
    let described = "--isolation container".to_owned();
    let file = serde_json::json!({"image": farm.podman.import_base(), "remoteUser": "1000:1000", "workspaceFolder": "/app"});
    std::fs::write(farm.work().join(".devcontainer.json"), file.to_string()).unwrap();
    for (name, level, command) in [
        ("claude-as-user", &described, vec!["claude", "-p", task]),
        ("codex-as-user", &described, vec!["codex", "exec", task]),
        ("claude", &sandbox, [&ASKING_CLAUDE[..], &["-p", task]].concat()),
        ("boxed", &container, vec!["claude", "-p", task]),
        ("codex", &sandbox, vec!["codex", "exec", "-s", "read-only", task]),
    ] {
        let runner =
            farm.launch("web", &words(&format!("--name {name} --from . --unattended {level}")), &command);
        assert_eq!(farm.ended(&text(&runner, "id"))["exit"]["code"], 0, "{}", farm.cli(&["logs", name]));
        assert_eq!(farm.beside(name, "cat made"), "/workspace/web\n");
        assert!(!farm.cli(&["logs", name]).stdout.contains("stratavore: the session continues without"));
    }
    let acp = farm.asking(&words("--agent acp --isolation sandbox --unattended"), &ASKING_SCRIPT);
    farm.turn(&acp, "pwd >made");
    assert_eq!(farm.beside(&acp, "cat made"), "/workspace/web\n");
    assert!(farm.cli(&words("inbox --all -o json")).ok().items("QuestionList").is_empty());
    assert!(
        farm.stub.requests().iter().all(|request| request.headers.values().any(|value| value.contains(KEY)))
    );

    let resumed = farm.cli(&words("resume claude -d --isolation process --chat -o json")).ok();
    assert!(
        resumed.items("RunnerList")[0]["unattended"].is_null()
            && resumed.stderr.contains("asks for permissions again")
    );
}

#[test]
fn the_model_is_told_where_it_is_in_the_same_words_at_each_turn_beside_the_persons_instructions() {
    let Some(farm) = Farm::start_with(SessionFarm::with_real_agents, 1, &[]) else { return };
    farm.cli(&words("projects set web --allow listed.test")).ok();
    farm.laptop("echo own-instructions >own.md");
    let told =
        ["You work in a sandbox", "reach localhost, listed.test.", "these checks judge", "own-instructions"];
    let claude = "claude --append-system-prompt-file own.md -p";
    for (name, flags, command, expected) in [
        ("claude", "--isolation sandbox --unattended --check true", claude, [true; 4]),
        (
            "codex",
            "--isolation sandbox --unattended",
            "codex exec -c developer_instructions=own-instructions",
            [true, true, false, true],
        ),
        ("checked", "--isolation process --check true", claude, [false, false, true, true]),
        ("plain", "--isolation process", claude, [false, false, false, true]),
    ] {
        let prompt = format!("run: echo task-of-{name}");
        let runner = farm.launch(
            "web",
            &words(&format!("--name {name} --from . {flags}")),
            &[&words(command)[..], &[&prompt]].concat(),
        );
        farm.ended(&text(&runner, "id"));
        let bodies = farm
            .stub
            .requests()
            .into_iter()
            .map(|request| request.body)
            .filter(|body| body.contains(&prompt));
        let texts = Vec::from_iter(bodies.map(|body| {
            assert_eq!(told.map(|words| body.contains(words)), expected, "{name}");
            Some(body[body.find("[Stratavore]")?..body.find(told[3])?].to_owned())
        }));
        assert!(texts.len() > 1 && texts.iter().all(|text| *text == texts[0]), "{name}: {texts:?}");
    }
}

#[test]
fn claude_codes_screen_and_its_questions_work_in_a_sandbox() {
    let Some(farm) = Farm::start_with(SessionFarm::with_real_agents, 1, &[]) else { return };
    let command = [&ASKING_CLAUDE[..], &["run: echo otter >>went-on"]].concat();
    let name = text(&farm.launch("web", &words("--workspace scratch --isolation sandbox"), &command), "name");
    let question = farm.await_question(&name, "echo otter");
    farm.cli(&["inbox", "answer", &question, "allow"]).ok();
    assert_eq!(farm.went_on_once(&name, &question, "otter")["answered_through"], "cli");
}
