//! Follows a documentation page as a reader would: runs every line of its `sh` blocks, in order, in a real shell.
//!
//! Only machine-specific values are replaced: addresses, data directories and host names become the farm's. `sudo` is dropped,
//! `systemctl` starts and stops the farm's processes, and building and installing are skipped. What a block prints is
//! recorded if the page shows it: see [`output`].

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;

use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::LocalFarm;
use stratavore_chaos::ran::{Ran, run};
use stratavore_chaos::spawned::Spawned;
use stratavore_chaos::terminal::Terminal;

use super::{output, read};

/// Prefixes of lines that are skipped because they would change the machine that runs the test.
const SKIPPED: [&str; 2] = ["make ", "export PATH="];

/// Prefixes of lines that are skipped because they need other machines. `ssh_install` tests these commands.
const OVER_SSH: [&str; 5] = [
    "stratavore cluster create ",
    "stratavore hosts add ",
    "stratavore cluster upgrade",
    "stratavore cluster restore ",
    "stratavore cluster uninstall ",
];

/// A line that still contains one of these would reach outside the farm.
const FOREIGN: [&str; 7] = ["/var/", "/etc/", ".example", ":5005", "https://", "sudo ", "systemctl "];

/// The exit codes for no answer and for a timeout. These occur on a busy machine, so the line is retried.
const TRY_AGAIN: [Option<i32>; 2] = [Some(7), Some(8)];

/// Counts the page's `sh` blocks above the line `heading`.
fn blocks_above(page: &str, heading: &str) -> usize {
    let text = read(page);
    let end = text.find(&format!("\n{heading}\n")).unwrap_or_else(|| panic!("{page} lacks {heading:?}"));
    output::examples(&text[..end]).len()
}

pub(super) struct Reader {
    page: String,
    lines: Vec<String>,
    next: usize,
    /// The blocks whose output the page shows: the index of each, and the indexes of its lines.
    shown: Vec<(usize, Range<usize>)>,
    /// What each line printed when it last ran.
    printed: Vec<String>,
    examples: BTreeMap<String, String>,
    /// Indexes of the node and the host on whose machines the commands are taken to run.
    pub(super) node: usize,
    pub(super) host: usize,
    /// Whether commands get the admin's context. If not, the page has to create a context itself.
    pub(super) is_admin: bool,
    /// Where the page has gone with `cd`. Each line has a shell of its own, which forgets that.
    pub(super) directory: Option<PathBuf>,
}

impl Reader {
    pub(super) fn open(page: &str) -> Self {
        Self::of_blocks(page, 0..usize::MAX)
    }

    /// Opens the part of a page above the line `heading`, for a page whose two parts need different farms.
    pub(super) fn above(page: &str, heading: &str) -> Self {
        Self::of_blocks(page, 0..blocks_above(page, heading))
    }

    /// Opens the part that [`Self::above`] leaves out.
    pub(super) fn below(page: &str, heading: &str) -> Self {
        Self::of_blocks(page, blocks_above(page, heading)..usize::MAX)
    }

    fn of_blocks(page: &str, blocks: Range<usize>) -> Self {
        let (mut lines, mut shown) = (Vec::new(), Vec::new());
        for (index, example) in output::examples(&read(page)).into_iter().enumerate() {
            if !blocks.contains(&index) {
                continue;
            }
            if example.output.is_some() {
                shown.push((index, lines.len()..lines.len() + example.lines.len()));
            }
            lines.extend(example.lines);
        }
        assert!(!lines.is_empty(), "{page} has no commands");
        let (page, printed, examples) = (page.to_owned(), vec![String::new(); lines.len()], BTreeMap::new());
        Self {
            page,
            lines,
            next: 0,
            shown,
            printed,
            examples,
            node: 0,
            host: 0,
            is_admin: true,
            directory: None,
        }
    }

