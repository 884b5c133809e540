//! Follows a documentation page as a reader would: runs every line of its `sh` blocks, in order, in a real shell.
//!
//! Only machine-specific values are replaced: addresses, data directories and host names become the farm's. `sudo` is dropped,
//! `systemctl` starts and stops the farm's processes, and building and installing are skipped.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::LocalFarm;
use stratavore_chaos::ran::{Ran, run};
use stratavore_chaos::spawned::Spawned;
use stratavore_chaos::terminal::Terminal;

use super::{read, shell_lines};

/// Prefixes of lines that are skipped because they would change the machine that runs the test.
const SKIPPED: [&str; 2] = ["make ", "export PATH="];

/// A line that still contains one of these would reach outside the farm.
const FOREIGN: [&str; 7] = ["/var/", "/etc/", ".example", ":5005", "https://", "sudo ", "systemctl "];

/// The exit codes for no answer and for a timeout. These occur on a busy machine, so the line is retried.
const TRY_AGAIN: [Option<i32>; 2] = [Some(7), Some(8)];

pub(super) struct Reader {
    page: String,
    lines: Vec<String>,
    next: usize,
    examples: BTreeMap<String, String>,
    /// Indexes of the node and the host on whose machines the commands are taken to run.
    pub(super) node: usize,
    pub(super) host: usize,
    /// Whether commands get the admin's context. If not, the page has to create a context itself.
    pub(super) is_admin: bool,
}

impl Reader {
    pub(super) fn open(page: &str) -> Self {
        let lines = shell_lines(&read(page));
        assert!(!lines.is_empty(), "{page} has no commands");
        let examples = BTreeMap::new();
        Self { page: page.to_owned(), lines, next: 0, examples, node: 0, host: 0, is_admin: true }
    }

    /// Replaces the page's placeholder `example` with `real` in all later lines.
    pub(super) fn means(&mut self, example: &str, real: &str) {
        self.examples.insert(example.to_owned(), real.to_owned());
    }

    /// Runs the lines up to and including the next one that contains `words`, and returns its output.
    #[track_caller]
    pub(super) fn through(&mut self, farm: &mut LocalFarm, words: &str) -> String {
        let line = self.up_to(farm, words);
        self.carry_out(farm, &line)
    }

    /// Like [`Self::through`], and types `input` at the prompt of the last line.
    #[track_caller]
    pub(super) fn typing(&mut self, farm: &mut LocalFarm, words: &str, input: &str) -> String {
        let line = self.up_to(farm, words);
        self.carry_out(farm, &format!("printf %s '{input}' | {line}"))
    }

    /// Like [`Self::through`], but runs the last line on a terminal and returns that terminal.
    #[track_caller]
    pub(super) fn on_terminal(&mut self, farm: &mut LocalFarm, words: &str) -> Terminal {
        let line = self.up_to(farm, words);
        farm.terminal_of(&self.shell(farm, &format!("exec {line}")), 40, 120)
    }

    /// Goes back to the most recent line that contains `words`, for a step that is repeated on another machine.
    #[track_caller]
    pub(super) fn back_to(&mut self, words: &str) {
        let found = self.lines[..self.next].iter().rposition(|line| line.contains(words));
        self.next = found.unwrap_or_else(|| panic!("{} has no earlier line with {words:?}", self.page));
    }

    /// Runs the remaining lines and returns the output of the last one.
    #[track_caller]
    pub(super) fn finish(self, farm: &mut LocalFarm) -> String {
        let mut printed = String::new();
        for line in &self.lines[self.next..] {
            printed = self.carry_out(farm, line);
        }
        printed
    }

    /// Runs the lines before the next one that contains `words`, and returns that line without running it.
    #[track_caller]
    fn up_to(&mut self, farm: &mut LocalFarm, words: &str) -> String {
        let found = (self.next..self.lines.len()).find(|at| self.lines[*at].contains(words));
        let found = found.unwrap_or_else(|| panic!("{} has no further line with {words:?}", self.page));
        for line in &self.lines[self.next..found] {
            self.carry_out(farm, line);
        }
        self.next = found + 1;
        self.lines[found].clone()
    }

