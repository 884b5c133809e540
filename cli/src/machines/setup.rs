//! `hosts setup`: installs what the host agents of this machine lack, and restarts them. It is the command that `doctor` prints.
//!
//! It calls sudo itself and passes its scripts on standard input, so nothing of Stratavore has to be on root's `PATH`.

use std::io::{self, Write};
use std::process::{Command, ExitCode, Stdio};

use clap::Args;
use clap::builder::PossibleValuesParser;
use stratavore_adapter::CODING_AGENTS;

use super::ssh::assignments;
use super::units::SETUP_SCRIPT;
use crate::app::App;
use crate::cmd::doctor;
use crate::context::LOCAL;
use crate::errors::{Exit, Failure, OK, Result};
use crate::local::record::LocalClusterRecord;
use crate::local::{Layout, docker, reports, start};
use crate::view;

const SCRIPT: &str = concat!(include_str!("scripts/packages.sh"), include_str!("scripts/setup.sh"));
const UNIT: &str = "stratavore-agent";

#[derive(Debug, Clone, Args)]
pub(crate) struct SetupArgs {
    /// Also install these programs where they are missing.
    #[arg(long, value_name = "PROGRAM", value_delimiter = ',', value_parser = installable())]
    install: Vec<String>,
    /// Also install Docker, and offer sandboxes an engine. That exposes more of the kernel to them.
    #[arg(long)]
    docker: bool,
}

/// Each program with its package.
fn from_npm() -> impl Iterator<Item = (&'static str, &'static str)> {
    let agents = CODING_AGENTS.iter();
    let agents =
        agents.filter_map(|agent| Some((agent.program, agent.install.strip_prefix("npm install -g ")?)));
    std::iter::once(("devcontainer", "@devcontainers/cli")).chain(agents)
}

fn installable() -> PossibleValuesParser {
    PossibleValuesParser::new(["podman", "git-lfs"].into_iter().chain(from_npm().map(|(program, _)| program)))
}

pub(crate) async fn run(app: &App, args: SetupArgs) -> Result<ExitCode> {
    let layout = Layout::for_current_user()?;
    let has_local_cluster = LocalClusterRecord::load(&layout)?.is_some();
    let has_user_service = systemctl(&["--user", "is-active", "--quiet", UNIT]);
    let npm = from_npm().filter(|(program, _)| args.install.iter().any(|wanted| wanted == program));
    let flag = |is_set: bool| if is_set { "yes" } else { "" };
    let variables = assignments(&[
        ("wanted", &args.install.join(" ")),
        ("from_npm", &Vec::from_iter(npm.map(|(program, package)| format!("{program}={package}"))).join(" ")),
        ("docker", flag(args.docker)),
        ("has_own_agent", flag(has_local_cluster || has_user_service)),
        ("setup", SETUP_SCRIPT),
    ]);
    // What did succeed counts only after a restart, too.
    let is_complete = run_as_root(&format!("{{\n{variables}{SCRIPT}}} </dev/null >&2\n"))?;
    if has_user_service {
        restart_user_service(args.docker)?;
    }
    let mut lacks_sandbox = false;
    if let Some(record) = LocalClusterRecord::load(&layout)? {
        let _lock = layout.lock()?;
        if args.docker {
            docker::store(&layout, true)?;
        }
        if record.live_supervisor().is_some() {
            let app = App::new(app.globals.with_context(LOCAL));
            docker::stop_host_agents(&layout).await?;
            // It starts them without its usual pause.
            start::ensure_supervisor(&layout, &record).await?;
            let hosts = Box::pin(reports::current_hosts(&app, &layout, |_| true)).await?;
            view::print_message("restarted: the local cluster's host agents; their runners keep running");
            lacks_sandbox = doctor::warn_of_missing_sandbox(&app, &hosts);
        }
    }
    if is_complete && !lacks_sandbox {
        return OK;
    }
    Err(Failure::new(Exit::Generic, "this machine is not completely set up")
        .cause("the lines above say what has failed")
        .advise("remove the cause, and run this command again"))
}

/// Returns whether the script has succeeded.
fn run_as_root(script: &str) -> Result<bool> {
    let mut command = Command::new("/bin/sh");
    if !rustix::process::geteuid().is_root() {
        view::print_message("sudo is needed to install packages and to let bubblewrap make namespaces");
        command = Command::new("sudo");
        command.arg("/bin/sh");
    }
    let mut child = command.arg("-s").stdin(Stdio::piped()).spawn().map_err(|error| {
        Failure::new(Exit::Permission, "cannot become root")
            .cause(format!("sudo: {error}"))
            .advise("run this command as root, and then restart the host agent")
    })?;
    // A sudo that refuses reads nothing, and says why.
    child.stdin.take().map(|mut input| input.write_all(script.as_bytes()));
    Ok(child.wait()?.success())
}

fn systemctl(arguments: &[&str]) -> bool {
    let mut command = Command::new("systemctl");
    command.args(arguments).stdin(Stdio::null()).output().is_ok_and(|output| output.status.success())
}

fn restart_user_service(offers_docker: bool) -> Result<()> {
    if offers_docker {
        let units =
            stratavore_settings::dirs::config_dir().map_err(io::Error::other)?.with_file_name("systemd");
        let file = units.join(format!("user/{UNIT}.service.d/docker.conf"));
        let text = "[Service]\nEnvironment=STRATAVORE_AGENT__SANDBOX_DOCKER=true\n";
        stratavore_settings::write::replace_private(&file, text.as_bytes())?;
        view::print_message(&format!(
            "installed: {}, which offers sandboxes a rootless Docker engine",
            file.display()
        ));
    }
    if !(systemctl(&["--user", "daemon-reload"]) && systemctl(&["--user", "restart", UNIT])) {
        return Err(Failure::new(Exit::Generic, "cannot restart your host agent")
            .cause("systemctl has failed")
            .advise(format!("systemctl --user status {UNIT}")));
    }
    view::print_message(&format!("restarted: your service {UNIT}; its runners keep running"));
    Ok(())
}
