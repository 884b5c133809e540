//! Tests `sessions --like`: by words, within roles, and by meaning with the real pgvector.

use std::path::Path;

use serde_json::json;
use stratavore_chaos::eventually::{eventually, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::ports::Ports;
use stratavore_chaos::ran::{Ran, run};
use stratavore_chaos::receivers::{Behaviour, Embedder};
use stratavore_chaos::rest::{self, Rest};
use stratavore_chaos::services::Postgres;
use stratavore_chaos::sessions::TIMEOUT;
use stratavore_chaos::spawned::Spawned;
use stratavore_needs as needs;

use crate::roles::person;

const LOGIN: [&str; 2] =
    ["The login fails after an hour", "The cookie expired too early, so I renew the cookie."];
const LOGOUT: [&str; 2] =
    ["After a login the logout does nothing", "The cookie stayed, so I clear the cookie."];
const INVOICE: [&str; 2] = ["The invoice is a cent short", "The tax was rounded too early."];

/// Imports a conversation of one task and its answer, waits until it is indexed, and returns the session's name.
#[track_caller]
pub(crate) fn import(farm: &LocalFarm, project: &str, [task, answer]: [&str; 2]) -> String {
    let id = uuid::Uuid::new_v4().to_string();
    let (asked, answered) = (
        json!({"role": "user", "content": task}),
        json!({"id": "m1", "role": "assistant", "content": [{"type": "text", "text": answer}]}),
    );
    let lines = [("user", asked), ("assistant", answered)].map(|(kind, message)| {
        format!("{}\n", json!({"type": kind, "sessionId": id, "uuid": kind, "message": message}))
    });
    let file = farm.path(&format!("{id}.jsonl"));
    std::fs::write(&file, lines.concat()).unwrap();
    let line =
        ["sessions", "import", "--no-files", "--project", project, file.to_str().unwrap(), "-o", "json"];
    let name = text(&farm.cli(&line).ok().items("SessionList")[0], "name");
    let last_word = answer.split_whitespace().last().unwrap();
    eventually_true("the conversation to be indexed", TIMEOUT, || {
        farm.cli(&["sessions", "--search", last_word]).stdout.contains(&name)
    });
    name
}

fn like(farm: &LocalFarm, what: &str) -> Ran {
    farm.cli_until_ok(&["sessions", "--like", what, "-o", "json"])
}

fn names(ran: &Ran) -> Vec<String> {
    ran.items("SessionList").iter().map(|session| text(session, "name")).collect()
}

/// Waits until a search is by meaning and leaves nothing out, and returns the names that it finds.
#[track_caller]
fn by_meaning(farm: &LocalFarm, what: &str) -> Vec<String> {
    eventually("a complete search by meaning", TIMEOUT, || {
        let ran = like(farm, what);
        if ran.stderr.ends_with("by meaning\n") { Ok(names(&ran)) } else { Err(ran) }
    })
}

#[track_caller]
fn await_alarm(farm: &LocalFarm, words: &str) {
    eventually(&format!("an alarm with {words:?}"), TIMEOUT, || {
        let status = farm.cli(&["status", "-o", "json"]);
        if status.stdout.contains(words) { Ok(()) } else { Err(status) }
    });
}

#[test]
fn by_words_a_session_or_a_text_finds_its_kin_and_nothing_of_other_projects() {
    let farm = Plan::default().agents(0).start();
    let [login, logout, invoice] = [LOGIN, LOGOUT, INVOICE].map(|said| import(&farm, "web", said));
    let found = like(&farm, &login);
    assert_eq!(names(&found), [&*logout, &*invoice]);
    assert_eq!(found.stderr, format!("compared with the session {login}, by words\n"));
    assert_eq!(names(&like(&farm, "rounded TAX' OR words:* --")), [&*invoice]);
    let mistyped = like(&farm, "web-99");
    assert!(names(&mistyped).is_empty() && mistyped.stderr.contains("the text \"web-99\""), "{mistyped}");
    assert!(
        names(&farm.cli(&["sessions", "--like", "cookie", "--state", "idle", "-o", "json"]).ok()).is_empty()
    );
    farm.cli(&["sessions", "--like", "?!"]).refused(2, &["has no words"]);
    farm.cli(&["sessions", "--like", " "]).refused(2, &["--like is empty"]);
    farm.cli(&["sessions", "--like", "x", "--search", "y"]).exits(2);

    let (_, token) = rest::api_token(&farm, "--as developer --project web");
    let developer = Rest::anonymous(&farm).bearing(&token);
    let ask = || developer.get("sessions?like_text=cookie+renew+merger").ok();
    let before = ask();
    assert_eq!((&before["sessions"][0]["name"], &before["ranking"]["by"]), (&json!(login), &json!("words")));
    let secret = import(&farm, "board", ["Plan the merger", "A cookie for the merger, and renew it."]);
    assert_eq!(names(&like(&farm, "cookie renew merger"))[0], secret);
    assert_eq!(ask(), before, "not even a score tells of the other project's words");
    developer.get(&format!("sessions?like_session={secret}")).refused(403, "not_allowed");
    developer.get("sessions?like_session=web-99").refused(404, "session_not_found");
    developer.get("sessions?like_text=a&search=b").refused(400, "bad_argument");
    let viewer = person(&farm, "vera", "--as viewer");
    run(&mut farm.cli_command_as(&viewer, &["sessions", "--like", "the cookie"])).exits(4);

    farm.cli(&["sessions", "delete", &logout, "--yes"]).ok();
    assert!(!names(&like(&farm, &login)).contains(&logout));
    drop(farm.launch("web", &["--workspace", "scratch"], &["true"]));
    farm.cli(&["sessions", "--like", "web-1"]).refused(2, &["no conversation to compare"]);
}

#[test]
fn vectors_follow_the_sessions_through_an_absent_endpoint_and_a_new_leader() {
    let (postgres, embedder) = (Postgres::start_with_pgvector(), Embedder::start());
    let plan = Plan::default().nodes(3).agents(0).configured(&postgres.configuration());
    let mut farm = plan.configured(&embedder.configuration()).start();
    let vectors = || postgres.number("SELECT count(embedding) FROM session_vectors");
    let [login, invoice] = [LOGIN, INVOICE].map(|said| import(&farm, "web", said));
    await_alarm(&farm, "run `CREATE EXTENSION vector` as a superuser");
    postgres
        .sql("CREATE SCHEMA extensions AUTHORIZATION stratavore; CREATE EXTENSION vector SCHEMA extensions");
    assert_eq!(by_meaning(&farm, "wrong password")[0], login);
    assert_eq!(by_meaning(&farm, "billing")[0], invoice);

    embedder.behave(Behaviour::Status(503));
    let logout = import(&farm, "other", LOGOUT);
    await_alarm(&farm, "answers 503");
    let found = like(&farm, "the tax");
    assert_eq!(names(&found)[0], invoice);
    assert!(
        found.stderr.contains("by words\nnote: cannot compare by meaning: the embeddings endpoint"),
        "{found}"
    );
    assert!(!found.stderr.contains(Embedder::KEY), "{found}");
    let found = like(&farm, &login);
    assert!(
        found.stderr.contains("by meaning\nnote: sessions that have no vector yet were left out: 1"),
        "{found}"
    );
    farm.cli(&["sessions", "delete", &invoice, "--yes"]).ok();
    eventually_true("the deleted session to lose its vector", TIMEOUT, || vectors() == 1);
    embedder.behave(Behaviour::Stall);
    eventually_true("a note that the endpoint hangs", TIMEOUT, || {
        like(&farm, "the tax").stderr.contains("does not answer in time")
    });

    embedder.behave(Behaviour::Accept);
    let leader = farm.leader();
    farm.kill_node_at(leader);
    farm.await_another_leader(leader);
    assert_eq!(by_meaning(&farm, &login), [&*logout]);
    let sent = embedder.inputs().iter().filter(|input| input.contains(LOGIN[0])).count();
    assert_eq!(sent, 1, "a session that has not changed is paid for once");
    farm.start_node_at(leader);
    let developer = person(&farm, "dora", "--as developer --project web");
    let found =
        run(&mut farm.cli_command_as(&developer, &["sessions", "--like", "wrong password", "-o", "json"]));
    assert_eq!(names(&found.ok()), [&*login]);

    import(&farm, "web", [Embedder::REFUSED_WORD, "A text that the endpoint refuses."]);
    await_alarm(&farm, "answers 400");
    import(&farm, "web", ["Paint the button", "It is green now."]);
    eventually_true("the next session to get its vector all the same", TIMEOUT, || vectors() == 3);
}

#[test]
fn a_postgres_without_pgvector_is_named_and_breaks_nothing_else() {
    let postgres = Postgres::start();
    // Hides the extension on a machine that has it.
    postgres.sql("ALTER VIEW pg_available_extensions RENAME TO all_extensions; CREATE VIEW pg_available_extensions AS SELECT * FROM all_extensions WHERE name <> 'vector'; GRANT SELECT ON pg_available_extensions TO PUBLIC");
    let away =
        format!("embeddings: {{url: 'http://127.0.0.1:{}/v1/embeddings', model: m}}\n", Ports::free().grpc);
    let farm = Plan::default().agents(0).configured(&postgres.configuration()).configured(&away).start();
    let login = import(&farm, "web", LOGIN);
    let found = like(&farm, "cookie");
    assert_eq!(names(&found), [&*login]);
    assert!(found.stderr.contains("does not have the extension pgvector; install it there"), "{found}");
    await_alarm(&farm, "does not have the extension pgvector");
    eventually_true("the history to arrive", TIMEOUT, || {
        postgres.try_sql("SELECT count(*) FROM sessions").stdout.trim() == "1"
    });
    run(farm
        .command(&farm.binaries().node())
        .arg("--config-check")
        .arg("--config")
        .arg(farm.configuration()))
    .refused(2, &["the embeddings endpoint at http://127.0.0.1", "cannot be reached", "embeddings.url"]);
}

#[test]
fn a_real_model_finds_sessions_that_share_no_word_with_the_text() {
    needs::require(needs::tool("the model of chaos/tools/venv.sh embedder", "embedder/installed"));
    let home = needs::cache().join("embedder");
    let (postgres, port) = (Postgres::start_with_pgvector(), Ports::free().grpc);
    postgres.sql("CREATE EXTENSION vector");
    let section =
        format!("embeddings: {{url: 'http://127.0.0.1:{port}/v1/embeddings', model: all-MiniLM-L6-v2}}\n");
    let farm = Plan::default().agents(0).configured(&postgres.configuration()).configured(&section).start();
    let mut command = farm.command(&home.join("bin/python"));
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/programs/sessions/embedder.py"));
    let model = Spawned::start(
        "embedder",
        command.arg(home.join("model")).arg(port.to_string()),
        &farm.path("logs/model"),
    );
    eventually("the model to load", TIMEOUT, || {
        if model.log().contains("ready") { Ok(()) } else { Err(model.log()) }
    });

    let long_answer = "I ran EXPLAIN on the SELECT, and added an index to the orders table. ".repeat(150);
    let cases = [
        (LOGIN, "users get signed out unexpectedly"),
        (INVOICE, "customers billed wrong amounts"),
        (["Make the button green", "I changed its background in the stylesheet."], "CSS colour tweak"),
        (["The orders query takes ten seconds", &long_answer], "slow database performance"),
    ];
    let sessions = cases.map(|([task, answer], _)| import(&farm, "web", [task, answer]));
    for ((_, description), session) in cases.iter().zip(&sessions) {
        assert_eq!(by_meaning(&farm, description)[0], *session, "{description}");
    }
    let kin = import(
        &farm,
        "web",
        ["People must authenticate again every sixty minutes", "Their token timed out."],
    );
    assert_eq!(by_meaning(&farm, &kin)[0], sessions[0]);
    assert_eq!(postgres.sql("SELECT DISTINCT vector_dims(embedding) FROM session_vectors"), ["384"]);
    println!("{}", farm.cli(&["sessions", "--like", cases[0].1]).ok());

    farm.cli(&["sessions", "delete", &kin, "--yes"]).ok();
    eventually_true("the deleted session to lose its vector", TIMEOUT, || {
        postgres.number("SELECT count(*) FROM session_vectors") == 4
    });
}
