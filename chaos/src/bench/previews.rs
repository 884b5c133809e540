//! Measures a Vite application through `stratavore preview`, beside the same application run directly.

use std::cell::Cell;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::page::drive;
use stratavore_chaos::ports::Ports;
use stratavore_chaos::previews::{Visitor, fixture, node_and_modules, serve};
use stratavore_chaos::sessions::SessionFarm;
use stratavore_chaos::spawned::Spawned;

use super::sandbox::{PROJECT, farm, in_turns, start_host};
use crate::bench::{Effort, Figure};

const ROUNDS: u64 = 5;
const MODULES: &str = r#"for n in $(seq 500); do echo "export default '$(seq -s ' ' $n $((n + 400)))';" >m$n.js; echo "import './m$n.js';"; done >main.js
    echo 'window.loadedAt = performance.now();' >>main.js"#;
const VITE: &str = "node_modules/vite/bin/vite.js --host 127.0.0.1 --port";

/// Returns when it has answered with its first page.
fn start_directly(farm: &SessionFarm, node: &Path, port: u16) -> Spawned {
    let mut command = farm.command(node);
    command.args(VITE.split(' ')).arg(port.to_string());
    let server = Spawned::start("vite", &mut command, &farm.path("logs/vite.log"));
    eventually_true("Vite's first page", SOON, || {
        matches!(stratavore_chaos::http::get(port, "/"), Ok((200, _)))
    });
    server
}

/// Makes a result, and times its preview from the start of the command line to the first page.
fn start_preview(farm: &SessionFarm, name: &str) -> Duration {
    drop(farm.launch(PROJECT, &["--name", name, "--from", ".", "--isolation", "sandbox"], &["touch", name]));
    farm.await_session(name, "closed", |session| session["closed"] == true);
    let began = Instant::now();
    let page = Visitor::new(&serve(farm, name)).settle();
    assert!(page.text.contains("/main.js"), "{page:?}");
    began.elapsed()
}

#[must_use]
pub fn run(effort: Effort) -> Vec<Figure> {
    let [installed_node, modules] = node_and_modules();
    // Sandboxes can read neither the user's home nor the farm's directory.
    let tools = tempfile::tempdir_in("/tmp").expect("a directory");
    let dir = tools.path().display();
    let node = tools.path().join("node");
    fs::copy(installed_node, &node).expect("copy Node.js");
    let mut farm = farm();
    farm.environment.push(("STRATAVORE_AGENT__SANDBOX_PATHS".into(), tools.path().into()));
    let setup = format!("cp -R {dir}/node_modules .");
    farm.laptop(&format!(
        "chmod 755 {dir}; cp -R '{}' {dir}; cp -RT '{}' .; {setup}; {MODULES}",
        modules.display(),
        fixture("vite").display()
    ));
    let settings =
        format!("workspace:\n  setup: {setup}\npreview:\n  command: {dir}/node {VITE} $PORT\n  port: 5173\n");
    fs::write(farm.work().join(".stratavore.yaml"), settings).expect("write the settings");
    farm.laptop("git config --global user.name Bench; git config --global user.email bench@example.invalid");
    farm.repository();
    start_host(&mut farm);

    let port = Ports::free().grpc;
    let rounds = effort.seconds(ROUNDS);
    let count = Cell::new(0);
    let directly = || {
        let began = Instant::now();
        let mut server = start_directly(&farm, &node, port);
        let took = began.elapsed();
        server.kill9();
        took
    };
    let (direct_start, preview_start) = in_turns(rounds, directly, || {
        let took = start_preview(&farm, &format!("shop-{}", count.replace(count.get() + 1)));
        farm.cli(&["kill", "all", "--yes", "--force"]).ok();
        took
    });

    start_preview(&farm, "shop");
    let mut server = start_directly(&farm, &node, port);
    let urls = [format!("http://127.0.0.1:{port}/"), serve(&farm, "shop")];
    let printed =
        drive(&farm, &farm.endpoints(), "previews/bench", &[&rounds.to_string(), &urls[0], &urls[1]]);
    server.kill9();
    let [direct_load, preview_load]: [f64; 2] =
        printed.lines().find_map(|line| serde_json::from_str(line).ok()).expect("a line of figures");
    vec![
        Figure::new("reference_vite_start_p50", direct_start, "ms", ""),
        Figure::new("preview_start_added_p50", preview_start - direct_start, "ms", "<= 2000 ms"),
        Figure::new("reference_500_modules_p50", direct_load, "ms", ""),
        Figure::new("preview_500_modules", preview_load / direct_load, "ratio", "<= 1.5"),
    ]
}
