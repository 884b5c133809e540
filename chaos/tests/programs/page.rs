//! Tests the web page in a real browser. The steps and most assertions are in `node/ui/test`.

mod day;
mod team;

use serde_json::{Value, json};
use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::page::{drive, tools};
use stratavore_chaos::ports::Ports;
use stratavore_chaos::receivers::Webhook;
use stratavore_chaos::rest::Rest;
use stratavore_chaos::sessions::SessionFarm;
use stratavore_chaos::terminal::{Cell, Grid, Look};
use stratavore_test_forge::TestForge;

const SHELL: [&str; 3] = ["env", "PS1=$ ", "sh"];

#[test]
fn the_built_files_match_the_sources() {
    tools("compare");
}

#[test]
fn the_first_page_is_under_100_kb_even_without_compression() {
    let dist = std::path::Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../node/ui/dist"));
    let html = std::fs::read_to_string(dist.join("index.html")).unwrap();
    let files = Vec::from_iter(html.split('"').map(|word| dist.join(word)).filter(|path| path.is_file()));
    let bytes = html.len() as u64 + files.iter().map(|path| path.metadata().unwrap().len()).sum::<u64>();
    assert!(files.len() >= 3 && bytes < 100_000, "{files:?} have {bytes} bytes");
}

#[test]
fn the_page_alone_leads_from_a_first_message_through_comments_on_lines_to_a_corrected_pull_request() {
    let files = [("greet.py", "def greet(name):\n    return \"Hi\"\n")];
    let farm = ForgeFarm::start(SessionFarm::start(Plan::default(), 1), TestForge::github(), &files);
    drive(&farm, &farm.endpoints(), "review", &[]);
    let published = farm.repo.file(&farm.await_ready("web-1").branch, "greet.py");
    assert_eq!(published.unwrap(), "def greet(name):\n    return \"Hello, \" + name\n");
}

#[test]
fn a_plan_is_corrected_and_approved_and_the_report_has_later_replies() {
    let files = [(".stratavore.yaml", "checks: {commands: test -e mended}\n")];
    let farm = ForgeFarm::start(SessionFarm::start(Plan::default(), 1), TestForge::github(), &files);
    farm.stub.teach("I approve your last plan", "run: touch made ;; say: It is made.");
    farm.stub.teach("because a check has failed", "run: touch mended ;; say: I had forgotten a file.");
    drive(&farm, &farm.endpoints(), "plan", &[]);
}

#[test]
fn a_change_is_checked_updated_continued_and_published_with_its_warning() {
    // The check fails the first time that it runs in a session.
    let files = [(".stratavore.yaml", "checks: '! mkdir ~/once'\n")];
    let farm = ForgeFarm::start(SessionFarm::start(Plan::default(), 1), TestForge::github(), &files);
    farm.line("projects set web --evidence=false");
    let task = r#"run: touch hours; echo '{"title": "Show hours", "description": "Adds them."}' >.stratavore-result.json"#;
    farm.cli(&["run", "--project", "web", "--name", "hours", task]).ok();
    farm.beside("hours", "echo 9-5 >hours");
    farm.repo.commit("writer", "main", "Move on", &[("other", "")]);
    drive(&farm, &farm.endpoints(), "change", &[]);
}

#[test]
fn uncommitted_work_is_named_before_the_page_publishes_it() {
    let farm = ForgeFarm::start(SessionFarm::start(Plan::default(), 1), TestForge::github(), &[("a", "")]);
    farm.laptop("git init -q; git commit -q --allow-empty -m first; echo key >.env");
    farm.cli(&["run", "--project", "web", "run: echo made >new"]).ok();
    drive(&farm, &farm.endpoints(), "publish", &[]);
}

#[test]
fn a_long_conversation_has_markdown_folded_calls_edits_and_waiting_messages() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.repository();
    let runner = farm.launch("web", &["--from", ".", "--chat"], &["claude", "--allowedTools=Bash,Write"]);
    let name = runner["name"].as_str().unwrap();
    farm.await_session(name, "idle", |session| session["state"] == "idle");
    drive(&farm, &farm.endpoints(), "reading", &[name]);
}

