use stratavore_proto::v1::{EnvVar, SessionOrigin};

use super::*;

fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(String::from).collect()
}

fn typed(line: &str) -> RunnerSpec {
    RunnerSpec { command: words(line), ..Default::default() }
}

fn agent(name: &str) -> LaunchChoices {
    LaunchChoices { agent: name.into(), ..Default::default() }
}

/// The kind and the command of a launch in a project with this agent and command, or the field that is refused.
fn meaning(spec: RunnerSpec, choices: LaunchChoices, (agent, command): (&str, &str)) -> String {
    match complete(spec, choices, ProjectDefaults { command: &words(command), agent, ..Default::default() }) {
        Ok(spec) => format!("{}: {}", kind_of(&spec).name(), spec.command.join(" ")),
        Err(refusal) => refusal.field.into(),
    }
}

const NOTHING: (&str, &str) = ("", "");

#[test]
fn the_named_agent_comes_first_then_the_typed_command_then_the_project() {
    for (named, command, project, expected) in [
        ("", "", NOTHING, "command: "),
        ("", "", ("", "codex --search"), "codex: codex --search"),
        ("", "", ("claude", "wrapper"), "claude: wrapper"),
        ("", "", ("acp", ""), "acp: opencode acp"),
        ("", "make", ("claude", ""), "command: make"),
        ("", "claude --version", NOTHING, "command: claude --version"),
        ("", "/opt/claude", ("", "make"), "claude: /opt/claude"),
        ("", "claude", ("command", ""), "command: claude"),
        ("codex", "", ("", "claude --verbose"), "codex: codex"),
        ("claude", "", ("", "claude --verbose"), "claude: claude --verbose"),
        ("command", "claude", NOTHING, "command: claude"),
        ("any", "", ("", "make"), "claude: claude"),
        ("any", "", ("codex", ""), "codex: codex"),
        ("any", "gemini --acp", NOTHING, "acp: gemini --acp"),
        ("Claude", "", NOTHING, "choices.agent"),
    ] {
        assert_eq!(meaning(typed(command), agent(named), project), expected, "{named} {command} {project:?}");
    }
}

#[test]
fn a_model_and_a_task_become_the_programs_own_arguments() {
    for (named, command, expected) in [
        ("claude", "", "claude: claude --model=m -p -- -x"),
        ("", "claude --print", "claude: claude --model=m --print -- -x"),
        ("codex", "", "codex: codex --model=m exec -- -x"),
        ("", "codex -m other", "choices.model"),
        ("", "claude --model=other", "choices.model"),
        ("acp", "goose acp", "choices.model"),
        ("", "make", "choices.model"),
        ("", "", "claude: claude --model=m -p -- -x"),
    ] {
        let choices = LaunchChoices { model: "m".into(), task: Some("-x".into()), ..agent(named) };
        assert_eq!(meaning(typed(command), choices, NOTHING), expected, "{named} {command}");
    }
    let task = LaunchChoices { task: Some("all".into()), ..agent("") };
    assert_eq!(meaning(typed(""), task, ("", "make")), "command: make all");
}

#[test]
fn the_options_of_a_coding_agent_ask_for_one_only_where_nothing_else_is_named() {
    let limited = RunnerSpec { token_limit: 5, ..typed("") };
    assert_eq!(meaning(limited.clone(), agent(""), NOTHING), "claude: claude");
    assert_eq!(meaning(limited, agent(""), ("", "make")), "spec.token_limit");
    let settings = LaunchChoices { has_agent_settings: true, ..agent("") };
    assert_eq!(meaning(typed(""), settings.clone(), NOTHING), "claude: claude");
    assert_eq!(meaning(typed(""), settings, ("", "make")), "command: ");
    assert_eq!(meaning(typed(""), LaunchChoices { chat: true, ..agent("") }, NOTHING), "choices.chat");
    let message = LaunchChoices { message: "hello".into(), ..agent("") };
    assert_eq!(meaning(typed("sh"), message, NOTHING), "choices.message");
}

