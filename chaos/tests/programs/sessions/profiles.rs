//! Tests of profiles.

use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::ran::run;
use stratavore_chaos::sessions::SessionFarm;

use crate::roles::{person, words};

#[test]
fn the_real_coding_agents_get_the_instructions_also_after_a_resume_and_the_answers_of_a_predecessor() {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    farm.repository();
    // As Notepad saves it.
    let utf16 = "\u{feff}Mind the\r\nmedlars.\r\n".encode_utf16().flat_map(u16::to_le_bytes);
    std::fs::write(farm.path("review.txt"), Vec::from_iter(utf16)).unwrap();
    farm.cli(&[
        "profiles",
        "set",
        "Reviewer",
        "--instructions-file",
        farm.path("review.txt").to_str().unwrap(),
    ])
    .ok();
    farm.project("web");
    farm.cli(&["projects", "set", "web", "--sandbox-tasks=false"]).ok();
    let ends = |name: &str| {
        let exit = farm.cli(&["wait", name, "--propagate-exit", "--timeout", "5m"]);
        assert_eq!(exit.code, Some(0), "{exit}\n{}", farm.cli(&["logs", name]));
        farm.await_session(name, "closed", |session| session["closed"] == true)
    };
    let first = ["--from", ".", "--name", "one", "--profile", "reviewer", "--task", "say: Pears"];
    let _runner = farm.launch("web", &first, &[]);
    assert_eq!(ends("one")["profile"], "reviewer");
    farm.cli(&["profiles", "set", "other", "--instructions", "Mind the\nmedlars."]).ok();
    let _runner = farm.launch(
        "web",
        &[
            "--name",
            "two",
            "--after",
            "one",
            "--profile",
            "other",
            "--agent",
            "codex",
            "--task",
            "say: Sorbs",
        ],
        &[],
    );
    let _runner = farm.launch(
        "web",
        &["--name", "three", "--after", "two", "--profile", "other"],
        &["claude", "-p", "--output-format=json", "say: Figs"],
    );
    ends("three");
    farm.cli(&["profiles", "remove", "reviewer"]).ok();
    farm.cli(&["resume", "one", "-m", "say: Plums"]).ok();
    ends("one");
    for (prompt, answer) in [("say: Plums", ""), ("say: Sorbs", "> Pears"), ("say: Figs", "> Sorbs")] {
        let mut requests = farm.stub.requests().into_iter().map(|request| request.body);
        assert!(
            requests
                .any(|body| [prompt, answer, r"Mind the\nmedlars."].iter().all(|part| body.contains(part))),
            "{prompt}"
        );
    }
}

#[test]
fn the_nearest_profile_counts_and_grants_nothing() {
    let farm = SessionFarm::start(Plan::default(), 0);
    farm.cli(&["new", "web"]).ok();
    let context = person(&farm, "dev", "--as developer");
    let developer = |line: &str| run(&mut farm.cli_command_as(&context, &words(line)));
    let command =
        || developer("launch web --profile work -o json").ok().items("RunnerList")[0]["command"].to_string();

    let unknown = developer("launch web --profile work");
    assert!(unknown.code == Some(3) && unknown.stderr.contains("there is no profile \"work\""), "{unknown}");
    farm.cli(&["profiles", "set", "work", "--everybody", "--", "echo", "cluster"]).ok();
    assert!(command().contains("cluster"));
    farm.cli(&["profiles", "set", "work", "--project", "web", "--", "echo", "project"]).ok();
    assert!(command().contains("project"));
    developer("profiles set work -- echo own").ok();
    assert!(command().contains("own"));
    let scopes = developer("profiles -o json").ok().items("ProfileList");
    assert_eq!(
        Vec::from_iter(scopes.iter().map(|profile| text(profile, "scope"))),
        ["person", "project", "cluster"]
    );
    assert_eq!(farm.cli(&["profiles", "-o", "json"]).ok().items("ProfileList").len(), 2);

    farm.cli(&["profiles", "set", "urgent", "--everybody", "--priority", "5", "--", "true"]).ok();
    for line in
        ["launch web --profile urgent", "profiles set work --project web", "profiles remove work --everybody"]
    {
        assert_eq!(developer(line).code, Some(4), "{line}");
    }
}
