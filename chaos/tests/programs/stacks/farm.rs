//! A farm whose host agents are an ordinary user's, with nginx as `listed.test` and one of the projects on the laptop.

use std::ffi::OsString;
use std::fs;
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;

use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::Plan;
use stratavore_chaos::ran::run;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_chaos::spawned::Spawned;
use stratavore_needs as needs;

use crate::roles::words;

const AGENT: &str = "/opt/host/bin/stratavore-agent";
const DATA: &str = "home/tester/data";
const PATH: &str = "/home/tester/.cargo/bin:/opt/tools/bin:/opt/host/bin:/usr/local/bin:/usr/bin:/bin";
const STORAGE: &str = r#"[storage]
driver = "overlay"
graphroot = "/home/tester/.local/share/containers/storage"
[storage.options]
additionalimagestores = ["/home/images"]
"#;

/// An image with the matching tools for hosts, from `chaos/tools/stacks.sh`.
#[derive(Clone, Copy)]
pub(crate) enum Toolset {
    Node,
    Languages,
    Docker,
}

impl Toolset {
    fn name(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Languages => "languages",
            Self::Docker => "docker",
        }
    }

    pub(super) fn image(self) -> String {
        format!("localhost/{}:1", self.name())
    }

    pub(crate) fn path(self, part: &str) -> PathBuf {
        let stamp = needs::tool("an image of AREA=stacks", format!("stacks/{}/installed", self.name()));
        needs::require(stamp).with_file_name(part)
    }
}

pub(super) struct Farm {
    farm: SessionFarm,
    toolset: Toolset,
    registry: Ipv4Addr,
}

impl std::ops::Deref for Farm {
    type Target = SessionFarm;

    fn deref(&self) -> &SessionFarm {
        &self.farm
    }
}

