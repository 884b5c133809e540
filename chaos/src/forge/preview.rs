//! A pull request's links open the application with and without its change. It is both a test and a part of `make demo-forge`.

use serde_json::json;

use super::ForgeFarm;
use super::team::state;
use crate::eventually::eventually;
use crate::farm::Plan;
use crate::ports::Ports;
use crate::previews::Visitor;
use crate::rest::device_link;
use crate::sessions::TIMEOUT;

const ISSUE: &str = "Announce free shipping";
const SETTINGS: &str =
    "checks: grep -q Tea index.html\npreview:\n  command: python3 -m http.server $PORT\n  port: 8000\n";
const PAGE: &str = r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<title>Tea shop</title>
<style>body { font: 1.25rem system-ui; max-width: 30rem; margin: 4rem auto }</style>
<h1>Tea shop</h1>
<ul><li>Assam, $6<li>Sencha, $8<li>Oolong, $9</ul>
<p>Shipping is extra.</p>
"#;

/// A cluster with a browser port, and with previews under `*.localhost`.
#[must_use]
pub fn plan() -> Plan {
    let port = Ports::free().grpc;
    Plan::default().configured(&format!(
        "web:\n  listen: 127.0.0.1:{port}\n  url: http://127.0.0.1:{port}\n  preview_url: http://*.localhost:{port}\n"
    ))
}

/// `farm` is one [of a team](ForgeFarm::of_team_with), from [`plan`]. Prints each step, and returns the pull request's URL.
pub fn tell(farm: &ForgeFarm) -> String {
    stratavore_needs::require_programs(&["python3"]);
    farm.repo.commit(
        "writer",
        "main",
        "feat: add a shop",
        &[(".stratavore.yaml", SETTINGS), ("index.html", PAGE)],
    );
    let statement = state(
        json!({"title": "feat: announce free shipping", "description": "The shop says that shipping is free."}),
    );
    let (issue, name) = farm.assign(ISSUE, &format!("run: sed -i s/extra/free/ index.html ;; {statement}"));
    println!("\nmain gets a web page, and writer labels issue #{issue}: {ISSUE}");
    let pull = farm.await_draft(&name);
    farm.pass_ci(&name, &pull);
    for (label, expected) in
        [("Open the preview", "Shipping is free."), ("before the change", "Shipping is extra.")]
    {
        let link = eventually("a link to the preview", TIMEOUT, || {
            let body = farm.repo.pull(pull.number).body;
            let rest = body.split(&format!("[{label}](")).nth(1);
            rest.and_then(|rest| rest.split(')').next()).map(str::to_owned).ok_or(body)
        });
        let mut visitor = Visitor::new(&link);
        assert_eq!(visitor.stranger().reload().status, 401);
        visitor.sign_in(&device_link(farm, &farm.admin_context()));
        let page = visitor.settle();
        assert!(page.status == 200 && page.text.contains(expected), "{page:?}");
        println!("After signing in, the link \"{label}\" in #{} shows: {expected}", pull.number);
    }
    pull.url
}
