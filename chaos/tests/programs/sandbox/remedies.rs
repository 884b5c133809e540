//! Runs the commands that `doctor`, `up` and `run` print, as they are printed, on the made-up machine of `remedies.sh`.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use stratavore_chaos::binaries::Binaries;
use stratavore_chaos::eventually::eventually;
use stratavore_chaos::ran::{Ran, run};
use stratavore_chaos::sessions::TIMEOUT;
use stratavore_needs as needs;

const HOME: &str = "/run/home/person";

/// A way to install Stratavore.
struct Installation {
    place: &'static str,
    /// What the person types for the program, in the source tree.
    cli: &'static str,
    package_manager: &'static str,
}

const MAKE_UP: Installation = Installation {
    place: "/run/home/person/stratavore/target/release",
    cli: "target/release/stratavore",
    package_manager: "apt-get",
};
const CARGO_INSTALL: Installation =
    Installation { place: "/run/home/person/.cargo/bin", cli: "stratavore", package_manager: "dnf" };
const PACKAGE: Installation =
    Installation { place: "/usr/bin", cli: "stratavore", package_manager: "apt-get" };

struct Machine {
    namespaces: Child,
    cli: &'static str,
}

impl Machine {
    fn boot(installation: &Installation) -> Self {
        needs::require(needs::namespaces());
        needs::require_programs(&["bwrap", "ip", "nsenter"]);
        let chaos = Path::new(env!("CARGO_MANIFEST_DIR"));
        let mut command = Command::new("unshare");
        command.args([
            "--map-root-user",
            "--mount",
            "--net",
            "--pid",
            "--fork",
            "--kill-child",
            "--mount-proc",
            "sh",
        ]);
        command.arg(chaos.join("tests/programs/sandbox/remedies.sh")).arg(Binaries::directory());
        command.args([installation.place, installation.package_manager]).arg(chaos.join("../Makefile"));
        let mut namespaces = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(namespaces.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let machine = Self { namespaces, cli: installation.cli };
        assert_eq!(line, "ready\n");
        machine
    }

    /// Runs a line as an ordinary user with a clean `PATH`.
    #[track_caller]
    fn shell(&self, line: &str) -> Ran {
        let mut command = Command::new("nsenter");
        let dir = format!("/proc/{}/ns", self.namespaces.id());
        command.args(
            [("user", "user"), ("mount", "mnt"), ("net", "net"), ("pid", "pid_for_children")]
                .map(|(option, file)| format!("--{option}={dir}/{file}")),
        );
        command.args(["--preserve-credentials", "/usr/bin/unshare", "--map-user=1000", "--map-group=1000"]);
        command.args(["/usr/bin/env", "-i", "-C", &format!("{HOME}/stratavore"), &format!("HOME={HOME}")]);
        run(command.arg(format!("PATH={HOME}/.cargo/bin:/usr/local/bin:/usr/bin")).args(["sh", "-ec", line]))
    }

    #[track_caller]
    fn cli(&self, arguments: &str) -> Ran {
        self.shell(&format!("{} {arguments}", self.cli))
    }

    /// Starts the session `web-1` in a sandbox.
    #[track_caller]
    fn start_sandbox(&self) {
        self.cli(&format!("new web --path {HOME}/stratavore")).ok();
        self.cli("launch web -d --name web-1 --isolation sandbox --workspace scratch -- sleep 3000").ok();
        eventually("the sandbox", TIMEOUT, || {
            let ran = self.cli("sessions show web-1 -o json").ok();
            if ran.items("SessionList")[0]["state"] == "running" { Ok(()) } else { Err(ran) }
        });
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.namespaces.stdin.take();
        self.namespaces.wait().ok();
    }
}

/// What stands in backticks in the lines that contain `marker`.
fn commands_in<'a>(text: &'a str, marker: &str) -> Vec<&'a str> {
    let lines = text.lines().filter(|line| line.contains(marker));
    lines.flat_map(|line| line.split('`').skip(1).step_by(2)).collect()
}

#[test]
fn the_quick_start_needs_one_printed_command_where_apparmor_restricts_namespaces() {
    let machine = Machine::boot(&MAKE_UP);
    let up = machine.cli("up --nodes 3 --agents 2").ok().says(&["bubblewrap was not installed"]);
    let [remedy] = commands_in(&up.stderr, "warning: coding agents need a sandbox")[..] else {
        panic!("{up}")
    };

    // What the package manager says is shown.
    machine.shell("mv /run/packages/bubblewrap /run/withdrawn").ok();
    machine.shell(remedy).exits(1).says(&["there is no package bubblewrap", "bubblewrap was not installed"]);
    machine.shell("mv /run/withdrawn /run/packages/bubblewrap").ok();

    machine.shell(remedy).ok().says(&["installing bubblewrap", "apparmor.d/stratavore-bwrap"]);
    let checked = machine.cli("doctor").ok();
    assert_eq!(checked.stdout.matches("isolation: process, sandbox").count(), 2, "{checked}");
    machine.start_sandbox();
    assert_eq!(machine.cli("exec web-1 -- id -un").ok().stdout, "agent\n");
}

