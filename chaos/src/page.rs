//! Runs the scripts in `node/ui/test`, which drive the web page in Chromium.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use stratavore_needs as needs;

use crate::farm::LocalFarm;
use crate::spawned::Spawned;

const TIMEOUT: Duration = Duration::from_secs(540);
/// Environment variables that are passed on to the scripts. `node/ui/test/browser.mjs` describes them.
const PASSED_ON: [&str; 3] =
    ["STRATAVORE_PAGE_PICTURES", "STRATAVORE_PAGE_FILES", "STRATAVORE_PAGE_PATIENCE"];

fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

fn run_script(verb: &str) -> Output {
    Command::new(in_repository("chaos/tools/page.sh")).arg(verb).output().expect("start chaos/tools/page.sh")
}

fn current_nodejs() -> Result<(), needs::Missing> {
    let is_current = run_script("nodejs").status.success();
    is_current.then_some(()).ok_or_else(|| needs::Missing::not_installed("a current Node.js"))
}

/// Runs `chaos/tools/page.sh VERB` and checks that it succeeds.
#[track_caller]
pub fn tools(verb: &str) {
    needs::require_programs(&["npm"]);
    needs::require(current_nodejs());
    let output = run_script(verb);
    assert!(
        output.status.success(),
        "chaos/tools/page.sh {verb}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
}

/// Runs a script as the cluster's administrator against `endpoints`, checks that it succeeds, and returns its output.
#[track_caller]
pub fn drive(farm: &LocalFarm, endpoints: &str, script: &str, arguments: &[&str]) -> String {
    needs::require(needs::program("chromium-browser").or_else(|_| needs::program("chromium")));
    tools("install");
    let (program, context) = (farm.binaries().cli(), farm.admin_context());
    let cli = serde_json::json!([program, "--context", context, "--cluster", endpoints]);
    let mut command = farm.command(Path::new("node"));
    command.arg(in_repository(&format!("node/ui/test/{script}.mjs"))).args(arguments);
    command.env("STRATAVORE_PAGE_CLI", cli.to_string());
    command.envs(PASSED_ON.iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
    let mut nodejs =
        Spawned::start("node", &mut command, &farm.path(&format!("logs/{}.log", script.replace('/', "-"))));
    assert!(nodejs.wait_for(TIMEOUT).success(), "{script}.mjs:\n{}", nodejs.log());
    nodejs.log()
}
