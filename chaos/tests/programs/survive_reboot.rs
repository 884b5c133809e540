//! A machine under a real systemd: its agent restarts while runners are running, it shuts down cleanly and comes back, and its node
//! waits for an address that comes late. The machine is a container that shares this machine's `/usr`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use stratavore_chaos::binaries::Binaries;
use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::survival::{either, lasts};

/// The systemd target that the container boots into.
const TARGET: &str = "machine.target";

/// The path at which the container sees the programs under test.
const PROGRAMS: &str = "/programs";

/// The cgroup v2 controller that the test enables. It stands for any controller, and is the only one on some machines.
const CONTROLLER: &str = "hugetlb";

/// An address that the machine does not have when it boots.
const LATE_ADDRESS: &str = "10.99.0.1";

/// The container's files and settings, which persist across boots.
struct Machine {
    place: tempfile::TempDir,
    /// The path of its cgroup, outside the container.
    group: PathBuf,
    /// Whether the test has enabled `CONTROLLER`, which must be disabled again on drop.
    gives: bool,
    running: Option<Running>,
}

struct Running {
    container: Child,
    /// The pid of its systemd, as seen from outside the container.
    init: i32,
}

impl Machine {
    /// Prints a notice and returns `None` where no container can be booted.
    fn new() -> Option<Self> {
        let mounts = fs::read_to_string("/proc/mounts").unwrap_or_default();
        let v2 = mounts.lines().find_map(|line| {
            let mut fields = line.split(' ').skip(1);
            let (point, kind) = (fields.next()?, fields.next()?);
            (kind == "cgroup2").then(|| PathBuf::from(point))
        });
        let root = rustix::process::geteuid().is_root();
        let Some(v2) =
            v2.filter(|_| root && Command::new("systemd-nspawn").arg("--version").output().is_ok())
        else {
            eprintln!("not tested: only root boots a container, with systemd-nspawn and cgroup v2");
            return None;
        };
        let place = tempfile::tempdir().expect("a temporary directory");
        let group = v2.join(format!("stratavore-test-{}", std::process::id()));
        for dir in ["lib", "units", "users"] {
            fs::create_dir(place.path().join(dir)).expect("a directory");
        }
        let machine = Self { place, group, gives: false, running: None };
        machine.install();
        Some(machine)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.place.path().join(name)
    }

    /// Installs the shipped systemd units, with the program paths changed to `PROGRAMS`.
    fn install(&self) {
        let deploy =
            Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().find(|dir| dir.join("deploy/systemd").is_dir());
        let shipped = deploy.expect("the repository root").join("deploy/systemd");
        for entry in fs::read_dir(shipped).expect("deploy/systemd").flatten() {
            let text = fs::read_to_string(entry.path()).expect("a unit").replace("/usr/local/bin", PROGRAMS);
            let name = entry.file_name().to_string_lossy().into_owned();
            let to = match name.strip_suffix(".sysusers.conf") {
                Some(user) => self.path("users").join(format!("{user}.conf")),
                None => self.path("units").join(name),
            };
            fs::write(to, text).expect("write a unit");
        }
        // The container has no network manager, so mask the unit that waits for one.
        let wait_online = self.path("units").join("systemd-networkd-wait-online.service");
        std::os::unix::fs::symlink("/dev/null", wait_online).expect("mask a unit");
        self.unit(TARGET, "[Unit]\nRequires=basic.target\nAfter=basic.target\nWants=stratavored.service stratavore-agent.service\n");
    }

    fn unit(&self, name: &str, text: &str) {
        fs::write(self.path("units").join(name), text).expect("write a unit");
    }