#[test]
fn up_doctor_and_run_show_what_bubblewrap_says_and_name_no_journal() {
    let machine = Machine::boot(&CARGO_INSTALL);
    machine
        .shell("git init -q; git add .; git -c user.name=a -c user.email=a@example.invalid commit -qm first")
        .ok();
    for (script, parts) in [
        (
            "cat /run/packages/bubblewrap/bwrap",
            ["AppArmor", "(bwrap: setting up uid map: Permission denied)", "`stratavore hosts setup`"],
        ),
        (
            "printf '#!/bin/sh\\necho bubblewrap 0.4.0'",
            ["version 0.5 or later", "(bubblewrap 0.4.0)", "newer bubblewrap"],
        ),
        (
            "printf '#!/bin/sh\\necho bwrap: it is odd >&2; exit 1'",
            ["has failed", "(bwrap: it is odd)", "/local/log"],
        ),
    ] {
        machine.shell(&format!("{script} >/usr/bin/bwrap; chmod 755 /usr/bin/bwrap")).ok();
        let (up, doctor, refusal) =
            (machine.cli("up").ok(), machine.cli("doctor"), machine.cli("run hello").exits(5));
        for said in [up.stderr, doctor.stdout, refusal.stderr] {
            assert!(
                parts.iter().all(|part| said.contains(part)) && !said.contains("journalctl"),
                "{parts:?}: {said}"
            );
        }
        machine.cli("down").ok();
    }
}

/// The words in capitals. The names of what would be removed or continued are unknown to the cluster.
const VALUES: [(&str, &str); 7] = [
    ("NAME", "unknown"),
    ("HOST", "unknown"),
    ("ID", "9"),
    ("AGENT", "claude"),
    ("SECRET", "ANTHROPIC_API_KEY"),
    ("URL", "unknown.json"),
    ("FILE", "unknown.yaml"),
];

fn every_remedy_works(machine: &Machine) {
    machine.cli("up").ok();
    let listed = machine.cli("doctor --remedies").ok().stdout;
    let mut commands = Vec::new();
    for command in commands_in(&listed, "next: ") {
        if !commands.contains(&command) {
            commands.push(command);
        }
    }
    assert!(commands.len() > 30, "{listed}");
    // The others need a running cluster.
    commands.sort_by_key(|command| command.ends_with(" down"));
    let mut failures = Vec::new();
    for command in commands {
        let fill = |word| VALUES.iter().find(|(name, _)| *name == word).map_or(word, |(_, value)| *value);
        let line = Vec::from_iter(command.split(' ').map(fill)).join(" ");
        let ran = machine.shell(&format!("echo made-up-value | {line}"));
        let missing = line.split(' ').find(|word| word.starts_with("unknown") || *word == "9");
        let works = match missing {
            // It gets as far as looking for that.
            Some(name) => {
                ran.stderr.contains(name) && !ran.stderr.contains("--help") && matches!(ran.code, Some(1..=3))
            }
            None => ran.code == Some(0),
        };
        failures.extend((!works).then(|| ran.to_string()));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    let programs = "bwrap nft ip git-lfs podman newuidmap dockerd docker docker-compose claude devcontainer";
    machine.shell(&format!("for name in {programs}; do command -v $name; done")).ok();
    machine.shell("test -e /run/bwrap-has-profile").ok();
}

#[test]
fn every_remedy_works_after_make_up() {
    every_remedy_works(&Machine::boot(&MAKE_UP));
}

#[test]
fn every_remedy_works_after_cargo_install() {
    let machine = Machine::boot(&CARGO_INSTALL);
    every_remedy_works(&machine);
    machine.shell("test ! -e /etc/systemd").ok();
}

#[test]
fn every_remedy_works_after_a_package() {
    let machine = Machine::boot(&PACKAGE);
    machine.shell("touch /run/has-service").ok();
    every_remedy_works(&machine);
    machine.shell("grep -x 'try-restart stratavore-agent' /run/systemctl.log").ok();
    machine.shell("cd /etc/systemd/system/stratavore-agent.service.d; ls docker.conf podman.conf").ok();
}

#[test]
fn x1_a_sandbox_keeps_its_etc_whatever_the_host_replaces_and_gets_no_private_file() {
    let machine = Machine::boot(&PACKAGE);
    let files = "mkdir /etc/stratavore /etc/app; for file in app/key app/settings stratavore/settings; do echo first >/etc/$file; done";
    machine.shell(&format!("{files}; chmod 600 /etc/app/key; stratavore hosts setup; stratavore up")).ok();
    machine.start_sandbox();
    let look = |session: &str| {
        let script =
            "id -un; cd /etc; cat passwd group hosts resolv.conf; grep -rl -e first -e second . | sort";
        machine.cli(&format!("exec {session} -- sh -ec '{script}'")).ok().stdout
    };
    let before = look("web-1");
    assert!(before.starts_with("agent\n") && before.ends_with("search .\n./app/settings\n"), "{before}");

    let replace = "cd /etc; for file in passwd group hosts resolv.conf app/key app/new-key stratavore/settings app/settings; do
        { cat $file || true; echo '# second'; } >new; case $file in *key) chmod 600 new ;; esac; mv new $file; done";
    machine.shell(replace).ok();
    assert_eq!(look("web-1"), before);

    // The next start brings the host's changes, and leaves the running sandbox its own files.
    machine.cli("launch web -d --name web-2 --no-tty --isolation sandbox --workspace scratch -- grep second /etc/app/settings").ok();
    machine.cli("wait web-2").ok();
    assert_eq!(look("web-1"), before);
}
