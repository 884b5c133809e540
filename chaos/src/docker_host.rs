//! Adds a host whose agent is an ordinary user's, and offers Docker to sandboxes. Starting it needs root.

use std::path::{Path, PathBuf};

use stratavore_needs as needs;

use crate::sessions::SessionFarm;
use crate::spawned::Spawned;

/// The agent's data directory, on the host's disk.
pub const DATA: &str = "home/tester/data";

/// Joins and boots `host-N`. Each of `more` is a path of this machine, and its place below `/opt` on the host.
pub fn add(farm: &mut SessionFarm, more: &[(PathBuf, &str)]) {
    let stacks = Path::new(env!("CARGO_MANIFEST_DIR")).join("stacks");
    let installed = needs::require(needs::tool("chaos/tools/stacks.sh docker", "stacks/docker/installed"));
    let at = farm.agents.len();
    let name = format!("host-{at}");
    let disk = farm.disk(at);
    farm.join_agent(&name, &disk.join(DATA));
    let mounts = [
        (farm.binaries().agent(), "/opt/bin/stratavore-agent"),
        (stacks.join("plain-docker.sh"), "/opt/bin/plain-docker"),
        (needs::require(needs::program("docker-registry")), "/opt/bin/docker-registry"),
        (installed.with_file_name("tools"), "/opt/tools"),
        (installed.with_file_name("server/registry"), "/opt/registry"),
    ];
    let mut command = farm.command(&stacks.join("host.sh"));
    command.arg(disk).args(mounts.iter().chain(more).map(|(from, to)| format!("{}={to}", from.display())));
    command.args([
        "--",
        "PATH=/opt/bin:/opt/tools/bin:/usr/bin:/bin",
        "STRATAVORE_AGENT__SANDBOX_DOCKER=true",
    ]);
    command.args(["stratavore-agent", "run", "--data-dir", &format!("/{DATA}")]);
    let log = farm.path(&format!("logs/agent-{at}.log"));
    farm.agents[at].process = Some(Spawned::start("host", &mut command, &log));
    farm.await_host(&name, "ready");
}
