//! Measures what a database server adds to the warm start of a sandbox, beside a start without one. The two take turns.

use std::net::TcpListener;
use std::process::Command;
use std::time::{Duration, SystemTime};

use stratavore_chaos::samples::median;
use stratavore_chaos::sessions::SessionFarm;
use stratavore_chaos::spawned::Spawned;
use stratavore_needs as needs;

use super::sandbox::{NOW, PROJECT, farm, since, start_host};
use crate::bench::Figure;

/// A sandbox's own loopback is 127.0.0.1, which does not go through the proxy.
const CHANNEL: &str = "127.0.0.2";
const STARTS: usize = 9;
/// Each has its name, its services and the aim for what it adds.
const CASES: [(&str, &str, &str); 4] = [
    ("none", "", ""),
    ("postgres", "postgres: 16", "<= 2"),
    ("redis", "redis: 7", ""),
    ("mysql", "mysql: 8", ""),
];

/// From the start of the command line to that of the session's command.
fn start(farm: &SessionFarm, services: &str) -> Duration {
    let services = if services.is_empty() { String::new() } else { format!(", services: {{{services}}}") };
    let file = format!("workspace: {{setup: 'true'{services}}}");
    std::fs::write(farm.work().join(".stratavore.yaml"), file).expect("write the project file");
    let began = SystemTime::now();
    let runner = farm.launch(
        PROJECT,
        &["--from", ".", "--isolation", "sandbox"],
        &["sh", "-c", &format!("{NOW} >stamp")],
    );
    let name = stratavore_chaos::farm::text(&runner, "name");
    let result = farm.cli(&["wait", &name]).ok().stdout;
    assert!(!result.contains("incomplete setup"), "{result}");
    since(began, &farm.beside(&name, "cat stamp"))
}

#[must_use]
pub fn run() -> Vec<Figure> {
    let Ok(stamp) = needs::tool("the channel of database servers", "servers/installed") else {
        eprintln!("going on without database servers");
        return Vec::new();
    };
    let mut farm = farm();
    let port = TcpListener::bind((CHANNEL, 0))
        .and_then(|listener| listener.local_addr())
        .expect("a free port")
        .port()
        .to_string();
    let mut server = Command::new("python3");
    server.args(["-m", "http.server", "--bind", CHANNEL, &port, "--directory"]).arg(stamp.with_file_name(""));
    let _server = Spawned::start("channel", &mut server, &farm.path("logs/channel"));
    farm.environment.push(("STRATAVORE_AGENT__EGRESS_PRIVATE".into(), CHANNEL.into()));
    start_host(&mut farm);
    farm.cli(&["projects", "set", PROJECT, "--allow", &format!("{CHANNEL}:{port}")]).ok();
    farm.cli(&["secrets", "set", "--plain", &format!("MAMBA_CHANNEL_ALIAS=http://{CHANNEL}:{port}")]).ok();
    let mut times = CASES.map(|_| Vec::new());
    for round in 0..=STARTS {
        for ((_, services, _), times) in CASES.iter().zip(&mut times) {
            // The first start builds the environment.
            let seconds = start(&farm, services).as_secs_f64();
            if round > 0 {
                times.push(seconds);
            }
        }
    }
    let medians = times.map(median);
    let added = CASES.iter().zip(medians).skip(1);
    let added = added.map(|((name, _, aim), time)| {
        Figure::new(format!("servers_{name}_added"), time - medians[0], "s", aim)
    });
    [Figure::new("servers_start_without", medians[0], "s", "")].into_iter().chain(added).collect()
}
