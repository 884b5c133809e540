//! Runs a copy (a "twin") of a single-node cluster at another address. The original and the copy each consider
//! themselves the only voter, so both become leader.

use std::path::Path;

use crate::ports::Ports;
use crate::ran::{Ran, run};
use crate::spawned::Spawned;

use super::LocalFarm;

/// Another address of this machine; the ports are those of the original.
const ADDRESS: &str = "127.0.0.2";

/// The running copy of the node.
#[derive(Debug)]
pub struct Twin {
    endpoint: String,
    /// Its metrics port on 127.0.0.1.
    pub metrics: u16,
    /// Its process.
    pub process: Spawned,
}

impl LocalFarm {
    /// Stops the first node and starts a copy of it. The caller restarts the original.
    ///
    /// # Panics
    /// When the node does not stop or cannot be copied.
    #[must_use]
    #[track_caller]
    pub fn twin(&mut self) -> Twin {
        self.stop_node_at(0);
        let (copy, metrics) = (self.path("twin"), Ports::free().metrics);
        run(self.command(Path::new("cp")).arg("-r").arg(&self.nodes[0].data).arg(&copy)).ok();
        let mut command = self.command(&self.binaries.node());
        command.args(["run", "--listen", ADDRESS, "--metrics-port", &metrics.to_string()]);
        command.arg("--config").arg(self.configuration()).arg("--data-dir").arg(&copy);
        let process = Spawned::start("twin", &mut command, &self.path("logs/twin.log"));
        Twin { endpoint: format!("{ADDRESS}:{}", self.ports().grpc), metrics, process }
    }
}

impl Twin {
    /// Runs the CLI as the administrator, with this copy as its only endpoint.
    #[must_use]
    #[track_caller]
    pub fn cli(&self, farm: &LocalFarm, arguments: &[&str]) -> Ran {
        let mut command = farm.cli_command_as(&farm.admin_context(), &["--cluster", &self.endpoint]);
        run(command.args(arguments))
    }
}