    /// Boots the container and waits until its systemd accepts commands.
    fn boot(&mut self) {
        let bind = |name: &str, to: &str| format!("--bind={}:{to}", self.path(name).display());
        let node = Binaries::locate().node();
        let programs = node.parent().expect("a directory").display();
        // A group whose children were given controllers accepts no processes.
        remove_groups(&self.group);
        fs::create_dir_all(&self.group).expect("a control group");
        let procs = self.group.join("cgroup.procs");
        let mut nspawn = Command::new("sh");
        nspawn
            .args(["-c", "echo $$ >\"$0\" && exec \"$@\""])
            .arg(procs)
            .args(["systemd-nspawn", "--quiet", "--directory=/", "--volatile=yes", "--boot"])
            .args(["--private-network", "--register=no", "--keep-unit", "--console=pipe"])
            .arg(format!("--machine=stratavore-test-{}", std::process::id()))
            .args([
                bind("lib", "/var/lib"),
                bind("units", "/etc/systemd/system"),
                bind("users", "/etc/sysusers.d"),
            ])
            .arg(format!("--bind-ro={programs}:{PROGRAMS}"))
            .args(["--", &format!("--unit={TARGET}")])
            .env("SYSTEMD_NSPAWN_UNIFIED_HIERARCHY", "1")
            .stdin(Stdio::null())
            .stdout(fs::File::create(self.path("console")).expect("a log"))
            .stderr(fs::File::create(self.path("nspawn")).expect("a log"));
        let container = nspawn.spawn().expect("start the container");
        let children = format!("/proc/{0}/task/{0}/children", container.id());
        let init = eventually("the container's init process", SOON, || {
            let text = fs::read_to_string(&children).map_err(|error| self.said(&error.to_string()))?;
            let mut pids = text.split_whitespace().filter_map(|pid| pid.parse().ok());
            pids.find(|pid| is_first(*pid)).ok_or_else(|| self.said("none yet"))
        });
        self.running = Some(Running { container, init });
        eventually("its systemd has started", SOON, || self.ask("systemctl is-active basic.target"));
    }

    fn said(&self, error: &str) -> String {
        format!("{error}; {}", fs::read_to_string(self.path("nspawn")).unwrap_or_default())
    }

    /// Runs a shell line in the container, and returns its output or its error.
    fn ask(&self, line: &str) -> Result<String, String> {
        let init = self.running.as_ref().expect("a booted container").init.to_string();
        let output = Command::new("nsenter")
            .args(["--all", "--target", &init, "sh", "-c", line])
            .env("PATH", format!("{PROGRAMS}:/usr/bin:/usr/sbin"))
            .env("HOME", "/root")
            .output()
            .expect("nsenter");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        if output.status.success() {
            Ok(text(&output.stdout))
        } else {
            Err(format!("{line}: {} {}", text(&output.stdout), text(&output.stderr)))
        }
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        self.ask(line).unwrap_or_else(|why| panic!("{why}\n{}", self.journal()))
    }

    fn journal(&self) -> String {
        self.ask("journalctl --no-pager -n 60 -o cat").unwrap_or_default()
    }

    /// Runs the CLI in the container as the cluster's administrator.
    fn cli(&self, line: &str) -> Result<String, String> {
        self.ask(&format!("stratavore --context /var/lib/stratavore/admin.yaml {line}"))
    }

    /// Waits until the named runner satisfies `wanted`, and returns it.
    #[track_caller]
    fn runner(&self, name: &str, what: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        eventually(what, 2 * SOON, || {
            let text = self.cli("runners --all -o json")?;
            let list: Value = serde_json::from_str(&text).map_err(|error| error.to_string())?;
            let found = list["items"].as_array().into_iter().flatten().find(|runner| runner["name"] == name);
            let found = found.ok_or_else(|| format!("no {name} in {list}"))?;
            if wanted(found) { Ok(found.clone()) } else { Err(format!("{found}\n{}", self.journal())) }
        })
    }

