//! Tests the files in `deploy/`: systemd units, example configurations, Prometheus rules and scripts.

mod env_file;
mod monitoring;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use stratavore_chaos::binaries::Binaries;
use stratavore_needs as needs;

/// Highest exposure score allowed from `systemd-analyze security`, in tenths. The node needs few privileges (1.7 with port 443 and JIT compilers).
const NODE_EXPOSURE_MAX: u32 = 18;
/// The agent runs people's commands and starts sandboxes, so it stays more open (5.8 when written).
const AGENT_EXPOSURE_MAX: u32 = 60;

fn deploy() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy")
}

#[track_caller]
fn run(command: &mut Command) -> Output {
    needs::require_program_of(command);
    command
        .output()
        .unwrap_or_else(|error| panic!("{command:?}: {error}; `make test` installs what tests need"))
}

#[track_caller]
fn succeeds(command: &mut Command) -> String {
    let output = run(command);
    let text =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).concat();
    assert!(output.status.success(), "{command:?} ended with {}:\n{text}", output.status);
    text
}

fn unit(name: &str) -> String {
    let path = deploy().join("systemd").join(name);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

#[test]
fn units_verify_with_the_real_programs() {
    let binaries = Binaries::locate();
    let dir = tempfile::tempdir().expect("a temporary directory");
    for (name, program, installed) in [
        ("stratavored.service", binaries.node(), "/usr/local/bin/stratavored"),
        ("stratavore-agent.service", binaries.agent(), "/usr/local/bin/stratavore-agent"),
    ] {
        let text = unit(name);
        assert!(text.contains(&format!("ExecStart={installed} run ")), "{name} starts something else");
        let program = program.to_str().expect("a path in UTF-8");
        let path = dir.path().join(name);
        fs::write(&path, text.replace(installed, program)).expect("write the unit");
        let output = succeeds(Command::new("systemd-analyze").args(["verify", "--man=no"]).arg(&path));
        assert_eq!(output.trim(), "", "{name}");
    }
}

#[test]
fn units_stay_within_their_security_exposure_limits() {
    for (name, limit) in
        [("stratavored.service", NODE_EXPOSURE_MAX), ("stratavore-agent.service", AGENT_EXPOSURE_MAX)]
    {
        let limit = format!("--threshold={limit}");
        let path = deploy().join("systemd").join(name);
        succeeds(Command::new("systemd-analyze").args(["security", "--offline=true", &limit]).arg(path));
    }
}

#[test]
fn stopping_the_agents_unit_spares_its_runners() {
    let text = unit("stratavore-agent.service");
    for line in ["KillMode=process", "Delegate=yes", "OOMPolicy=continue", "RuntimeDirectoryPreserve=yes"] {
        assert!(text.lines().any(|found| found == line), "{line} is missing");
    }
    assert!(!text.contains("PrivateTmp=yes"), "with a private /tmp, each restart would lose its contents");
}

#[test]
fn the_agents_unit_has_nothing_that_breaks_bubblewrap() {
    let text = unit("stratavore-agent.service");
    for key in ["ProtectKernelTunables=", "ProtectKernelLogs=", "ProtectHostname=", "RestrictSUIDSGID="] {
        assert!(!text.lines().any(|line| line.starts_with(key)), "{key} is set");
    }
}

/// The files of a host with podman and Ubuntu's restriction of user namespaces. Another user has the first ids that the script tries.
const RESTRICTED_HOST: &str = "mkdir -p etc/apparmor.d usr/bin proc/sys/kernel sys/kernel/security/apparmor
    for program in bwrap nft podman newuidmap apparmor_parser; do install /bin/true usr/bin/$program; done
    echo 1 >proc/sys/kernel/apparmor_restrict_unprivileged_userns
    echo 'bwrap (enforce)' >sys/kernel/security/apparmor/profiles
    echo stratavore-agent:x:990:990::/:/bin/sh >etc/passwd
    echo other:2010000000:10 >etc/subuid";

#[test]
fn a_host_is_set_up_once_and_undoing_it_leaves_what_others_made() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let root = dir.path();
    let shell = |line: &str| succeeds(Command::new("sh").args(["-ec", line]).current_dir(root));
    let set_up = |options: &[&str]| {
        let mut command = Command::new(deploy().join("isolation/setup-host.sh"));
        command.env("PATH", format!("{}/usr/bin:/usr/bin:/bin", root.display()));
        succeeds(command.arg("--root").arg(root).args(options))
    };
    shell(RESTRICTED_HOST);
    assert_eq!(set_up(&[]).matches("installed: ").count(), 4);
    assert_eq!(shell("cat etc/subuid"), "other:2010000000:10\nstratavore-agent:2010000010:65536\n");
    assert!(set_up(&[]).starts_with("unchanged: "));

    // Any other restriction of the unit would imply no_new_privs again.
    let drop_in = shell("cat etc/systemd/system/stratavore-agent.service.d/podman.conf");
    let text = unit("stratavore-agent.service");
    for (key, _) in text.lines().filter_map(|line| line.split_once('=')) {
        let restricts =
            ["Protect", "Restrict", "SystemCall", "Private"].iter().any(|start| key.starts_with(start));
        assert!(!restricts || key == "ProtectSystem" || drop_in.contains(&format!("\n{key}=")), "{key}");
    }

    assert_eq!(set_up(&["--undo"]).matches("removed: ").count(), 4);
    assert_eq!(shell("find etc -name '*stratavore*'; cat etc/subuid etc/subgid"), "other:2010000000:10\n");

    shell(
        "echo 'profile theirs /usr/bin/bwrap {' >etc/apparmor.d/theirs; echo stratavore-agent:100000:65536 >etc/subuid",
    );
    set_up(&[]);
    assert_eq!(shell("ls etc/apparmor.d"), "theirs\n");
    set_up(&["--undo"]);
    assert_eq!(shell("cat etc/subuid"), "stratavore-agent:100000:65536\n");

    // Docker needs the ids without podman too, and a package's upgrade runs the script without the option.
    shell("rm usr/bin/podman");
    assert!(set_up(&["--docker"]).contains("missing: dockerd"));
    set_up(&[]);
    let drop_ins = shell("cat etc/subgid etc/systemd/system/stratavore-agent.service.d/*");
    assert!(
        ["stratavore-agent:", "SANDBOX_DOCKER=true", "NoNewPrivileges=no"]
            .iter()
            .all(|line| drop_ins.contains(line)),
        "{drop_ins}"
    );
    set_up(&["--undo"]);
    assert_eq!(shell("find etc -name '*stratavore*'"), "");

    // A person's own host agent gets ids, and the system's service gets nothing.
    shell("echo person:x:1000:1000::/:/bin/sh >>etc/passwd");
    set_up(&["--docker", "--user", "person"]);
    assert_eq!(shell("cat etc/subgid; find etc -name '*stratavore*'"), "person:2010000000:65536\n");
}

