//! Previews with a front end and an API, and the trial of `init`.

use std::fs;

use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::page::drive;
use stratavore_chaos::ports::Ports;
use stratavore_chaos::previews::{fixture, serve};
use stratavore_chaos::sessions::SessionFarm;

use super::bad_input::assert_fails;
use super::{SERVER, farm_with, finish, live_runners, visit, words};

const SEED: &str = "echo apples >api/items.ignored";

fn file(prepare: &str, api_port: u16) -> String {
    format!(
        "checks: test -e api/api.py
preview:
  prepare: {prepare}
  note: Log in as <b>demo.
  servers:
    web:
      dir: web
      command: echo \"API='$PREVIEW_API_BROWSER_URL'\" >settings.ignored; exec python3 -m http.server $PORT
      port: 5173
    api:
      dir: api
      command: python3 api.py
      port: {api_port}
"
    )
}

fn write(farm: &SessionFarm, content: &str) {
    fs::write(farm.work().join(".stratavore.yaml"), content).unwrap();
}

fn shop() -> SessionFarm {
    let farm = farm_with(SERVER);
    farm.laptop(&format!("cp -R '{}'/* .; git add .; git commit -qm shop", fixture("shop").display()));
    farm
}

#[test]
fn x14_a_page_reaches_its_own_api_and_never_the_reviewers_computer() {
    let farm = shop();
    let port = Ports::free().grpc;
    write(&farm, &file(SEED, port));
    finish(&farm, "shop", ".", "true");
    drive(&farm, &farm.endpoints(), "previews/servers", &[&serve(&farm, "shop"), &port.to_string()]);
}

#[test]
fn the_page_names_the_part_that_has_failed_and_shows_its_log() {
    let farm = shop();
    let good = file(SEED, 8000);
    let noisy = good.replace("exec python3", "while sleep .05; do seq 300; done & exec python3");
    let cases: [(&str, String, &[&str]); 4] = [
        (
            "seed",
            file("echo no $PREVIEW_API_PORT; false; true", 8000),
            &["the preparation", "exit status: 1", "no 8000"],
        ),
        (
            "place",
            good.replace("dir: api", "dir: backend"),
            &["the server api has no directory backend", "servers.api.dir"],
        ),
        (
            "early",
            noisy.replace("python3 api.py", "echo no module; sleep 1; exit 3"),
            &["the server api exited", "api | no module"],
        ),
        ("slow", file("sleep 3000\n  timeout: 2s", 8000), &["did not finish within 2s", "preview.timeout"]),
    ];
    for (name, content, parts) in cases {
        write(&farm, &content);
        finish(&farm, name, ".", "true");
        assert_fails(&mut visit(&farm, name), parts);
    }

    // The base has only one server.
    write(&farm, &good);
    farm.laptop("mv .stratavore.yaml later.yaml; git checkout .stratavore.yaml");
    finish(&farm, "late", ".", "mv later.yaml .stratavore.yaml");
    let mut visitor = visit(&farm, "late");
    assert_eq!(visitor.read("/.servers/api/items"), "apples");
    visitor.open("/.servers/api/exit");
    visitor.open("/");
    eventually_true("the failure", SOON, || {
        visitor.settle().text.contains("the server api exited (exit status: 37)")
    });
    assert_fails(&mut visitor, &["api | &lt;b&gt;the last words"]);
}

#[test]
fn init_tries_the_preview_and_writes_working_checks_whatever_becomes_of_it() {
    let farm = shop();
    let init = |options: &str| farm.cli(&words(&format!("init --project web --yes{options}"))).ok();
    let written = || fs::read_to_string(farm.work().join(".stratavore.yaml")).unwrap();
    let unseeded = file("'true'", 8000);
    write(&farm, &unseeded);
    init(" --no-repair")
        .says(&["the preview does not work yet: the server api answers `/` with the status 500", "--repair"]);
    assert_eq!(written(), unseeded);

    // The first round leaves the preview broken, and the second breaks the checks.
    farm.stub.teach("Repair .stratavore.yaml", "run: echo '# first' >>.stratavore.yaml ;; say: Done.");
    farm.stub.teach("This is round 2", "run: sed -i 's/test -e/test -d/' .stratavore.yaml ;; say: Done.");
    init(" --repair").says(&["the file from before it is used", "the preview does not work yet"]);
    assert_eq!(written(), format!("{unseeded}# first\n"));
    assert!(farm.request_with("The preview has failed").contains("GET / HTTP/1.1"));

    let fix = format!(
        "sed -i \"s|'true'|{SEED}|\" .stratavore.yaml && stratavore-agent try --preview -- 'echo se$((1))n'"
    );
    farm.stub.teach("Repair .stratavore.yaml", &format!("run: {fix} ;; say: Done."));
    let ran = init(" --repair").says(&["the server api answers with the status 200"]);
    assert!(!ran.stderr.contains("does not work yet") && written().contains(SEED), "{ran}");
    assert!(farm.request_with("se1n").contains("http://localhost:8000/ answers with the status 200"));
    eventually_true("no preview to be left", SOON, || live_runners(&farm) == 0);
}

#[test]
fn init_does_not_take_a_missing_page_for_a_preview() {
    let farm = shop();
    write(&farm, "checks: ls\npreview: {port: 8000, command: python3 -m http.server -d none}\n");
    let ran = farm.cli(&words("init --project web --yes --no-repair")).ok();
    ran.says(&["the preview does not work yet: the preview command answers `/` with the status 404"]);
}