#[test]
fn attempts_are_compared_and_chosen_for_the_task_that_waits_and_the_form_has_profiles() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.repository();
    drive(&farm, &farm.endpoints(), "workflow", &[&farm.path("tmp/first").to_string_lossy()]);
}

#[test]
fn a_newcomer_starts_claude_code_answers_it_reads_its_diff_and_sees_the_farm() {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    let on_host = farm.disk(0).join("repository");
    farm.laptop(&format!(
        "git init -qb main {0}; cd {0}; echo first >README; git add .; git commit -qm first",
        on_host.display()
    ));
    // As after `make up`. The form must still ask for a repository.
    farm.project("demo");
    let viewer = crate::roles::person(&farm, "guest", "--as viewer");
    drive(
        &farm,
        &farm.endpoints(),
        "tour",
        &[&farm.path("repository").to_string_lossy(), &viewer.to_string_lossy()],
    );
}

/// Drives `script` in a project with a forge. Its arguments are the contexts of a developer and of a viewer.
fn drive_with_team(script: &str) {
    let files = [("README", "first\n"), (".stratavore.yaml", "workspace:\n  setup: mkdir -p deps\n")];
    let farm = ForgeFarm::start(SessionFarm::start(Plan::default(), 1), TestForge::github(), &files);
    let colleague = crate::roles::person(&farm, "colleague", "--as developer");
    let viewer = crate::roles::person(&farm, "guest", "--as viewer");
    drive(&farm, &farm.endpoints(), script, &[&colleague.to_string_lossy(), &viewer.to_string_lossy()]);
}

#[test]
fn the_inbox_has_reviews_and_failures_until_they_are_settled_or_dismissed() {
    drive_with_team("inbox");
}

#[test]
fn all_views_count_a_mixed_set_of_tasks_alike() {
    drive_with_team("counts");
}

#[test]
fn projects_and_pools_are_shown_and_the_unknown_never_looks_empty() {
    drive_with_team("projects");
}

#[test]
fn the_form_sends_only_what_was_entered_and_names_obstacles_first() {
    drive_with_team("form");
}

#[test]
fn a_hunk_that_begins_inside_a_string_or_comment_has_its_colours() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.repository();
    drive(&farm, &farm.endpoints(), "colours", &[]);
}

#[test]
fn nothing_is_answered_by_accident() {
    let farm = LocalFarm::start();
    farm.project("web");
    drive(&farm, &farm.endpoints(), "accidents", &stratavore_chaos::inbox::ASKING_SCRIPT);
}

#[test]
fn the_terminal_works_on_a_phone_and_behind_proxies_and_shows_the_same_screen_as_attach() {
    let farm = LocalFarm::start();
    farm.project("web");
    let (runner, file) = (farm.running("web", &[], &SHELL), farm.path("cells.json"));
    drive(&farm, &farm.endpoints(), "terminal", &[&runner, &file.to_string_lossy()]);
    let page = grid(&serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap());
    assert!(page.lines().iter().any(|line| line == "bold red underlined inverse true colour"), "{page}");
    let [rows, cols] = [page.rows.len(), page.rows[0].len()].map(|count| count.try_into().unwrap());
    let attach = farm.terminal(&["attach", &runner, "--observe"], rows, cols);
    eventually("`attach` to show the same screen as the page", SOON, || {
        attach.grid().difference(&page).map_or(Ok(()), Err)
    });
}

#[test]
fn an_open_page_outlives_a_leader_an_outage_and_thousands_of_runners() {
    let farm = Plan::default().nodes(3).start();
    farm.project("web");
    let (runner, leader) = (farm.running("web", &[], &SHELL), farm.leader());
    let endpoints: Vec<_> = (0..3).map(|step| farm.nodes[(leader + step) % 3].endpoint()).collect();
    let pids = [0, 1, 2].map(|step| farm.node_pids()[(leader + step) % 3].to_string());
    drive(&farm, &endpoints.join(","), "recovery", &[&runner, &pids[0], &pids[1], &pids[2]]);
}