impl Farm {
    /// Has one host. `project` is a directory of `chaos/stacks/projects`, and `registry` a kind that `registry.sh` knows.
    pub(super) fn start(toolset: Toolset, project: &str, registry: &str) -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            needs::not_tested("making a user for rootless podman needs root");
            return None;
        }
        needs::require(needs::namespaces());
        needs::require_programs(&["bwrap", "podman", "runc", "newuidmap", "setpriv", "nginx", "nft", "ip"]);
        // The ports are fixed, so tests that share a network need different addresses.
        let [_, high, middle, low] = std::process::id().to_be_bytes();
        let address = Ipv4Addr::new(127, high + 1, middle, low);
        // `SessionFarm::start` would make the stub the HTTPS proxy of every runner.
        let farm = SessionFarm::around(Plan::default().agents(0).start());
        let mut farm = Self { farm, toolset, registry: address };
        farm.start_registry(registry);
        farm.add_host();
        farm.project("web");
        farm.cli(&words("projects set web --allow listed.test")).ok();
        run(Command::new("cp").arg("-RT").arg(fixture("projects").join(project)).arg(farm.work())).ok();
        farm.laptop(
            "git config --global user.name Tester; git config --global user.email tester@example.invalid",
        );
        farm.repository();
        Some(farm)
    }

    fn start_registry(&self, kind: &str) {
        let mut command = self.command(&fixture("registry.sh"));
        command.arg(kind).arg(self.path("registry")).arg(self.registry.to_string());
        command.arg(self.toolset.path("server"));
        let mut nginx = Spawned::start("nginx", &mut command, &self.path("logs/nginx.log"));
        eventually_true("nginx to listen", TIMEOUT, || {
            assert!(nginx.ended().is_none(), "{}", nginx.log());
            TcpStream::connect((self.registry, 443)).is_ok()
        });
    }

    /// How often nginx has delivered the archive of the package `tiny`.
    pub(super) fn downloads(&self) -> usize {
        let endings = [".crate", ".deb", ".gem", ".jar", ".tgz", ".whl", ".zip"];
        let log = fs::read_to_string(self.path("registry/access.log")).unwrap();
        log.lines()
            .filter(|line| line.starts_with("200 ") && line.contains("/tiny"))
            .filter(|line| endings.iter().any(|ending| line.ends_with(ending)))
            .count()
    }

    /// How often the registry has delivered a part of an image.
    pub(super) fn pulls(&self) -> usize {
        fs::read_to_string(self.path("registry/access.log")).unwrap().matches("/blobs/").count()
    }

    /// The data directory of host-0.
    pub(super) fn data(&self) -> PathBuf {
        self.disk(0).join(DATA)
    }

    /// Runs a script in the home of host-0, as its user.
    #[track_caller]
    pub(super) fn on_host(&self, script: &str) -> String {
        let id = stratavore_chaos::farm::text(
            &self.launch("web", &words("--no-tty --workdir /home/tester"), &["sh", "-ec", script]),
            "id",
        );
        drop(self.cli(&["wait", &id]));
        let logs = self.cli(&["logs", &id]).ok();
        assert_eq!(self.runner(&id)["exit"]["code"], 0, "{logs}");
        logs.stdout
    }

    pub(super) fn write(&self, name: &str, content: &str) {
        write(&self.work().join(name), content);
    }

    /// Joins and boots `host-N`.
    pub(super) fn add_host(&mut self) {
        let at = self.agents.len();
        let name = format!("host-{at}");
        let disk = self.disk(at);
        write(&disk.join("etc/hosts"), &format!("127.0.0.1 localhost\n{} listed.test\n", self.registry));
        write(&disk.join("etc/resolv.conf"), &format!("nameserver {}\n", self.registry));
        write(&disk.join("home/tester/.config/containers/storage.conf"), STORAGE);
        self.farm.join_agent(&name, &disk.join(DATA));

        let mut command = self.command(&fixture("host.sh"));
        command.arg(&disk).args([
            mount(&self.binaries().agent(), AGENT),
            mount(&self.toolset.path("tools"), "/opt/tools"),
            mount(&self.toolset.path("images"), "/home/images"),
        ]);
        match self.toolset {
            // The machine's may lie in root's home.
            Toolset::Node => {
                command.arg(mount(&printed_path("node", "-p process.execPath"), "/opt/host/bin/node"))
            }
            Toolset::Languages => command.args(install_rustup(&disk)),
            Toolset::Docker => command.args([
                mount(&printed_path("node", "-p process.execPath"), "/opt/host/bin/node"),
                mount(&fixture("plain-docker.sh"), "/opt/host/bin/plain-docker"),
                mount(&needs::require(needs::program("docker-registry")), "/opt/host/bin/docker-registry"),
                mount(&self.toolset.path("server/registry"), "/opt/registry"),
            ]),
        };
        command.args(["--", &format!("PATH={PATH}"), "STRATAVORE_AGENT__PROGRAMS=git"]);
        command.arg(format!("STRATAVORE_AGENT__EGRESS_PRIVATE={}", self.registry));
        if matches!(self.toolset, Toolset::Docker) {
            command.args([
                "STRATAVORE_AGENT__SANDBOX_DOCKER=true",
                "SSL_CERT_FILE=/opt/tools/ca.pem",
                "NODE_EXTRA_CA_CERTS=/opt/tools/ca.pem",
            ]);
        }
        command.args([AGENT, "run", "--data-dir", &format!("/{DATA}")]);
        let log = self.path(&format!("logs/agent-{at}.log"));
        self.farm.agents[at].process = Some(Spawned::start("host", &mut command, &log));
        self.await_host(&name, "ready");
    }
}

/// Lays out this machine's Rust in the user's home, as rustup's installer does, and returns the mounts for it.
fn install_rustup(disk: &Path) -> [OsString; 2] {
    let home = disk.join("home/tester");
    let toolchain = format!("stable-{}-unknown-linux-gnu", std::env::consts::ARCH);
    write(
        &home.join(".rustup/settings.toml"),
        &format!("version = \"12\"\ndefault_toolchain = \"{toolchain}\"\n"),
    );
    let bin = home.join(".cargo/bin");
    fs::create_dir_all(&bin).unwrap();
    for name in ["cargo", "rustc", "rustdoc"] {
        std::os::unix::fs::symlink("rustup", bin.join(name)).unwrap();
    }
    [
        mount(&needs::require(needs::program("rustup")), "/home/tester/.cargo/bin/rustup"),
        mount(
            &printed_path("rustc", "--print sysroot"),
            &format!("/home/tester/.rustup/toolchains/{toolchain}"),
        ),
    ]
}

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("stacks").join(name)
}

/// An argument of `host.sh`.
fn mount(from: &Path, to: &str) -> OsString {
    [from.as_os_str(), "=".as_ref(), to.as_ref()].into_iter().collect()
}

fn printed_path(program: &str, arguments: &str) -> PathBuf {
    run(Command::new(program).args(words(arguments))).ok().stdout.trim().into()
}

fn write(path: &Path, content: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}
