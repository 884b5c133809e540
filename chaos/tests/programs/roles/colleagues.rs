//! Keys, endpoints, settings and the git name stay with their person when a colleague forks, resumes or works beside a session.

use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::ran::{Ran, run};
use stratavore_chaos::rest::Rest;
use stratavore_chaos::sessions::SessionFarm;

use super::{person, words};

/// Runs the command line on Bob's own machine.
fn bob(farm: &SessionFarm, arguments: &[&str]) -> Ran {
    let mut command = farm.cli_command_as(&farm.path("bob.yaml"), arguments);
    run(command.env("HOME", farm.path("bob")).current_dir(farm.path("bob"))).ok()
}

fn farm_with_bob() -> SessionFarm {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.repository();
    farm.laptop("git config user.name Admin; mkdir -p ~/.claude/rules ../bob/.claude; echo admins >~/.claude/rules/a.md; echo bobs >../bob/.claude/CLAUDE.md");
    farm.laptop("printf '[user]\\nname = Bob\\nemail = bob@example.invalid\\n' >../bob/.gitconfig");
    person(&farm, "bob", "--as developer");
    for (name, value) in farm.login() {
        let value = if name == "ANTHROPIC_API_KEY" { "sk-ant-bobs-own-made-up-key" } else { &value };
        std::fs::write(farm.path("value"), value).unwrap();
        let mut command = farm.cli_command_as(&farm.path("bob.yaml"), &["secrets", "set", &name]);
        assert!(
            command
                .stdin(std::fs::File::open(farm.path("value")).unwrap())
                .output()
                .unwrap()
                .status
                .success()
        );
    }
    farm
}

#[test]
fn a_colleague_forks_and_resumes_with_their_own_key_settings_and_name() {
    let farm = farm_with_bob();
    let name = farm.chat(&words("-e ANTHROPIC_API_KEY=sk-ant-admins-typed-key -e COLOUR=teal"));
    farm.turn(&name, "say: begun");
    let id = text(&farm.session(&name), "id");
    // Bob's machine has no such directory.
    farm.laptop("rm -r .git");

    for (context, is_shown) in [(farm.admin_context(), true), (farm.path("bob.yaml"), false)] {
        let rest = Rest::certified(&farm, &context, true);
        for path in [format!("runners/{name}"), format!("sessions/{id}"), "runners".into(), "sessions".into()]
        {
            let answer = rest.get(&path).ok().to_string();
            assert_eq!(
                ["admins-typed", "teal"].map(|value| answer.contains(value)),
                [is_shown; 2],
                "{answer}"
            );
        }
    }
    assert_eq!(
        bob(&farm, &["exec", &name, "--", "sh", "-c", "env | grep -c admins-typed; echo $COLOUR"]).stdout,
        "0\nteal\n"
    );
    farm.laptop("! grep -rq --include='*.journal' admins-typed ../disk-0");

    let script = "run: echo $COLOUR $(git config user.name) $(cat ../agent/CLAUDE.md ../agent/rules/* 2>/dev/null) >seen";
    bob(&farm, &["fork", &name, "--name", "copy", "-m", script])
        .says(&["anthropic_api_key", "belong to user/admin"]);
    farm.rest(&name);
    bob(&farm, &["resume", &name, "-m", script]);
    for session in ["copy", &name] {
        farm.await_turn(session, 2);
        assert_eq!(farm.beside(session, "cat seen"), "teal Bob bobs\n");
    }
    let requests = farm.stub.requests();
    let keys: Vec<_> = requests
        .iter()
        .filter(|request| request.body.contains(">seen"))
        .map(|request| &request.headers["x-api-key"])
        .collect();
    assert!(!keys.is_empty() && keys.iter().all(|key| key.contains("bobs-own")), "{keys:?}");
}

#[test]
fn notes_that_the_former_person_had_not_stored_are_named_when_a_colleague_resumes() {
    let farm = farm_with_bob();
    let name = farm.chat(&[]);
    let tree = text(&farm.turn(&name, "say: begun"), "tree");
    farm.rest(&name);
    let tree = farm.disk(0).join(std::path::Path::new(&tree).strip_prefix(farm.root()).unwrap());
    let memory = tree.with_file_name("agent").join("memory");
    std::fs::create_dir_all(&memory).unwrap();
    std::fs::write(memory.join("late.md"), "never stored").unwrap();
    bob(&farm, &["resume", &name, "-m", "say: mine"]);
    farm.await_turn(&name, 2);
    let transcript = farm.cli(&["sessions", "show", &name, "--transcript"]).ok().stdout;
    assert!(transcript.contains("late.md") && !memory.join("late.md").exists(), "{transcript}");
}

#[test]
fn no_personal_secret_enters_a_checkpoint_through_exec_or_a_change_of_person() {
    let farm = farm_with_bob();
    farm.secret("EARLY", "made-up-early-secret");
    farm.secret("GIT_USERNAME", "a-long-user-name");
    let name = farm.chat(&[]);
    farm.turn(&name, "run: echo $EARLY >early; echo import $GIT_USERNAME/x >source");
    farm.secret("LATE", "made-up-late-secret");
    farm.beside(&name, "echo $LATE >late");
    farm.rest(&name);
    bob(&farm, &["resume", &name, "-m", "run: echo more >>source"]);
    farm.await_turn(&name, 2);
    let diff = bob(&farm, &["sessions", "diff", &name]).stdout;
    assert!(diff.contains("+import a-long-user-name/x") && !diff.contains("made-up"), "{diff}");
}

#[test]
fn each_person_gets_their_own_variables_back_after_a_colleagues_resume() {
    let farm = farm_with_bob();
    let name = farm.chat(&words("-e DATABASE_URL=sqlite:///admins.db -e SHOP_KEY=admins-key"));
    farm.turn(&name, "say: begun");
    let resumes = [
        ("bob", "-e SHOP_KEY=bobs-key", "bobs-key\n"),
        ("admin", "", "sqlite:///admins.db admins-key\n"),
        ("admin", "-e SHOP_KEY=newer-key", "sqlite:///admins.db newer-key\n"),
        ("bob", "", "bobs-key\n"),
        ("admin", "", "sqlite:///admins.db newer-key\n"),
    ];
    for (turn, (who, flags, expected)) in (2..).zip(resumes) {
        farm.rest(&name);
        let line =
            [&["resume", &name, "-m", "run: echo $DATABASE_URL $SHOP_KEY >seen"], &words(flags)[..]].concat();
        let resumed = if who == "bob" { bob(&farm, &line) } else { farm.cli(&line).ok() };
        farm.await_turn(&name, turn);
        assert_eq!(farm.beside(&name, "cat seen"), expected, "{resumed}");
    }
    let export = farm.cli(&words("cluster export")).ok().stdout;
    assert!(export.contains("former_variables") && !export.contains("bobs-key"));
}
