//! Generates a Python client from the OpenAPI document as the manual says, and runs the example with it.

use std::path::Path;
use std::time::Duration;

use stratavore_chaos::farm::LocalFarm;
use stratavore_chaos::spawned::Spawned;
use stratavore_needs as needs;

#[test]
fn the_example_runs_with_a_generated_client() {
    let tools =
        needs::require(needs::tool("openapi-python-client", "generator/installed")).with_file_name("bin");
    let farm = LocalFarm::start();
    farm.project("web");
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let manual = std::fs::read_to_string(root.join("docs/reference/rest.md")).unwrap();
    let (_, section) = manual.split_once("## A client in Python").unwrap();
    let block = |language: &str| {
        section.split(&format!("```{language}\n")).nth(1).unwrap().split("```").next().unwrap()
    };
    let example = root.join("deploy/python/example.py");
    let script =
        block("sh").lines().filter(|line| !line.starts_with("pip install")).collect::<Vec<_>>().join("\n");
    let script = script
        .replace("127.0.0.1:50051", &farm.nodes[0].endpoint())
        .replace("deploy/python/example.py", example.to_str().unwrap());
    let programs = farm.binaries().cli().parent().unwrap().to_owned();
    let mut command = farm.command(Path::new("bash"));
    command.args(["-ec", &script]).env("STRATAVORE_CONTEXT", farm.admin_context());
    command.env("PATH", format!("{}:{}:/usr/bin:/bin", tools.display(), programs.display()));
    let mut shell = Spawned::start("the example", &mut command, &farm.path("logs/example"));
    assert!(shell.wait_for(Duration::from_secs(500)).success(), "{}", shell.log());
    assert!(shell.log().ends_with(block("text")), "{}", shell.log());
    assert!(!shell.log().contains("Warning"), "the generator has left something out: {}", shell.log());
}
