//! What goes wrong on a forge makes a pull wait or stop with a reason, and loses no work.

use std::time::Duration;

use hmac::{Hmac, KeyInit, Mac};
use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::ports::Ports;
use stratavore_chaos::ran::run;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_test_forge::{Kind, TestForge};

use super::{FILES, farm, mention};
use crate::roles::{person, words};

on_each_forge!(a_pull_outlasts_a_protected_branch_a_revoked_token_a_rate_limit_and_a_rename);

fn a_pull_outlasts_a_protected_branch_a_revoked_token_a_rate_limit_and_a_rename(kind: Kind) {
    let farm = farm(kind);
    farm.repo.protect("stratavore/*");
    let (_, name) = farm.assign("protected", "run: touch one");
    farm.await_pull(&name, "stuck", "rotected");
    farm.repo.unprotect("stratavore/*");
    farm.answer(&name, "rotected", &["try again"]);
    let pull = farm.await_ready(&name);

    farm.forge.revoke_token();
    mention(&farm, pull.number, "meanwhile", "run: touch two ;; say: Second done");
    eventually_true("the alarm", TIMEOUT, || farm.cli(&["status"]).to_string().contains("forge connect web"));
    farm.await_pull(&name, "ready", "waits for the forge");
    farm.connect("", &format!("\u{feff}{}\r\n", farm.forge.new_token())).ok();
    farm.await_comment(pull.number, "Second done");

    farm.forge.limit_rate(Duration::from_secs(5));
    farm.repo.rename("renamed");
    mention(&farm, pull.number, "elsewhere", "run: touch three ;; say: Third done");
    farm.await_comment(pull.number, "Third done");
    assert_eq!(farm.repo.files(&pull.branch), ["README", "one", "three", "two"]);
    farm.line("forge set web");
    assert!(farm.line("projects web -o json").stdout.contains("owner/renamed"));

    let (issue, name) = farm.assign("closed", "run: echo half >half ;; run: sleep 600");
    eventually_true("half of the work", TIMEOUT, || {
        farm.cli(&["exec", &name, "--", "test", "-e", "half"]).code == Some(0)
    });
    farm.repo.close("writer", issue);
    assert!(farm.await_comment(issue, "was closed").contains(&format!("stratavore pull {name}")));
    farm.await_session(&name, "stopped", |session| session["closed"] == true);
    assert!(farm.line(&format!("sessions diff {name}")).stdout.contains("+half"));
    assert_eq!(farm.repo.branches().len(), 2);
    let events = farm.line("events --no-follow -o json").stdout;
    assert_eq!(
        ["forge.failed", "forge.recovered", "pull.opened"].map(|kind| events.matches(kind).count()),
        [1, 1, 1]
    );
}

#[test]
fn a_session_that_fails_without_a_key_says_where_to_store_one() {
    let farm =
        ForgeFarm::start(SessionFarm::with_real_agents(Plan::default(), 1), TestForge::github(), &FILES);
    for (name, _) in farm.login().into_iter().filter(|(name, _)| name.ends_with("_KEY")) {
        farm.line(&format!("secrets remove {name} --project web"));
    }
    let (issue, _) = farm.assign("a wish", "");
    farm.await_comment(issue, "neither web-bot nor the project has a key");
}

#[test]
fn g7_an_app_connects_and_a_signed_webhook_only_makes_it_poll() {
    let address = format!("127.0.0.1:{}", Ports::free().grpc);
    let plan = Plan::default().configured(&format!("web:\n  listen: {address}\n  url: http://{address}\n"));
    let farm = ForgeFarm::unconnected(SessionFarm::start(plan, 1), TestForge::github(), &FILES);
    farm.cli(&words("launch web --pr -d -- true")).refused(2, &["stratavore forge connect web"]);
    farm.connect("", "no-such-token").refused(2, &["valid token"]);
    farm.connect("", &farm.forge.token_with("reader", &["repo"])).refused(2, &["reader lacks"]);
    let (id, key) = farm.forge.app();
    farm.connect("", &key).refused(2, &["--app-id"]);
    let shown = farm.connect(&format!("--app-id {id} --poll 1h -o json"), &key).ok().json();
    assert_eq!(farm.repo.labels(), ["stratavore"]);
    farm.cli(&words("projects set web --repo /elsewhere")).refused(2, &["forge disconnect"]);
    person(&farm, "bob", "--as operator --project web");
    run(&mut farm.cli_command_as(&farm.path("bob.yaml"), &words("forge set web --link writer=admin")))
        .refused(4, &["admin"]);

    eventually_true("the first poll", TIMEOUT, || {
        farm.forge.requests().iter().any(|request| request.query.contains("since"))
    });
    let (_, name) = farm.assign("by webhook", "run: touch new");
    let post = |secret: &str| {
        let mac = Hmac::<sha2::Sha256>::new_from_slice(secret.as_bytes())
            .unwrap()
            .chain_update("{}")
            .finalize()
            .into_bytes();
        let request = reqwest::blocking::Client::builder()
            .no_proxy()
            .build()
            .unwrap()
            .post(text(&shown, "webhook_url"));
        request
            .header("x-hub-signature-256", format!("sha256={}", data_encoding::HEXLOWER.encode(&mac)))
            .body("{}")
            .send()
            .unwrap()
            .status()
    };
    assert_eq!((post("guessed").as_u16(), farm.pulls().len()), (403, 0));
    (0..3).for_each(|_| assert_eq!(post(&text(&shown, "webhook_secret")), 200));
    farm.await_pull(&name, "draft", "");
    assert!(farm.repo.pulls()[0].body.contains(&format!("(http://{address}/#/sessions/")));
    assert_eq!(farm.session_names(), [name]);
    farm.line("forge disconnect web --yes");
    assert!(farm.pulls().is_empty());
    farm.forge.assert_conforms();
}

#[test]
fn at_a_terminal_connect_says_which_token_it_needs() {
    let farm = farm(Kind::GitHub);
    let mut terminal = farm.terminal(&words("forge connect web --app-id 7"), 40, 200);
    terminal.shows("add `<KEY.pem`");
    assert_eq!(terminal.wait().code(), Some(2));

    let mut terminal = farm.terminal(&words("forge connect web"), 40, 200);
    terminal.shows("write:repository");
    terminal.shows("(not shown)");
    terminal.type_bytes(format!("{}\r", farm.forge.new_token()).as_bytes());
    assert!(terminal.wait().success());
}

#[test]
fn a_forge_on_loopback_needs_an_operator_of_the_cluster() {
    let (farm, forge) = (Plan::default().agents(0).start(), TestForge::github());
    let url = forge.create_repo("web", &FILES).git_url();
    farm.project("web");
    let context = person(&farm, "bob", "--as operator --project web");
    let bob = |line: &str| farm.cli_command_as(&context, &words(line));
    run(&mut bob(&format!("projects set web --repo {url}"))).ok();
    let before = forge.requests().len();
    farm.with_input(&bob("forge connect web"), &forge.token())
        .refused(2, &["loopback or private", "projects set"]);
    assert_eq!(forge.requests().len(), before);

    farm.cli(&["projects", "set", "web", "--repo", &url]).ok();
    let elsewhere = TestForge::github();
    let line = format!("forge connect web --api-url {}/api/v3", elsewhere.url());
    farm.with_input(&bob(&line), &forge.token()).refused(2, &["loopback or private"]);
    assert!(elsewhere.requests().is_empty());
    farm.with_input(&bob("forge connect web"), &forge.token()).ok();
}