fn examples() -> Vec<PathBuf> {
    let dir = deploy().join("config");
    let mut paths: Vec<_> =
        fs::read_dir(&dir).expect("deploy/config").map(|entry| entry.expect("an entry").path()).collect();
    paths.sort();
    assert!(paths.len() >= 2, "{paths:?}");
    paths
}

fn stratavored() -> Command {
    let mut command = Command::new(Binaries::locate().node());
    command.env("STRATAVORE_LISTEN", "10.0.0.1");
    command
}

#[test]
fn the_node_accepts_every_example() {
    for path in examples() {
        succeeds(stratavored().arg("--config-check").arg("--config").arg(path));
    }
}

#[test]
fn the_agent_accepts_every_example() {
    let nowhere = tempfile::tempdir().expect("a temporary directory");
    for path in examples() {
        let mut command = Command::new(Binaries::locate().agent());
        command.env("STRATAVORE_LISTEN", "10.0.0.1").args(["run", "--data-dir"]).arg(nowhere.path());
        let output = run(command.arg("--config").arg(&path));
        let stderr = String::from_utf8_lossy(&output.stderr);
        // The agent accepts the configuration, then fails because it has not joined a cluster.
        let name = path.file_name().and_then(|name| name.to_str()).expect("a file name");
        assert!(!output.status.success() && !stderr.contains(name) && stderr.contains("join"), "{stderr}");
    }
}

#[test]
fn the_full_example_names_every_key_with_its_default() {
    let example = deploy().join("config/stratavore.yaml");
    let empty = tempfile::NamedTempFile::new().expect("a temporary file");
    let show = |path: &Path, more: &[&str]| {
        succeeds(stratavored().args(["config", "show"]).args(more).arg("--config").arg(path))
    };
    for line in show(&example, &["--source"]).lines() {
        assert!(line.contains("# file"), "not in the example: {line}");
    }
    let defaults = show(empty.path(), &[]);
    for line in show(&example, &[]).lines() {
        // Ports default to null, meaning those that `init` recorded. The example shows the actual numbers.
        let is_recorded = line.contains("_port = ");
        assert!(is_recorded || defaults.lines().any(|default| default == line), "not the default: {line}");
    }
}

#[test]
fn prometheus_rules_and_alerts_pass_their_tests() {
    let dir = deploy().join("prometheus");
    succeeds(Command::new("promtool").args(["check", "rules", "rules.yaml"]).current_dir(&dir));
    succeeds(Command::new("promtool").args(["test", "rules", "rules_test.yaml"]).current_dir(&dir));
}

#[test]
fn scripts_parse() {
    let root = deploy().join("..");
    let folders = ["deploy", "chaos/demos", "chaos/tools"].map(|name| fs::read_dir(root.join(name)).unwrap());
    let scripts = folders.into_iter().flatten().map(|entry| entry.expect("an entry").path());
    let scripts = scripts.filter(|path| path.extension().is_some_and(|extension| extension == "sh"));
    for script in scripts.chain([root.join(".ci/run")]) {
        succeeds(Command::new("bash").arg("-n").arg(&script));
        let mode =
            std::os::unix::fs::PermissionsExt::mode(&fs::metadata(&script).expect("metadata").permissions());
        assert!(mode & 0o111 != 0, "{} is not executable", script.display());
    }
}