    /// Sets up a node, a joined host and a project.
    fn found_cluster(&self, address: &str) {
        self.ok(&format!("stratavored init --data-dir /var/lib/stratavore --advertise {address}"));
        self.ok("systemctl start stratavored");
        eventually("the node answers", 2 * SOON, || self.cli("status"));
        self.cli("token create --role host >/run/token").expect("a token");
        let join = format!(
            "stratavore-agent join --data-dir /var/lib/stratavore-agent --server {address} --token-file /run/token"
        );
        self.ok(&join);
        self.ok("systemctl start stratavore-agent");
        self.cli("new demo --path /").expect("a project");
    }

    /// Enables the controller in every cgroup above the runners' cgroups, as systemd does on a host that uses it.
    fn give_controller(&mut self) {
        self.gives = true;
        let slice = self.group.join("payload/system.slice");
        let runners = slice.join("system-stratavore\\x2drunners.slice");
        let all = self.group.parent().expect("the hierarchy").to_owned();
        for dir in [all, self.group.clone(), self.group.join("payload"), slice, runners] {
            let file = dir.join("cgroup.subtree_control");
            fs::write(&file, format!("+{CONTROLLER}"))
                .unwrap_or_else(|error| panic!("{}: {error}", file.display()));
        }
    }

    /// Shuts the container down cleanly and returns how long that took.
    fn power_off(&mut self) -> Duration {
        let since = Instant::now();
        self.ok("systemctl --no-block poweroff");
        let mut running = self.running.take().expect("a booted container");
        eventually_true("the machine is off", 4 * SOON, || {
            running.container.try_wait().is_ok_and(|ended| ended.is_some())
        });
        since.elapsed()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if let Some(mut running) = self.running.take() {
            if let Some(init) = Pid::from_raw(running.init) {
                kill_process(init, Signal::KILL).ok();
            }
            running.container.kill().ok();
            running.container.wait().ok();
        }
        remove_groups(&self.group);
        if let Some(v2) = self.group.parent().filter(|_| self.gives) {
            // The kernel refuses while somebody else uses it.
            fs::write(v2.join("cgroup.subtree_control"), format!("-{CONTROLLER}")).ok();
        }
    }
}

/// Whether the process is pid 1 in its own namespace: nspawn starts helper processes before init.
fn is_first(pid: i32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let numbers = status.lines().find_map(|line| line.strip_prefix("NSpid:")).unwrap_or_default();
    let numbers: Vec<&str> = numbers.split_whitespace().collect();
    numbers.len() > 1 && numbers.last() == Some(&"1")
}

fn remove_groups(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.path().is_dir() {
            remove_groups(&entry.path());
        }
    }
    fs::remove_dir(dir).ok();
}

/// Whether the runner is running and has a pid.
fn running(runner: &Value) -> bool {
    runner["state"] == "running" && !runner["pid"].is_null()
}

#[test]
fn an_agent_starts_again_beside_live_runners_and_a_reboot_loses_nothing() {
    let Some(mut machine) = Machine::new() else { return };
    machine.boot();
    machine.found_cluster("127.0.0.1");
    machine.cli("launch demo --detach --name first -- sleep 100000").expect("a launch");
    let first = machine.runner("first", "it runs", running);

    // From here on the runners' cgroups have a controller enabled, as on a host that enforces limits.
    machine.give_controller();
    machine.ok("systemctl restart stratavore-agent");
    machine.cli("launch demo --detach --name kept -- sleep 100000").expect("a launch");
    let moves = "launch demo --detach --name moves --restart always --hold 60s -- sleep 100000";
    machine.cli(moves).expect("a launch");
    let (kept, moves) =
        (machine.runner("kept", "it runs", running), machine.runner("moves", "it runs", running));
    let group = machine.ok(&format!("sed -n s/^0:://p /proc/{}/cgroup", kept["pid"]));
    let read_controllers = format!("cat '/sys/fs/cgroup{group}/../cgroup.subtree_control'");
    assert_eq!(machine.ok(&read_controllers), CONTROLLER, "{group}");

    machine.ok("systemctl restart stratavore-agent");
    machine.ok("systemctl kill --signal=KILL --kill-whom=main stratavore-agent");
    eventually("the agent is back", SOON, || machine.ask("systemctl is-active stratavore-agent"));
    for before in [&first, &kept, &moves] {
        let name = before["name"].as_str().expect("a name");
        let after = machine.runner(name, "the runner to still be running", running);
        assert_eq!((&after["pid"], &after["epoch"]), (&before["pid"], &before["epoch"]), "{name}");
    }
    machine.cli("kill first").expect("kill a runner that an earlier agent process started");

    let took = machine.power_off();
    eprintln!("power_off {} ms", took.as_millis());
    machine.boot();
    let kept = machine.runner("kept", "its exit to be reported", |runner| !runner["ended_at"].is_null());
    assert_eq!(kept["reason"], "host_shutdown", "{kept}");
    machine.runner("moves", "it runs again", |runner| running(runner) && runner["epoch"] != moves["epoch"]);
}

