//! The commands that work on machines, through a real, private sshd. The machines are directories of users without
//! root, with a stand-in for systemd. `make demo-install` has the real one.

mod life_cycle;
mod tools;

use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};
use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::ports::Ports;
use stratavore_chaos::ran::{Ran, run};
use stratavore_chaos::spawned::Spawned;
use stratavore_needs as needs;

const AGENT: &str = ".local/bin/stratavore-agent";

struct Machines {
    root: PathBuf,
    _sshd: Spawned,
    farm: LocalFarm,
}

fn script(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, format!("#!/bin/sh\n{text}\n")).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

fn shell(directory: &Path, line: &str) -> String {
    run(Command::new("sh").args(["-ec", line]).current_dir(directory)).ok().stdout
}

impl Machines {
    fn start(farm: LocalFarm, names: &[&str]) -> Self {
        needs::require_programs(&["ssh", "sshd"]);
        let (root, port) = (farm.path("m"), Ports::free().grpc);
        let at = root.display().to_string();
        script(&root.join("login"), include_str!("ssh_install/login.sh"));
        script(&root.join("bin/systemctl"), include_str!("ssh_install/systemctl.sh"));
        script(&root.join("bin/id"), r#"if [ "$1" = -u ]; then echo 1000; else echo tester; fi"#);
        for absent in ["sudo", "loginctl", "journalctl", "dpkg-query", "rpm", "npm"] {
            script(&root.join("bin").join(absent), "exit 1");
        }
        script(&root.join("client/ssh"), &format!(r#"exec /usr/bin/ssh -F {at}/ssh_config "$@""#));
        shell(&root, "for key in host user stranger; do ssh-keygen -q -t ed25519 -N '' -f $key.key; done");
        shell(&root, "echo \"machine $(cat host.key.pub)\" >known_hosts");
        let mut client = "Host unknown\nHostKeyAlias unknown\n".to_owned();
        for name in names {
            fs::create_dir_all(root.join(name).join("it's home")).unwrap();
            client += &format!("Host {name}\nSetEnv MACHINE={name}\nIdentityFile {at}/user.key\n");
        }
        client += &format!(
            "Host *\nHostName 127.0.0.1\nPort {port}\nHostKeyAlias machine\nIdentitiesOnly yes\nIdentityAgent none\n\
             IdentityFile {at}/stranger.key\nUserKnownHostsFile {at}/known_hosts\nGlobalKnownHostsFile /dev/null\n"
        );
        fs::write(root.join("ssh_config"), client).unwrap();
        let server = format!(
            "ListenAddress 127.0.0.1:{port}\nHostKey {at}/host.key\nAuthorizedKeysFile {at}/user.key.pub\nPidFile none\n\
             StrictModes no\nUsePAM no\nMaxStartups 100\nAcceptEnv MACHINE\nForceCommand exec {at}/login {at}\n"
        );
        fs::write(root.join("sshd_config"), server).unwrap();
        // An sshd that root starts insists on this empty directory.
        fs::create_dir_all("/run/sshd").ok();
        let mut sshd = farm.command(&needs::require(needs::program("sshd")));
        sshd.args(["-D", "-e", "-f"]).arg(root.join("sshd_config"));
        let sshd = Spawned::start("sshd", &mut sshd, &root.join("sshd.log"));
        eventually_true("sshd to listen", SOON, || TcpStream::connect(("127.0.0.1", port)).is_ok());
        let machines = Self { root, _sshd: sshd, farm };
        machines.release("1.0.0", "");
        machines
    }

    /// Makes a release of scripts that run `first` and then the real programs. They are longer than a pipe.
    fn release(&self, version: &str, first: &str) -> PathBuf {
        let (directory, binaries) = (self.root.join(version), self.farm.binaries());
        for program in [binaries.cli(), binaries.node(), binaries.agent()] {
            let path = directory.join(format!("stratavore-{version}/bin")).join(program.file_name().unwrap());
            let note = r#"printf '%s\n' "$*" >>"$XDG_RUNTIME_DIR/commands""#;
            script(
                &path,
                &format!("{note}\n{first}\nexec {} \"$@\"\n{}", program.display(), "#\n".repeat(500_000)),
            );
        }
        script(&directory.join(format!("stratavore-{version}/bin/stratavore-setup-host")), "");
        let units = directory.join(format!("stratavore-{version}/share/stratavore/systemd"));
        fs::create_dir_all(&units).unwrap();
        for entry in
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/systemd").read_dir().unwrap().flatten()
        {
            let text = fs::read_to_string(entry.path())
                .unwrap()
                .replace("Description=", &format!("Description={version} "));
            fs::write(units.join(entry.file_name()), text).unwrap();
        }
        let archive = format!("stratavore-{version}-{}-linux.tar.gz", std::env::consts::ARCH);
        shell(
            &directory,
            &format!("tar -czf {archive} stratavore-{version}; sha256sum {archive} >SHA256SUMS"),
        );
        directory
    }

    fn run(&self, command: Command) -> Ran {
        run(&mut self.with_ssh(command))
    }

    fn with_ssh(&self, mut command: Command) -> Command {
        let path = format!("{}:{}", self.root.join("client").display(), std::env::var("PATH").unwrap());
        command.env("PATH", path).env("STRATAVORE_RELEASE", self.root.join("1.0.0"));
        command
    }

    /// As the admin of the farm's own cluster.
    fn cli(&self, arguments: &[&str]) -> Ran {
        self.run(self.farm.cli_command(arguments))
    }

    /// With the current context.
    fn bare(&self, arguments: &[&str]) -> Ran {
        self.run(self.farm.bare_command(arguments))
    }

    fn choose_ports(&self, name: &str) {
        let ports = Ports::free();
        let ports = [
            ("GRPC", ports.grpc),
            ("QUIC", ports.quic),
            ("RAFT", ports.raft),
            ("JOIN", ports.join),
            ("METRICS", ports.metrics),
        ];
        let environment = ports.map(|(name, port)| format!("export STRATAVORE_DAEMON__{name}_PORT={port}\n"));
        fs::write(self.root.join(name).join("environment"), environment.concat()).unwrap();
    }

    fn home(&self, name: &str) -> PathBuf {
        self.root.join(name).join("it's home")
    }

    fn replace_tool(&self, name: &str, tool: &str, text: &str) {
        script(&self.root.join(name).join("bin").join(tool), text);
    }

    fn read(&self, name: &str, file: &str) -> String {
        fs::read_to_string(self.root.join(name).join(file)).unwrap()
    }

    #[track_caller]
    fn is_left_as_it_was(&self, name: &str) {
        eventually_true(&format!("{name} to be empty"), SOON, || {
            self.home(name).read_dir().unwrap().count() == 0
        });
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        for machine in self.root.read_dir().unwrap().flatten() {
            for file in ["stratavored.pid", "stratavore-agent.pid"] {
                let pid = fs::read_to_string(machine.path().join(file)).unwrap_or_default();
                if let Some(pid) = pid.trim().parse().ok().and_then(Pid::from_raw) {
                    kill_process(pid, Signal::KILL).ok();
                }
            }
        }
    }
}

fn results(ran: &Ran) -> Vec<String> {
    let result =
        |item: &serde_json::Value| ["machine", "result"].map(|field| item[field].as_str().unwrap()).join(" ");
    let mut results: Vec<String> = ran.items("MachineList").iter().map(result).collect();
    results.sort();
    results
}

#[test]
fn each_bad_machine_gets_one_message_and_the_others_go_on() {
    let names = ["good", "init", "riscv", "full", "breaks", "foreign", "taken"];
    let mut farm = Plan::default().agents(0).start();
    let data = farm.path("taken");
    farm.join_agent("taken", &data);
    let machines = Machines::start(farm, &names);
    machines.replace_tool("init", "systemctl", "exit 1");
    machines.replace_tool(
        "riscv",
        "uname",
        r#"if [ "$1" = -m ]; then echo riscv64; else /bin/uname "$@"; fi"#,
    );
    machines.replace_tool("full", "df", "echo heading; echo disk 1000 990 10 99% /");
    machines.replace_tool("breaks", "dd", r#"sleep 1; kill -9 "$SESSION"; exec /bin/dd "$@""#);
    let foreign = machines.home("foreign").join(".local/state/stratavore/host");
    fs::create_dir_all(&foreign).unwrap();
    fs::write(foreign.join("agent.json"), r#"{"cluster_id":"theirs","host_id":"h"}"#).unwrap();

    let ran = machines
        .cli(&[&["hosts", "add", "-o", "json", "unknown", "password"][..], &names[..]].concat())
        .exits(1);
    assert!(results(&ran).contains(&"good installed".to_owned()), "{ran}");
    for (name, words) in [
        ("unknown", "host key is unknown"),
        ("password", "password"),
        ("init", "systemd"),
        ("riscv", "riscv64"),
        ("full", "disk is full"),
        ("breaks", "connection broke"),
        ("foreign", "another cluster"),
        ("taken", "name_taken"),
    ] {
        let messages: Vec<_> = ran.stderr.split(&format!("error: {name}: ")).skip(1).collect();
        assert_eq!(messages.len(), 1, "{name}: {ran}");
        let message: Vec<_> = messages[0].lines().take(3).collect();
        assert!(message.concat().contains(words) && message[2].starts_with("next: "), "{name}: {ran}");
    }
    for name in ["init", "riscv", "full", "breaks", "taken"] {
        machines.is_left_as_it_was(name);
    }
    assert!(!machines.home("foreign").join(AGENT).exists());
    machines.farm.await_host("good", "ready");
    let commands = machines.read("good", "commands");
    assert!(commands.contains("--token-file - ") && !commands.contains("svt1."), "{commands}");
}

#[test]
fn bad_arguments_and_a_damaged_release_reach_no_machine() {
    let machines = Machines::start(Plan::default().agents(0).start(), &["one"]);
    for destination in ["-oProxyCommand=true", "one;true", "me@-one"] {
        machines.cli(&["hosts", "add", "--", destination]).exits(2);
    }
    machines.cli(&["hosts", "add", "one", "--release", "nowhere"]).refused(3, &["sha256sums"]);
    assert!(!machines.root.join("one/commands").exists());
    machines.cli(&["hosts", "add", "one", "--name", "'; touch \"$HOME/ran\"; '"]).exits(1);
    shell(&machines.root.join("1.0.0"), "for archive in *.tar.gz; do echo more >>$archive; done");
    machines.cli(&["hosts", "add", "one"]).exits(1).says(&["damaged", "checksum"]);
    machines.is_left_as_it_was("one");
}

#[test]
fn a_cluster_is_created_repaired_and_upgraded() {
    let machines = Machines::start(LocalFarm::empty(), &["node", "one", "two"]);
    machines.choose_ports("node");
    let create = ["cluster", "create", "node", "--advertise", "node=127.0.0.1", "-o", "json"];
    assert_eq!(
        results(&machines.bare(&create).ok().says(&["logged in", "enable-linger"])),
        ["node installed"]
    );
    assert_eq!(results(&machines.bare(&create).ok()), ["node unchanged"]);
    machines
        .bare(&["cluster", "create", "node", "--advertise", "node=127.0.0.2"])
        .exits(5)
        .says(&["cannot advertise"]);
    let add = ["hosts", "add", "one", "two", "-o", "json"];
    assert_eq!(results(&machines.bare(&add).ok()), ["one installed", "two installed"]);
    fs::remove_file(machines.home("two").join(AGENT)).unwrap();
    assert_eq!(results(&machines.bare(&add).ok()), ["one unchanged", "two repaired"]);

    let upgrade = |release: &Path| {
        machines.bare(&["cluster", "upgrade", "--release", release.to_str().unwrap(), "-o", "json"])
    };
    let node = machines.home("node").join(".local/bin/stratavored");
    let before = fs::read(&node).unwrap();
    let ran =
        upgrade(&machines.release("1.0.1", r#"[ "$1" != run ] || exit 1"#)).exits(8).says(&["put back"]);
    assert_eq!(results(&ran), ["node failed", "one not begun", "two not begun"]);
    assert!(fs::read(&node).unwrap() == before, "the earlier program was not put back");
    eventually_true("the node to be back", SOON, || machines.bare(&["hosts"]).code == Some(0));

    let (release, agent) = (machines.release("1.0.2", ""), machines.read("one", "stratavore-agent.pid"));
    let ran = upgrade(&release).ok().says(&["backup: ", "cluster finalize"]);
    assert_eq!(results(&ran), ["node upgraded", "one upgraded", "two upgraded"]);
    let events = machines.bare(&["events", "--since", "0", "--no-follow"]).ok().stdout;
    let last_maintenance = events.lines().rfind(|line| line.contains("cluster.maintenance"));
    assert!(events.contains("for 1200000 ms") && last_maintenance.unwrap().contains("for 0 ms"), "{events}");
    assert!(
        machines.read("one", "it's home/.config/systemd/user/stratavore-agent.service").contains("=1.0.2 ")
    );
    assert_eq!(shell(&machines.root, "find . -name '*.stratavore-old' -o -name '*.unconfirmed'"), "");
    assert_eq!(machines.farm.path("home/.config/stratavore/backups").read_dir().unwrap().count(), 1);
    assert_ne!(machines.read("one", "stratavore-agent.pid"), agent);
    assert_eq!(results(&upgrade(&release).ok()), ["node unchanged", "one unchanged", "two unchanged"]);

    // The hosts are found by their names, but ssh reaches no machine at the node's address.
    fs::remove_file(machines.farm.path("home/.config/stratavore/machines.json")).unwrap();
    upgrade(&release).exits(3).says(&["node 1: cannot reach its machine"]);
    machines.bare(&["cluster", "upgrade", "node", "--release", release.to_str().unwrap(), "--finalize"]).ok();
}
