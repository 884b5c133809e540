//! Tests `stratavore ui`, which serves the web page to a local browser through a proxy.

use std::os::unix::process::CommandExt;

use serde_json::json;
use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::ran::run;
use stratavore_chaos::rest;
use tungstenite::Message;

use super::streams::{SHOUTS, frames, shows, typing};

#[test]
fn the_proxy_lets_in_the_one_browser_that_opened_its_link() {
    let farm = Plan::default().agents(0).start();
    let ((_first, nobody, link), (_second, elsewhere, other_link)) = (rest::ui(&farm), rest::ui(&farm));
    assert_eq!(nobody.get("/").status, 200);
    for path in ["whoami", "//api/v1/whoami"] {
        nobody.get(path).refused(401, "unauthenticated");
    }
    nobody.login(&other_link).refused(401, "unauthenticated");
    nobody.with("origin", &elsewhere.base).login(&link).refused(403, "foreign_origin");
    // Only root can run curl as another user.
    if rustix::process::geteuid().is_root() {
        let body = json!({"secret": link.split_once('=').unwrap().1}).to_string();
        let mut curl = farm.command("curl".as_ref());
        curl.args(["-s", "-d", &body, &format!("{}/api/v1/login", nobody.base)]).current_dir("/").uid(65534);
        assert!(run(&mut curl).ok().stdout.contains("foreign_user"));
    } else {
        eprintln!("not tested: a login by another user of this machine needs root");
    }
    let browser = nobody.admitted(&link);
    assert_eq!(text(&browser.with("origin", &nobody.base).get("whoami").ok(), "name"), "admin");
    nobody.login(&link).refused(401, "unauthenticated");

    let other = elsewhere.admitted(&other_link);
    for name in ["cookie", "stratavore-key"] {
        let half = nobody.with(name, browser.headers[name].to_str().unwrap());
        half.get("whoami").refused(401, "unauthenticated");
        assert_eq!(half.socket("events").err(), Some(401));
        browser
            .with(name, other.headers[name].to_str().unwrap())
            .get("whoami")
            .refused(401, "unauthenticated");
    }
    for path in ["/", "whoami"] {
        browser.with("host", "other.example").get(path).refused(403, "foreign_host");
    }
    let foreign = browser.with("origin", &elsewhere.base);
    foreign.post("projects", &json!({"name": "web"})).refused(403, "foreign_origin");
    assert_eq!(foreign.socket("events").err(), Some(403));
    browser.with("sec-fetch-site", "same-site").get("whoami").refused(403, "foreign_origin");
    browser.post("logout", &json!({})).ok();
    browser.get("whoami").refused(401, "unauthenticated");
}

#[test]
fn enter_prints_another_link() {
    let farm = Plan::default().agents(0).start();
    let terminal = farm.terminal(&["ui", "--no-open"], 24, 120);
    terminal.shows("Enter prints another");
    terminal.type_bytes(b"\r");
    eventually_true("two links", SOON, || terminal.grid().lines().concat().matches("#login=").count() == 2);
}

#[test]
fn the_page_fails_over_to_another_node_when_its_node_dies() {
    let mut farm = Plan::default().nodes(3).start();
    farm.project("web");
    let runner = farm.running("web", &[], &SHOUTS);
    let (_ui, nobody, link) = rest::ui(&farm);
    let browser = nobody.admitted(&link);
    // The checks below retry, because on a busy machine an unplanned election may happen at any time.
    let terminal = format!("runners/{runner}/terminal?open.steal=true&open.size.rows=24&open.size.cols=80");
    let types = |text: &str| {
        eventually("the terminal's answer", SOON, || {
            let mut socket = browser.socket(&terminal).map_err(|status| status.to_string())?;
            socket
                .send(Message::text(typing(&format!("{text}\r")).to_string()))
                .map_err(|error| error.to_string())?;
            shows(frames(&mut socket).map(|mut frame| frame["message"].take()), &text.to_uppercase())
        });
    };
    let serving = || {
        eventually("a node's answer", SOON, || {
            let status = browser.get("status").json;
            status.get("answered_by").map(ToString::to_string).ok_or(status)
        })
    };
    types("before");
    let first = serving();
    farm.kill_node_at((0..3).find(|at| farm.node_id(*at) == first).unwrap());
    assert_ne!(serving(), first);
    types("after");
    for at in 0..3 {
        if farm.nodes[at].is_running() {
            farm.kill_node_at(at);
        }
    }
    browser.get("status").refused(503, "unreachable");
}
