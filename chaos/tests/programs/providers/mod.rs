//! Model providers: setting one up, using it with each coding agent, and where keys go.

mod agents;
mod keys;
mod records;
mod setup;

use std::path::Path;

use stratavore_chaos::farm::Plan;
use stratavore_chaos::ran::{Ran, run};
use stratavore_chaos::sessions::SessionFarm;

use super::roles::words;

const KEY: &str = "made-up-key-of-the-provider";

fn farm() -> SessionFarm {
    stratavore_needs::require_programs(&["bwrap", "curl"]);
    // Without the fixes under test, OpenCode would contact a hosted service.
    let interfaces = std::fs::read_to_string("/proc/self/net/route").unwrap();
    assert!(
        interfaces.lines().count() <= 1,
        "run this through `make test`, in a network namespace with only loopback"
    );
    let farm = SessionFarm::without_logins(Plan::default());
    farm.repository();
    farm.laptop("echo 'project: {name: web}' >.stratavore.yaml");
    farm
}

/// Runs a command with `key` on its stdin, as the admin or as the person with this context file.
fn with_key(farm: &SessionFarm, person: Option<&Path>, line: &str, key: &str) -> Ran {
    let cli =
        person.map_or_else(|| farm.cli_command(&words(line)), |file| farm.cli_command_as(file, &words(line)));
    let mut shell = farm.command(Path::new("sh"));
    shell.envs(cli.get_envs().filter_map(|(name, value)| Some((name, value?))));
    run(shell.args(["-c", r#"echo "$0" | "$@""#, key]).arg(cli.get_program()).args(cli.get_args()))
}
