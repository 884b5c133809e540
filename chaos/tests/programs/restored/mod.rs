//! What a restored cluster has, and what it may do beside its original.

mod displaced;
mod gate;
mod sessions;

use std::fs;
use std::path::PathBuf;

use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::LocalFarm;
use stratavore_chaos::ports::Ports;
use stratavore_chaos::ran::{Ran, run};
use stratavore_chaos::spawned::Spawned;

use super::roles::words;

/// A second cluster, restored from the farm's file `backup`.
struct Restored {
    data: PathBuf,
    configuration: PathBuf,
    printed: String,
    process: Option<Spawned>,
}

impl Restored {
    fn trial(farm: &LocalFarm, more_configuration: &str) -> Self {
        Self::start(farm, "trial", more_configuration, &["--trial".into()])
    }

    fn plain(farm: &LocalFarm, more_configuration: &str) -> Self {
        let mut flags = Vec::from(["--keep-logins", "--advertise", "127.0.0.1"].map(str::to_owned));
        flags.extend(Ports::free().flags());
        Self::start(farm, "plain", more_configuration, &flags)
    }

    fn start(farm: &LocalFarm, name: &str, more_configuration: &str, flags: &[String]) -> Self {
        let data = farm.path(name);
        let configuration = data.with_extension("yaml");
        fs::write(
            &configuration,
            fs::read_to_string(farm.configuration()).unwrap_or_default() + more_configuration,
        )
        .unwrap();
        let mut restored = Self { data, configuration, printed: String::new(), process: None };
        restored.printed =
            run(restored.command(farm, "restore").arg("--from").arg(farm.path("backup")).args(flags))
                .ok()
                .stdout;
        restored.restart(farm);
        restored
    }

    fn command(&self, farm: &LocalFarm, what: &str) -> std::process::Command {
        let mut command = farm.command(&farm.binaries().node());
        command.args([what, "--config"]).arg(&self.configuration).arg("--data-dir").arg(&self.data);
        command
    }

    fn restart(&mut self, farm: &LocalFarm) {
        self.process.iter_mut().for_each(Spawned::kill9);
        self.process =
            Some(Spawned::start("restored", &mut self.command(farm, "run"), &farm.path("logs/restored.log")));
        eventually_true("the restored node", SOON, || self.cli(farm, "projects").code == Some(0));
    }

    fn cli(&self, farm: &LocalFarm, line: &str) -> Ran {
        run(&mut farm.cli_command_as(&self.data.join("admin.yaml"), &words(line)))
    }
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in:\n{text}");
}