#[test]
fn with_the_shipped_drop_ins_every_runner_has_its_persons_account() {
    let Some(mut machine) = Machine::new() else { return };
    for (kind, text) in [
        ("service", include_str!("../../../deploy/isolation/service.conf")),
        ("socket", include_str!("../../../deploy/isolation/socket.conf")),
    ] {
        fs::create_dir(machine.path(&format!("units/stratavore-.{kind}.d"))).expect("a directory");
        machine.unit(&format!("stratavore-.{kind}.d/isolation.conf"), text);
    }
    machine.boot();
    machine.found_cluster("127.0.0.1");
    machine.ok("printf '%s: files systemd\n' passwd group >/etc/nsswitch.conf");
    machine.cli("launch demo --name first --workspace scratch -- sleep 100000").expect("a launch");
    let first = machine.runner("first", "it runs", running);
    assert_eq!(first["isolation"], "user");
    assert_eq!(machine.ok(&format!("stat -c %U /proc/{}", first["pid"])), "sv-admin");
    machine.ok("systemctl restart stratavore-agent");
    let inside = "exec first -- sh -c 'id -un; touch mine; ls /var/lib/stratavore-agent /run/stratavore-agent/ 2>&1 | grep -c denied'";
    assert_eq!(eventually("an exec", SOON, || machine.cli(inside)), "sv-admin\n2");
    machine.power_off();
    machine.boot();
    machine.runner("first", "its exit to be reported", |runner| runner["reason"] == "host_shutdown");
}

#[test]
fn a_node_whose_address_comes_late_serves_when_it_is_there() {
    let Some(mut machine) = Machine::new() else { return };
    let add_address = format!("ip address add {LATE_ADDRESS}/24 dev lo");
    machine.boot();
    machine.ok(&add_address);
    machine.found_cluster(LATE_ADDRESS);
    machine.power_off();

    machine.boot();
    lasts(Instant::now(), either(Duration::from_secs(3), Duration::from_secs(60)));
    assert!(machine.cli("status").is_err(), "the node answered before its address existed");
    machine.ok(&add_address);
    eventually("the node answers", SOON, || machine.cli("status"));
    eventually("its host is back", SOON, || machine.cli("hosts -o json | grep '\"state\": *\"ready\"'"));
}