    /// Replaces the page's placeholder `example` with `real` in all later lines, and the reverse in recorded output.
    pub(super) fn means(&mut self, example: &str, real: &str) {
        self.examples.insert(example.to_owned(), real.to_owned());
    }

    /// Runs the lines up to and including the next one that contains `words`, and returns its output. If the page shows
    /// that output, it includes stderr.
    #[track_caller]
    pub(super) fn through(&mut self, farm: &mut LocalFarm, words: &str) -> String {
        let line = self.up_to(farm, words);
        self.carry_out(farm, self.next - 1, &line)
    }

    /// Like [`Self::through`], and types `input` at the prompt of the last line.
    #[track_caller]
    pub(super) fn typing(&mut self, farm: &mut LocalFarm, words: &str, input: &str) -> String {
        let line = self.up_to(farm, words);
        self.carry_out(farm, self.next - 1, &format!("printf %s '{input}' | {line}"))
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
    pub(super) fn finish(mut self, farm: &mut LocalFarm) -> String {
        let mut printed = String::new();
        for at in self.next..self.lines.len() {
            let line = self.lines[at].clone();
            printed = self.carry_out(farm, at, &line);
        }
        printed
    }

    /// Runs the lines before the next one that contains `words`, and returns that line without running it.
    #[track_caller]
    fn up_to(&mut self, farm: &mut LocalFarm, words: &str) -> String {
        let found = (self.next..self.lines.len()).find(|at| self.lines[*at].contains(words));
        let found = found.unwrap_or_else(|| panic!("{} has no further line with {words:?}", self.page));
        for at in self.next..found {
            let line = self.lines[at].clone();
            self.carry_out(farm, at, &line);
        }
        self.next = found + 1;
        self.lines[found].clone()
    }

    /// Runs `line`, which stands for the line with the index `at`. After the last line of a block, it records the block's output.
    #[track_caller]
    fn carry_out(&mut self, farm: &mut LocalFarm, at: usize, line: &str) -> String {
        let Some((index, block)) = self.shown.iter().find(|(_, block)| block.contains(&at)).cloned() else {
            return self.execute(farm, line, "");
        };
        // One pipe for both streams keeps them in the order in which a terminal shows them.
        self.printed[at] = self.execute(farm, line, "exec 2>&1; ");
        if at + 1 == block.end {
            output::record(&self.page, index, &self.printed[block].concat(), &self.names_in_the_manual(farm));
        }
        self.printed[at].clone()
    }

    /// Pairs the real values with the page's placeholders.
    fn names_in_the_manual(&self, farm: &LocalFarm) -> Vec<(String, String)> {
        let mut names = output::names_in_the_manual(farm);
        for (example, real) in &self.examples {
            // The placeholder for an id stands for its beginning.
            let is_id = example.chars().all(|letter| letter.is_ascii_hexdigit());
            let real = real.get(..example.len()).filter(|_| is_id).unwrap_or(real);
            names.push((real.to_owned(), example.clone()));
        }
        names
    }

    /// Runs one line. The shell runs `prelude` before it.
    #[track_caller]
    fn execute(&self, farm: &mut LocalFarm, line: &str, prelude: &str) -> String {
        let line = line.trim_start_matches("sudo ");
        eprintln!("{}: {line}", self.page);
        if let Some(arguments) = line.strip_prefix("systemctl ") {
            self.systemctl(farm, arguments);
        } else if line.starts_with("stratavored run ") {
            let log = farm.path(&format!("logs/by-hand-{}.log", self.node));
            let process = Spawned::start("node", &mut self.shell(farm, &format!("exec {line}")), &log);
            farm.nodes[self.node].process = Some(process);
        } else if !SKIPPED.iter().chain(&OVER_SSH).any(|start| line.starts_with(start)) {
            let ran: Ran = eventually(line, 2 * SOON, || {
                let ran = run(&mut self.shell(farm, &format!("{prelude}{line}")));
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
        if let Some(directory) = &self.directory {
            shell.current_dir(directory);
        }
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
