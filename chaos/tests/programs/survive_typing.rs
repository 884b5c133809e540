//! Tests that input reaches a runner exactly once when its agent, or the node that the agent is connected to, dies. The
//! input is typed, pasted, piped or given to `send`.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::survival;
use stratavore_chaos::terminal::Terminal;

/// The pause between typed lines. It is short, so that typing continues throughout an outage.
const LINE_PAUSE: Duration = Duration::from_millis(5);

/// The number of further lines that `types_more` waits for.
const MORE_LINES: usize = 100;

/// More lines than all buffers between client and runner can hold.
const PASTED_LINES: usize = 35_000;

/// Formats a line so that loss, duplication, truncation and reordering can be detected.
fn line(number: usize) -> String {
    format!("line {number} of what was typed")
}

/// Starts a runner that copies its input to a file, and returns its id and the file.
fn copying(farm: &LocalFarm, flags: &[&str], prepare: &str) -> (String, PathBuf) {
    farm.project("demo");
    let file = farm.path("typed.txt");
    let script = format!("{prepare} cat >> {}", file.display());
    (farm.running("demo", flags, &["sh", "-c", &script]), file)
}

/// Starts a [`copying`] runner on a terminal without echo, and attaches a client.
fn attached(farm: &LocalFarm) -> (String, PathBuf, Terminal) {
    let (runner, file) = copying(farm, &[], "stty -echo; echo ready;");
    let client = farm.terminal(&["attach", &runner], 24, 80);
    client.shows("ready");
    (runner, file, client)
}

#[track_caller]
fn has_all(file: &Path, lines: usize) {
    let got = fs::read_to_string(file).expect("read what arrived");
    let wrong = got.lines().enumerate().find(|(at, got)| *got != line(*at));
    assert_eq!((wrong, got.lines().count()), (None, lines));
}

/// Ends the program with keyboard input, and checks that it received all lines.
#[track_caller]
fn ends_with_all(farm: &LocalFarm, (runner, file, mut client): (String, PathBuf, Terminal), lines: usize) {
    client.type_bytes(b"\x04");
    assert!(client.wait().success(), "{}", client.grid());
    farm.await_runner(&runner, "terminated");
    has_all(&file, lines);
}

/// A thread that keeps typing numbered lines.
struct Typist {
    client: Arc<Terminal>,
    typed: Arc<AtomicUsize>,
    over: Arc<AtomicBool>,
    hands: JoinHandle<()>,
}

impl Typist {
    fn start(client: Terminal) -> Self {
        let (client, typed, over) = (Arc::new(client), Arc::<AtomicUsize>::default(), Arc::default());
        let (keyboard, count, stop) =
            (Arc::clone(&client), Arc::clone(&typed), Arc::<AtomicBool>::clone(&over));
        let hands = std::thread::spawn(move || {
            while !stop.load(Ordering::Acquire) {
                keyboard.type_bytes(format!("{}\r", line(count.load(Ordering::Relaxed))).as_bytes());
                count.fetch_add(1, Ordering::Release);
                std::thread::sleep(LINE_PAUSE);
            }
        });
        Self { client, typed, over, hands }
    }

    fn types_more(&self) {
        let before = self.typed.load(Ordering::Acquire);
        eventually_true("more lines to be typed", SOON, || {
            self.typed.load(Ordering::Acquire) > before + MORE_LINES
        });
    }

    /// Stops typing, and returns the number of typed lines and the terminal.
    fn stop(self) -> (usize, Terminal) {
        self.over.store(true, Ordering::Release);
        self.hands.join().expect("the typist");
        (self.typed.load(Ordering::Acquire), Arc::into_inner(self.client).expect("nobody else types"))
    }
}

#[test]
fn what_is_typed_while_the_agent_dies_arrives_once() {
    let mut farm = LocalFarm::start();
    let (runner, file, client) = attached(&farm);
    let typist = Typist::start(client);
    for _ in 0..3 * survival::rounds() {
        typist.types_more();
        farm.kill_agent(0);
        typist.types_more();
        farm.start_agent(0);
    }
    typist.types_more();
    let (lines, client) = typist.stop();
    ends_with_all(&farm, (runner, file, client), lines);
}