    #[track_caller]
    fn carry_out(&self, farm: &mut LocalFarm, line: &str) -> String {
        let line = line.trim_start_matches("sudo ");
        eprintln!("{}: {line}", self.page);
        if let Some(arguments) = line.strip_prefix("systemctl ") {
            self.systemctl(farm, arguments);
        } else if line.starts_with("stratavored run ") {
            let log = farm.path(&format!("logs/by-hand-{}.log", self.node));
            let process = Spawned::start("node", &mut self.shell(farm, &format!("exec {line}")), &log);
            farm.nodes[self.node].process = Some(process);
        } else if !SKIPPED.iter().any(|start| line.starts_with(start)) {
            let ran: Ran = eventually(line, 2 * SOON, || {
                let ran = run(&mut self.shell(farm, line));
                if TRY_AGAIN.contains(&ran.code) { Err(ran) } else { Ok(ran) }
            });
            eprintln!("{}{}", ran.stdout, ran.stderr);
            return ran.ok().stdout;
        }
        String::new()
    }

    #[track_caller]
    fn systemctl(&self, farm: &mut LocalFarm, arguments: &str) {
        let (verb, unit) = arguments.split('#').next().unwrap().trim().rsplit_once(' ').unwrap();
        let (stops, starts) = match verb {
            "enable --now" | "start" => (false, true),
            "stop" => (true, false),
            "restart" => (true, true),
            _ => panic!("systemctl {arguments}: unknown verb"),
        };
        assert!(super::path(&format!("deploy/systemd/{unit}.service")).exists(), "there is no unit {unit}");
        let is_node = unit == "stratavored";
        if stops {
            let process = if is_node {
                &mut farm.nodes[self.node].process
            } else {
                &mut farm.agents[self.host].process
            };
            assert!(process.as_mut().unwrap().stop().success(), "systemctl {arguments}");
        }
        match (starts, is_node) {
            (true, true) => farm.start_node_at(self.node),
            (true, false) => farm.start_agent(self.host),
            (false, _) => {}
        }
    }

    /// Returns `line` with the page's placeholders replaced by the farm's addresses, paths and host names.
    #[track_caller]
    fn on_farm(&self, farm: &LocalFarm, line: &str) -> String {
        let (first, here) = (&farm.nodes[0], &farm.nodes[self.node]);
        let mut examples: BTreeMap<_, _> = [
            ("node-1.example:50054", first.join_server()),
            ("node-1.example:50052", first.quic().to_string()),
            ("node-1.example", first.address.to_string()),
            ("node-2.example", here.address.to_string()),
            ("/var/lib/stratavore", here.data.display().to_string()),
            ("/var/lib/stratavore-agent", farm.path(&format!("a{}", self.host)).display().to_string()),
            ("big-1", "host-0".to_owned()),
            ("big-2", "host-1".to_owned()),
        ]
        .into();
        examples.extend(self.examples.iter().map(|(example, real)| (example.as_str(), real.clone())));
        // Reverse order replaces a placeholder before any shorter one that is a prefix of it.
        let line =
            examples.iter().rev().fold(line.to_owned(), |line, (example, real)| line.replace(example, real));
        let command = line.split(" # ").next().unwrap();
        assert!(
            !FOREIGN.iter().any(|words| command.contains(words)),
            "{}: the line would reach outside the farm: {line}",
            self.page
        );
        assert!(
            !command.contains("notify add") || command.contains("127.0.0.1"),
            "the line would contact a real service: {line}"
        );
        line
    }

    #[track_caller]
    fn shell(&self, farm: &LocalFarm, line: &str) -> Command {
        let mut shell = farm.command(Path::new("bash"));
        shell.args(["-e", "-o", "pipefail", "-c", &self.on_farm(farm, line)]);
        let programs = farm.binaries().cli();
        shell.env(
            "PATH",
            format!("{}:{}", programs.parent().unwrap().display(), std::env::var("PATH").unwrap()),
        );
        if self.is_admin {
            shell.env("STRATAVORE_CONTEXT", farm.admin_context()).env("STRATAVORE_CLUSTER", farm.endpoints());
        }
        if line.contains("stratavored ") {
            let ports = farm.nodes[self.node].ports;
            for (name, port) in [
                ("GRPC", ports.grpc),
                ("QUIC", ports.quic),
                ("RAFT", ports.raft),
                ("JOIN", ports.join),
                ("METRICS", ports.metrics),
            ] {
                shell.env(format!("STRATAVORE_DAEMON__{name}_PORT"), port.to_string());
            }
        }
        shell
    }
}
