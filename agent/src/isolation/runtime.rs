//! The program that runs containers: podman, or Docker where only that exists.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::fs::Access;
use serde::{Deserialize, Serialize};
use stratavore_settings::subordinate;

use super::bubblewrap::Mount;
use super::container::Ids;
use super::find_program;
use super::sandbox::OWN_PROGRAM;
use super::setup::Layer;

/// Enough for root in a container to install packages.
const CAPABILITIES: [&str; 8] =
    ["NET_BIND_SERVICE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "SETGID", "SETUID"];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Runtime {
    pub(super) program: PathBuf,
    pub(super) is_docker: bool,
    /// The limits of the runner, or 0.
    #[serde(default)]
    cpu_milli: u32,
    #[serde(default)]
    memory_bytes: u64,
}

pub(super) struct Container<'a> {
    pub(super) image: &'a str,
    pub(super) name: &'a str,
    /// Marks a container of this host agent that is removed at its end. One without it stays.
    pub(super) label: Option<String>,
    /// Of its programs. Its first process is root.
    pub(super) ids: Ids,
    pub(super) mounts: &'a [Mount],
    pub(super) layers: &'a [Layer],
    /// The namespace to join, in place of an empty one.
    pub(super) network: Option<PathBuf>,
}

impl Runtime {
    /// Follows the setting `container_runtime`. The error is as in [`super::offer::Offer`].
    pub(super) fn find(setting: &str) -> Result<Self, &'static str> {
        let docker = || find_program("docker").filter(|_| has_docker_socket());
        let program = match setting.trim() {
            "" => find_program("podman").or_else(docker),
            name => find_program(name),
        };
        let program = program.ok_or("runtime")?;
        let runtime = Self { is_docker: program.ends_with("docker"), program, cpu_milli: 0, memory_bytes: 0 };
        runtime.is_rootless().then(check_subordinate_ids).transpose()?;
        Ok(runtime)
    }

    pub(crate) fn with_limits(self, cpu_milli: u32, memory_bytes: u64) -> Self {
        Self { cpu_milli, memory_bytes, ..self }
    }

    pub(super) fn is_rootless(&self) -> bool {
        !self.is_docker && !rustix::process::geteuid().is_root()
    }

    pub(super) fn name(&self) -> &'static str {
        if self.is_docker { "docker" } else { "podman" }
    }

    /// Options before every subcommand. Without systemd's help, a rootless container stays in the runner's cgroup.
    pub(super) fn global_options(&self) -> Option<&'static str> {
        self.is_rootless().then_some("--cgroup-manager=cgroupfs")
    }

    /// The runtime never gets the variables of the launch, which hold its secrets.
    pub(super) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(self.global_options()).args(arguments).stdin(Stdio::null());
        super::environment::remove_given(&mut command);
        command
    }

    /// Returns stdout. The error is what the runtime has said.
    pub(super) fn output(&self, arguments: &[&str]) -> std::io::Result<String> {
        let output = self.command(arguments).output()?;
        if !output.status.success() {
            return Err(std::io::Error::other(String::from_utf8_lossy(&output.stderr).trim()));
        }
        Ok(String::from_utf8_lossy(&output.stdout).into())
    }

    /// The subcommand `run`. To join a network itself, podman would change settings of it, which a container with other ids may not.
    fn run_in(&self, network: Option<PathBuf>) -> Command {
        const CPUS: &str = "/sys/devices/system/cpu";
        let Some(network) = network else { return self.command(&["run", "--network=none"]) };
        let mut command = self.command(&["unshare", "nsenter", &format!("--net={}", network.display())]);
        command.arg(&self.program).args(self.global_options()).args(["run", "--network=host"]);
        // It would have all of the host's.
        command.args(["--tmpfs=/sys:notmpcopyup", &format!("--volume={CPUS}:{CPUS}:ro")]);
        command
    }

    /// Runs this program with `arguments` as the first process of a container.
    pub(super) fn run_command(&self, container: Container<'_>, arguments: &[&str]) -> Command {
        let Container { image, name, label, ids, mounts, layers, network } = container;
        let mut command = self.run_in(network);
        command.args(["--pull=never", "--init=false", "--sig-proxy=false"]);
        command.args([
            "--no-healthcheck",
            "--workdir=/",
            "--shm-size=1g",
            "--name",
            name,
            "--user=0:0",
            "--cap-drop=ALL",
        ]);
        command
            .args(label.iter().flat_map(|label| ["--rm", "--label", label]))
            .arg("--security-opt=label=disable");
        if self.is_docker || ids == Ids::default() {
            command.arg("--security-opt=no-new-privileges");
        } else {
            command.args(map_to_own_user("uidmap", ids.uid)).args(map_to_own_user("gidmap", ids.gid));
        }
        command.arg(format!("--hostname={}", super::name_files::hostname()));
        command.args(CAPABILITIES.map(|name| format!("--cap-add={name}")));
        if !self.is_docker {
            command.args(["--http-proxy=false", "--image-volume=ignore", "--systemd=false"]);
        }
        command.args(
            fs::read_to_string("/proc/self/oom_score_adj")
                .map(|score| format!("--oom-score-adj={}", score.trim())),
        );
        if !self.is_rootless() {
            let memory = ["memory", "memory-swap"].map(|option| format!("--{option}={}", self.memory_bytes));
            command.args(memory.iter().filter(|_| self.memory_bytes > 0));
            command
                .args((self.cpu_milli > 0).then(|| format!("--cpus={}", f64::from(self.cpu_milli) / 1000.0)));
        }
        for Mount { from, to, is_writable } in mounts {
            command.arg(format!(
                "--volume={}:{}:{}",
                from.display(),
                to.display(),
                if *is_writable { "rw" } else { "ro" }
            ));
        }
        for layer in layers {
            let [lower, to, upper, work] =
                [&layer.lower, &layer.to, &layer.upper, &layer.work].map(|dir| dir.display());
            command.arg(format!("--volume={lower}:{to}:O,upperdir={upper},workdir={work}"));
        }
        command.args(["--entrypoint", OWN_PROGRAM, image]).args(arguments).process_group(0);
        command
    }

    /// Makes an image of a container's own files.
    pub(super) fn commit(&self, container: &str, image: &str) -> Result<(), super::Error> {
        super::images::run_with_progress(self.command(&["commit", "--pause=false", container, image]))
            .map_err(super::Error::Commit)
    }
}