#[test]
fn a_plain_command_has_a_session_only_with_files_of_its_own() {
    let session = |choices: LaunchChoices| {
        let is_plain = is_plain_anywhere(&typed("make"), &choices);
        let session = complete(typed("make"), choices, ProjectDefaults::default()).unwrap().session;
        assert_eq!(is_plain, session.is_none());
        session.map(|session| session.agent)
    };
    assert_eq!(session(agent("")), None);
    let in_place = LaunchChoices { workspace: Workspace::Path.into(), ..agent("") };
    assert_eq!(complete(typed("make"), in_place, ProjectDefaults::default()).unwrap().session, None);
    let scratch = LaunchChoices { workspace: Workspace::Scratch.into(), ..agent("") };
    assert_eq!(session(scratch).unwrap(), "command");
    let uploaded = LaunchChoices { origin: Some(SessionOrigin::default()), ..agent("") };
    assert_eq!(session(uploaded).unwrap(), "command");
}

#[test]
fn p9_what_can_start_again_elsewhere_stops_on_disconnect() {
    use OnDisconnect::{Keep, Stop, Unspecified};
    use RestartPolicy::{Always, Never};
    for (command, restart, chosen, expected) in [
        ("make", Never, Unspecified, Some(Keep)),
        ("make", Always, Unspecified, Some(Stop)),
        ("make", Always, Keep, None),
        ("claude", Never, Unspecified, Some(Stop)),
        ("claude", Never, Keep, Some(Keep)),
    ] {
        let spec = RunnerSpec { restart: restart.into(), on_disconnect: chosen.into(), ..typed(command) };
        let spec = complete(spec, agent(""), ProjectDefaults::default());
        assert_eq!(spec.ok().map(|spec| spec.on_disconnect()), expected, "{command} {restart:?} {chosen:?}");
    }
}

#[test]
fn only_a_known_program_on_the_hosts_path_is_required() {
    assert_eq!(
        ["claude", "/opt/claude", "make"].map(|line| required_program(&typed(line))),
        ["claude", "", ""]
    );
    let env = vec![EnvVar { name: "PATH".into(), value: "/opt".into() }];
    assert_eq!(required_program(&RunnerSpec { env, ..typed("claude") }), "");
}

#[test]
fn nothing_that_the_client_sent_is_replaced() {
    let with_session = RunnerSpec { session: Some(SessionSpec::default()), ..typed("") };
    assert_eq!(meaning(with_session, agent("claude"), NOTHING), "spec.session");
    assert_eq!(
        meaning(RunnerSpec { on_disconnect: 77, ..typed("") }, agent(""), NOTHING),
        "spec.on_disconnect"
    );
}

#[test]
fn a_branch_makes_a_session_of_a_plain_command_and_names_no_url() {
    let choices = LaunchChoices { branch: "fix".into(), ..agent("") };
    assert!(!is_plain_anywhere(&typed("make"), &choices));
    let session = complete(typed("make"), choices, ProjectDefaults::default()).unwrap().session.unwrap();
    assert_eq!(session.repository, Some(SessionRepository { branch: "fix".into(), ..Default::default() }));
}

#[test]
fn a_plain_command_can_choose_the_directory_of_a_project_with_a_repository() {
    let choices = LaunchChoices { workspace: Workspace::Path.into(), ..agent("") };
    assert!(!is_plain_anywhere(&typed("make"), &choices));
    let [with_directory, without] = ["/srv/web", ""].map(|path| {
        let project = ProjectDefaults { path_beside_repository: Some(path), ..Default::default() };
        complete(typed("make"), choices.clone(), project).unwrap()
    });
    assert_eq!((with_directory.workdir.as_str(), with_directory.session), ("/srv/web", None));
    assert_eq!(without.session.unwrap().workspace(), Workspace::Path);
}