#[test]
fn what_is_typed_while_the_gateway_dies_arrives_once() {
    let mut farm = Plan::default().nodes(3).start();
    let (runner, file, client) = attached(&farm);
    let typist = Typist::start(client);
    for _ in 0..2 * survival::rounds() {
        typist.types_more();
        let gateway = farm.gateway("host-0");
        farm.kill_node_at(gateway);
        typist.types_more();
        farm.start_node_at(gateway);
    }
    typist.types_more();
    let (lines, client) = typist.stop();
    ends_with_all(&farm, (runner, file, client), lines);
}

#[test]
fn a_megabyte_that_is_pasted_while_agent_and_gateway_die_arrives_once() {
    let mut farm = Plan::default().nodes(3).start();
    let (runner, file, client) = attached(&farm);
    let pasted: String = (0..PASTED_LINES).map(|number| line(number) + "\r").collect();
    let size = pasted.len() as u64;
    let client = Arc::new(client);
    let clipboard = Arc::clone(&client);
    let pasting = std::thread::spawn(move || clipboard.type_bytes(pasted.as_bytes()));
    let arrives = |tenths: u64| {
        eventually_true("a part of it to arrive", SOON, || {
            fs::metadata(&file).is_ok_and(|file| file.len() > size / 10 * tenths)
        });
    };
    arrives(1);
    farm.kill_agent(0);
    farm.start_agent(0);
    arrives(3);
    let gateway = farm.gateway("host-0");
    farm.kill_node_at(gateway);
    arrives(5);
    farm.start_node_at(gateway);
    pasting.join().expect("paste");
    let client = Arc::into_inner(client).expect("nobody else types");
    ends_with_all(&farm, (runner, file, client), PASTED_LINES);
}

#[test]
fn a_file_that_is_piped_in_while_the_agent_dies_arrives_complete_and_followed_by_eof() {
    let mut farm = LocalFarm::start();
    let (go, typed) = (farm.path("go"), farm.path("typed.txt"));
    // The first line shows that the client is attached. The shell's `read` consumes nothing beyond that line.
    let first = format!("read -r first; echo \"$first\" | tee {};", typed.display());
    let wait = format!("{first} while [ ! -e {} ]; do sleep 0.02; done;", go.display());
    let (runner, file) = copying(&farm, &["--no-tty"], &wait);
    let source = farm.path("source.txt");
    let lines: String = (0..PASTED_LINES).map(|number| line(number) + "\n").collect();
    fs::write(&source, lines).unwrap();
    let log = File::create(farm.path("logs/attach.log")).unwrap();
    let mut attach = farm.cli_command(&["attach", &runner]);
    let mut client =
        attach.stdin(File::open(&source).unwrap()).stdout(Stdio::null()).stderr(log).spawn().unwrap();
    eventually_true("the first line to arrive", SOON, || {
        farm.cli(&["logs", &runner]).stdout.contains("line 0")
    });
    farm.kill_agent(0);
    farm.start_agent(0);
    fs::write(&go, "").unwrap();
    let status = eventually("the client to end with its runner", SOON, || {
        client.try_wait().ok().flatten().ok_or("it runs")
    });
    assert!(status.success(), "attach ended with {status}");
    farm.await_runner(&runner, "terminated");
    has_all(&file, PASTED_LINES);
}

#[test]
fn what_is_sent_while_the_agent_dies_is_typed_once() {
    let mut farm = LocalFarm::start();
    let (runner, file) = copying(&farm, &[], "stty -echo; echo ready;");
    let mut sent = 0;
    for _ in 0..3 * survival::rounds() {
        let (text, id) = (line(sent), format!("00000000-0000-4000-8000-{sent:012}"));
        let arguments = ["send", &runner, &text, "--key", "enter", "--request-id", &id];
        let mut sending = farm.cli_command(&arguments).spawn().unwrap();
        // The kill may come before, during or after the `send`.
        farm.kill_agent(0);
        farm.start_agent(0);
        sending.wait().unwrap();
        // Whether or not it succeeded, a retry with the same request id must not type the line twice.
        farm.cli_until_ok(&arguments);
        sent += 1;
    }
    farm.cli(&["send", &runner, "--key", "ctrl-d"]).ok();
    farm.await_runner(&runner, "terminated");
    has_all(&file, sent);
}