/// The options that give `id` the place which the container's root has otherwise, where it is the host agent's user.
fn map_to_own_user(option: &str, id: u32) -> impl Iterator<Item = String> {
    let ranges = [(0, 1, id), (id, 0, 1), (id + 1, id + 1, u32::from(u16::MAX).saturating_sub(id))];
    ranges
        .into_iter()
        .filter(|(.., count)| *count > 0)
        .map(move |(inner, outer, count)| format!("--{option}={inner}:{outer}:{count}"))
}

fn has_docker_socket() -> bool {
    let host = std::env::var("DOCKER_HOST").unwrap_or_else(|_| "unix:///var/run/docker.sock".into());
    host.strip_prefix("unix://").is_some_and(|path| rustix::fs::access(path, Access::WRITE_OK).is_ok())
}

/// Whether this user can give containers their ids. The error is as in [`super::offer::Offer`].
pub(super) fn check_subordinate_ids() -> Result<(), &'static str> {
    let needs_helper = !rustix::process::geteuid().is_root();
    if subordinate::ranges("/etc/subuid").is_empty() || (needs_helper && find_program("newuidmap").is_none())
    {
        Err("subuids")
    } else if needs_helper && rustix::thread::no_new_privs() == Ok(true) {
        Err("privileges")
    } else {
        Ok(())
    }
}

/// Moves a container's first process into the cgroups of this one, so that the runner's limits, its count of OOM kills and its
/// fence apply as to any runner. That takes root's rights. Without them, the runtime's own limits hold.
pub(super) fn adopt_into_own_cgroups(pid: i32) {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    for (controllers, path) in groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/")) {
        let hierarchies: &[&str] = match controllers {
            "" => &["unified", ""],
            "memory" | "cpu" | "cpu,cpuacct" | "pids" => &[controllers],
            _ => &[],
        };
        // A runner's cgroup is named after it. In any other, the container would lose the limits that the runtime has set.
        let is_runners = std::env::var("STRATAVORE_RUNNER_ID").is_ok_and(|id| path.contains(&id));
        let mut files = hierarchies
            .iter()
            .map(|name| Path::new("/sys/fs/cgroup").join(name).join(path).join("cgroup.procs"));
        if let Some(file) = files.find(|file| is_runners && file.exists()) {
            fs::write(file, pid.to_string()).ok();
        }
    }
}