#[test]
fn a_launch_wins_over_its_profile_and_lists_add_up() {
    use stratavore_proto::v1::{Checks, EnvVar, Isolation, ProfileOptions};
    let var = |value: &str| EnvVar { name: "A".into(), value: value.into() };
    let checks = |command: &str, rounds| Some(Checks { commands: vec![command.into()], rounds });
    let profile = ProfileOptions {
        instructions: "Review.".into(),
        agent: "claude".into(),
        model: "opus".into(),
        isolation: Isolation::Sandbox.into(),
        unattended: true,
        checks: checks("lint", Some(1)),
        env: vec![var("profile")],
        token_limit: 5,
        ..ProfileOptions::default()
    };
    let merged = |mut spec: RunnerSpec, choices: LaunchChoices| {
        let mut choices = LaunchChoices { task: Some("go".into()), ..choices };
        with_profile(&mut spec, &mut choices, profile.clone());
        complete(spec, choices, ProjectDefaults::default()).unwrap()
    };
    let plain = merged(RunnerSpec::default(), LaunchChoices::default());
    assert_eq!(
        (plain.command.join(" "), plain.unattended, plain.token_limit),
        ("claude --model=opus -p -- go".into(), true, 5)
    );
    assert_eq!(plain.session.unwrap().instructions, "Review.");

    let spec = RunnerSpec {
        isolation: Isolation::Process.into(),
        env: vec![var("own")],
        token_limit: 9,
        ..RunnerSpec::default()
    };
    let own = merged(
        spec,
        LaunchChoices { agent: "codex".into(), checks: checks("test", None), ..LaunchChoices::default() },
    );
    assert_eq!(
        (own.command.join(" "), own.unattended, own.token_limit),
        ("codex exec -- go".into(), false, 9)
    );
    assert_eq!(own.env, [var("profile"), var("own")]);
    assert_eq!(
        own.session.unwrap().checks,
        Some(Checks { commands: vec!["lint".into(), "test".into()], rounds: Some(1) })
    );
}

#[test]
fn a_task_keeps_the_options_of_the_project_however_its_agent_is_named() {
    let limited = ("", "claude --model big --max-turns 3");
    for (named, model, project, expected) in [
        ("", "", limited, "claude: claude --model big --max-turns 3 -p -- go"),
        ("claude", "", limited, "claude: claude --model big --max-turns 3 -p -- go"),
        ("any", "small", limited, "claude: claude --model=small --max-turns 3 -p -- go"),
        ("codex", "", limited, "codex: codex exec -- go"),
        ("", "", ("claude", "wrapper -x"), "claude: wrapper -x -p -- go"),
        ("", "", NOTHING, "claude: claude -p -- go"),
        ("acp", "", NOTHING, "acp: opencode acp"),
        ("command", "", NOTHING, "choices.task"),
    ] {
        let choices = LaunchChoices { model: model.into(), task: Some("go".into()), ..agent(named) };
        assert_eq!(meaning(typed(""), choices, project), expected);
    }
}

#[test]
fn mode_and_prompt_last_through_a_resume_by_a_client_that_drops_them() {
    let task = || LaunchChoices { task: Some("go".into()), ..agent("") };
    for (command, choices, resumed_with, expected) in [
        ("claude -p go", agent(""), None, "task go"),
        ("codex exec go", agent(""), None, "task go"),
        ("opencode acp", task(), None, "task go"),
        ("claude hello", LaunchChoices { chat: true, ..agent("") }, None, "chat "),
        ("claude", task(), Some("claude"), "chat "),
        ("claude", agent(""), Some("claude -p more"), "task more"),
    ] {
        let first = complete(typed(command), choices, ProjectDefaults::default()).unwrap();
        let session = SessionSpec { agent: kind_of(&first).name().into(), chat: true, ..Default::default() };
        let command = resumed_with.map_or_else(|| first.command.clone(), words);
        let mut next = RunnerSpec { command, session: Some(session), ..Default::default() };
        continue_from(&mut next, &first);
        let session = next.session.unwrap();
        assert_eq!(format!("{} {}", session.mode, session.prompt), expected, "{:?}", first.command);
    }
}

#[test]
fn only_a_single_task_of_a_coding_agent_plans_first() {
    let task = LaunchChoices {
        plan: true,
        agent: "claude".into(),
        task: Some("fix it".into()),
        ..Default::default()
    };
    for (choices, expected) in [
        (task.clone(), Ok(true)),
        (LaunchChoices { task: None, chat: true, ..task.clone() }, Err("choices.plan")),
        (LaunchChoices { task: None, agent: "command".into(), ..task.clone() }, Err("choices.plan")),
        (LaunchChoices { workspace: Workspace::Path.into(), ..task.clone() }, Err("choices.plan")),
        (LaunchChoices { attempts: vec![Default::default(); 2], ..task }, Err("choices.plan")),
    ] {
        let spec = complete(RunnerSpec::default(), choices, ProjectDefaults::default());
        assert_eq!(spec.map(|spec| spec.session.unwrap().plan).map_err(|refusal| refusal.field), expected);
    }
}