#[test]
fn commands_run_as_root_leave_the_services_working() {
    let Some(mut machine) = Machine::new() else { return };
    machine.boot();
    // `debian` resolves to loopback, as Debian sets up a host name. The first address of `twice` is another machine's.
    machine.ok("printf '127.0.1.1 debian\n10.99.0.9 twice\n10.99.0.1 twice\n' >/etc/hosts; echo 'multi on' >/etc/host.conf");
    machine.ok(&format!("echo 'hosts: files' >>/etc/nsswitch.conf; ip address add {LATE_ADDRESS}/32 dev lo"));
    let said = machine.ok("stratavored init --data-dir /run/other --advertise debian 2>&1");
    assert!(said.contains("no other machine will reach") && said.contains("daemon.listen"), "{said}");
    machine.found_cluster("twice");
    machine.ok("stratavored init --data-dir /run/second --advertise twice");
    let said = machine.ask("stratavored run --data-dir /run/second").unwrap_err();
    assert!(said.contains("is taken by another process"), "{said}");

    machine.cli("launch demo --name first -- sleep 100000").expect("a launch");
    let pid = machine.runner("first", "it runs", running)["pid"].clone();
    // sudo and rootless containers need NoNewPrivs off and a non-empty capability bounding set.
    machine
        .ok(&format!("grep 'NoNewPrivs:.0' /proc/{pid}/status && ! grep 'CapBnd:.0*$' /proc/{pid}/status"));

    machine.ok("systemctl stop stratavored && rm -r /var/lib/stratavore/state");
    machine.ok(
        "stratavored recover --accept-loss --data-dir /var/lib/stratavore && systemctl start stratavored",
    );
    machine.runner("first", "the node serves again", running);

    // A node that root runs by hand makes hard links for a backup, and is killed before it could tidy up.
    machine.ok("systemctl stop stratavored");
    machine
        .ok("umask 077; stratavored run --data-dir /var/lib/stratavore >/run/out 2>&1 & echo $! >/run/pid");
    machine.runner("first", "the node serves by hand", running);
    machine.cli("cluster snapshot /run/by-hand.backup").expect("a backup");
    machine.ok("kill -KILL $(cat /run/pid) && systemctl start stratavored");
    machine.runner("first", "the service serves again", running);
    machine.cli("cluster snapshot /run/service.backup").expect("a backup");

    machine.ok("stratavore-agent stop --data-dir /var/lib/stratavore-agent --runners");
    assert_eq!(machine.ok("find /var/lib/stratavore/ /var/lib/stratavore-agent -user root"), "");
    machine.ok(&format!("! test -e /proc/{pid} && systemctl restart stratavore-agent stratavored"));
    machine.runner("first", "its exit to be reported", |runner| runner["reason"] == "host_stopped");
}

#[test]
fn an_ordinary_user_is_warned_that_logout_stops_the_cluster_and_lingering_prevents_it() {
    let Some(mut machine) = Machine::new() else { return };
    fs::write(machine.path("users/person.conf"), "u person 1234 - /var/lib/person /bin/sh\n")
        .expect("a user");
    machine.boot();
    machine.ok("install -d -o person /var/lib/person; mkdir -p /etc/pam.d; printf '[Login]\nUserStopDelaySec=0\n' >/etc/systemd/logind.conf");
    machine.ok("printf '%s required pam_%s.so\n' auth permit account permit session systemd | tee /etc/pam.d/login >/etc/pam.d/systemd-user");
    machine.ok("systemctl start dbus && systemctl restart systemd-logind");
    // Logs in, runs `line` in a user scope as a desktop terminal would, and logs out.
    let login = |line: &str| {
        let session = "systemd-run --quiet --wait --pipe --setenv=PATH --property=PAMName=login --uid=person";
        machine.ok(&format!("{session} systemd-run --quiet --user --scope sh -c '{line}' 2>&1"))
    };
    let said = login("stratavore up && stratavore doctor");
    assert_eq!(said.matches("loginctl enable-linger").count(), 2, "{said}");
    eventually("the logout to kill the user's processes, as warned", SOON, || {
        machine.ask("! pgrep -au person")
    });

    machine.ok("loginctl enable-linger person");
    let said = login(
        "stratavore up && stratavore new web && stratavore web -- cat && stratavore wait web-1 --for running",
    );
    assert!(!said.contains("linger"), "{said}");
    eventually("the logout", SOON, || machine.ask("loginctl show-user person | grep State=lingering"));
    login("stratavore send web-1 here && stratavore down --purge");
}