#[test]
fn overlaps_and_pulls_are_shown_and_their_texts_stay_text() {
    let farm = crate::overlaps::two_that_overlap();
    drive(&farm, &farm.endpoints(), "work", &[]);
}

#[test]
fn a_telephone_starts_a_shell_and_reads_awkward_diffs_until_it_is_removed() {
    let (farm, _) = stratavore_chaos::rest::farm_with_web(Plan::default());

    std::fs::write(farm.work().join("list"), "apples\npears\n").unwrap();
    std::fs::write(farm.work().join("gone"), "soon\n").unwrap();
    std::fs::write(farm.work().join("long[1]"), String::from_iter((1..=200).map(|line| format!("{line}\n"))))
        .unwrap();
    farm.project("web");
    drive(&farm, &farm.endpoints(), "telephone", &[]);
}

#[test]
fn the_page_behind_a_link_in_a_message_is_accessible_and_answers_the_question() {
    let address = format!("127.0.0.1:{}", Ports::free().grpc);
    let web = format!("web:\n  listen: {address}\n  url: http://{address}\n");
    let (farm, slack) = (SessionFarm::start(Plan::default().configured(&web), 1), Webhook::start());
    farm.cli_with_input(&["notify", "add", "slack", "--personal"], &slack.url).ok();
    let session = farm.asking_script();
    let (markup, long_word) = ("<img src=x id=injected>", "long".repeat(80));
    farm.say(&session, &format!(": '{markup}' {long_word} the-end; echo one >>went-on"));
    let question = farm.await_question(&session, "the-end");
    let message = slack.accepted(&question).body;
    let link = message.split(['<', '|']).find(|part| part.starts_with("http://")).unwrap();
    drive(&farm, &farm.endpoints(), "answer", &[link]);
    farm.went_on_once(&session, &question, "one");
}

#[test]
fn a_diff_says_that_it_may_be_old_when_the_host_cannot_store_the_current_files() {
    let mut farm = LocalFarm::start();
    farm.project("web");
    let runner = farm.running("web", &["--workspace", "scratch"], &SHELL);
    farm.cli_until_ok(&["exec", &runner, "--", "sh", "-c", "echo first >file"]);
    let rest = Rest::certified(&farm, &farm.admin_context(), true);
    let diff = || rest.post("rpc/GetDiff", &json!({"session": runner, "fresh": true})).ok();
    let may_be_old = |diff: &Value| diff["notes"].to_string().contains("may be older");
    eventually("a current diff", SOON * 3, || {
        let diff = diff();
        if !may_be_old(&diff) && diff["files"][0]["path"] == "file" { Ok(()) } else { Err(diff) }
    });
    farm.kill_agent(0);
    let old = diff();
    assert!(may_be_old(&old) && old["files"][0]["path"] == "file", "{old}");
}

fn grid(shown: &Value) -> Grid {
    let byte = |value: &Value| u8::try_from(value.as_u64().unwrap()).unwrap();
    let colour = |value: &Value| match value {
        Value::Null => vt100::Color::Default,
        Value::Array(parts) => vt100::Color::Rgb(byte(&parts[0]), byte(&parts[1]), byte(&parts[2])),
        index => vt100::Color::Idx(byte(index)),
    };
    let cell = |cell: &Value| Cell {
        text: cell["text"].as_str().unwrap().into(),
        look: Look {
            foreground: colour(&cell["foreground"]),
            background: colour(&cell["background"]),
            bold: cell["bold"] == true,
            underline: cell["underline"] == true,
            inverse: cell["inverse"] == true,
        },
    };
    let row = |row: &Value| row.as_array().unwrap().iter().map(cell).collect();
    Grid {
        rows: shown["rows"].as_array().unwrap().iter().map(row).collect(),
        cursor: (byte(&shown["cursor"][0]).into(), byte(&shown["cursor"][1]).into()),
    }
}
