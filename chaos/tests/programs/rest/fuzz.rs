//! Tests the REST API with requests that schemathesis generates from the API's own description.

use std::path::Path;
use std::time::Duration;

use stratavore_chaos::farm::Plan;
use stratavore_chaos::receivers::Webhook;
use stratavore_chaos::rest;
use stratavore_chaos::spawned::Spawned;
use stratavore_needs as needs;

#[test]
fn responses_to_generated_requests_conform_to_the_openapi_description() {
    // Without hosts, so that no command that the fuzzer generates is run.
    let (farm, nobody) = rest::farm_with_web(Plan::default().agents(0));
    farm.project("web");
    let _waiting = farm.launch("web", &[], &["cat"]);
    let (_, token) = rest::api_token(&farm, "--as admin");
    let (spare_id, _) = rest::api_token(&farm, "--as viewer");
    let receiver = Webhook::start();
    let python =
        needs::require(needs::tool("schemathesis", "schemathesis/installed")).with_file_name("bin/python");
    let mut command = farm.command(&python);
    command
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/programs/rest/fuzz.py"))
        .args([&nobody.base, &token]);
    command.arg(if std::env::var_os("STRATAVORE_LONG").is_some() { "100" } else { "5" });
    command.args([&receiver.url, &spare_id]);
    let mut fuzzer = Spawned::start("schemathesis", &mut command, &farm.path("fuzz.log"));
    assert!(fuzzer.wait_for(Duration::from_secs(3000)).success(), "{}", fuzzer.log());
    println!("{}", fuzzer.log());
    farm.cli(&["audit", "verify"]).ok();
    assert!(!farm.nodes[0].process.as_ref().unwrap().log().contains("panicked"));
}
