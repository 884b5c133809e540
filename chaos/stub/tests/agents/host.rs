//! A simulated host for one session: a temporary home directory and work tree, in which a real coding agent runs against the model
//! stub. It starts the program and reads its transcripts as the host's agent would. The assertion methods wait until their
//! condition holds.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, UNIX_EPOCH};

use rustix::process::{Pid, Signal, kill_process_group};
use rustix::pty::{self, OpenptFlags};
use stratavore_adapter::{
    Activity, Mode, Reader, Start, Summary, TranscriptEntry, recognise_kind, remove_run_state,
};
use stratavore_needs as needs;
use stratavore_stub::{Request, Stub};

pub(crate) const KEY: &str = "made-up-key-0123456789-abcdefghij";
pub(crate) const SESSION: &str = "11111111-2222-4333-8444-555555555555";
pub(crate) const FORK: &str = "66666666-2222-4333-8444-555555555555";
const TIMEOUT: Duration = Duration::from_secs(240);

pub(crate) struct Host {
    pub(crate) stub: Arc<Stub>,
    pub(crate) start: Start,
    pub(crate) env: BTreeMap<String, String>,
    pub(crate) said: Vec<TranscriptEntry>,
    reader: Reader,
    offsets: BTreeMap<String, usize>,
    child: Option<(Child, JoinHandle<()>)>,
    input: Option<File>,
    output: Arc<Mutex<Vec<u8>>>,
    root: tempfile::TempDir,
}

impl Host {
    pub(crate) fn new(mode: Mode, command: &[&str]) -> Host {
        if stratavore_adapter::CodingAgent::of_program(command[0]).is_some() {
            needs::require(needs::tool(command[0], stratavore_stub::programs().join(command[0])));
        }
        let command: Vec<_> = command.iter().map(ToString::to_string).collect();
        let start = Start {
            kind: recognise_kind(&command),
            mode,
            command,
            session: SESSION.into(),
            name: "otter".into(),
            ..Start::default()
        };
        Host::with(Arc::new(Stub::start().unwrap()), start)
    }

    fn with(stub: Arc<Stub>, start: Start) -> Host {
        let root = tempfile::tempdir().unwrap();
        let folder = |name| {
            fs::create_dir(root.path().join(name)).unwrap();
            root.path().join(name).display().to_string()
        };
        let base_env = [
            ("PATH", format!("{}:{}:/usr/bin:/bin", folder("bin"), stratavore_stub::programs().display())),
            ("HOME", folder("home")),
            ("TMPDIR", folder("tmp")),
            ("TERM", "xterm-256color".into()),
            ("ANTHROPIC_API_KEY", KEY.into()),
            ("OPENAI_API_KEY", KEY.into()),
        ];
        Host {
            env: base_env
                .into_iter()
                .map(|(name, value)| (name.into(), value))
                .chain(stub.environment())
                .collect(),
            reader: Reader::new(start.kind),
            start: Start { dir: folder("dir").into(), tree: folder("tree").into(), ..start },
            stub,
            said: Vec::new(),
            offsets: BTreeMap::new(),
            child: None,
            input: None,
            output: Arc::default(),
            root,
        }
    }

    /// Another host with the same stub and command, and no files.
    pub(crate) fn another_host(&self) -> Host {
        Host::with(self.stub.clone(), self.start.clone())
    }

    /// Kills this host. The next host gets only the data that moves with the session.
    pub(crate) fn moved(mut self, mode: Mode, message: Option<&str>) -> Host {
        self.kill();
        let Summary { own_id, model, .. } = self.summary();
        let next = Host::with(
            self.stub.clone(),
            Start { mode, own_id, model, message: message.map(Into::into), ..self.start.clone() },
        );
        for file in self
            .transcripts()
            .into_iter()
            .map(PathBuf::from)
            .chain(self.start.kind.files_to_checkpoint(&self.start.dir))
        {
            let text = fs::read_to_string(self.start.dir.join(&file)).unwrap();
            assert!(!text.contains(&KEY[15..]), "the key is in {file:?}");
            next.write(&format!("dir/{}", file.display()), text);
        }
        next
    }

    pub(crate) fn path(&self, path: &str) -> PathBuf {
        self.root.path().join(path)
    }

    pub(crate) fn write(&self, path: &str, bytes: impl AsRef<[u8]>) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, bytes).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o700)).unwrap();
    }

    pub(crate) fn variables(&self) -> impl Fn(&str) -> Option<String> {
        |name| self.env.get(name).cloned()
    }

    /// Runs a shell script in the work tree, with this host's environment.
    pub(crate) fn shell(&self, script: &str) {
        let output = Command::new("sh")
            .args(["-ec", script])
            .env_clear()
            .envs(&self.env)
            .current_dir(&self.start.tree)
            .output()
            .unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
    }

    /// Whether this host's Claude Code has at least that version.
    pub(crate) fn has_claude_since(&self, version: [u32; 3]) -> bool {
        self.shell("claude --version >../version");
        let text = fs::read_to_string(self.path("version")).unwrap();
        let numbers = text.split(['.', ' ']).take(3).map(|number| number.parse::<u32>().unwrap());
        numbers.ge(version)
    }

    pub(crate) fn run(&mut self) -> &mut Host {
        remove_run_state(&self.start.dir);
        let mut command = Command::new("setsid");
        let [stdin, input, output, stdout]: [OwnedFd; 4] = if self.start.mode == Mode::Terminal {
            command.arg("--ctty");
            let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
            let master = pty::openpt(flags).unwrap();
            pty::unlockpt(&master).unwrap();
            let size = rustix::termios::Winsize { ws_row: 40, ws_col: 120, ws_xpixel: 0, ws_ypixel: 0 };
            rustix::termios::tcsetwinsize(&master, size).unwrap();
            let slave = pty::ioctl_tiocgptpeer(&master, flags).unwrap();
            [slave.try_clone().unwrap(), master.try_clone().unwrap(), master, slave]
        } else {
            let (to, from) = (std::io::pipe().unwrap(), std::io::pipe().unwrap());
            [to.0.into(), to.1.into(), from.0.into(), from.1.into()]
        };
        command.arg(std::env::current_exe().unwrap()).args([
            "runner",
            "--exact",
            "--ignored",
            "--nocapture",
            "--quiet",
        ]);
        command.env_clear().envs(&self.env).env("TEST_START", serde_json::to_string(&self.start).unwrap());
        command.current_dir(&self.start.tree).stdin(stdin).stderr(stdout.try_clone().unwrap()).stdout(stdout);
        (self.output, self.input) = (Arc::default(), Some(input.into()));
        let (captured, mut output) = (self.output.clone(), File::from(output));
        let reader_thread = std::thread::spawn(move || {
            let mut buffer = [0; 1 << 16];
            while let Ok(length @ 1..) = output.read(&mut buffer) {
                captured.lock().unwrap().extend(&buffer[..length]);
                // Answer cursor position queries, as a terminal would.
                if buffer[..length].windows(4).any(|it| it == b"\x1b[6n") {
                    output.write_all(b"\x1b[1;1R").ok();
                }
            }
        });
        self.child = Some((command.spawn().unwrap(), reader_thread));
        self
    }

    fn kill(&mut self) {
        if let Some((mut child, _)) = self.child.take() {
            kill_process_group(Pid::from_child(&child), Signal::KILL).ok();
            child.wait().unwrap();
        }
    }

    pub(crate) fn keys(&mut self, keys: &str) -> &mut Host {
        self.input.as_ref().unwrap().write_all(keys.as_bytes()).unwrap();
        self
    }

    /// Presses the key every second until `done`, because dialogs ignore keys just after they open.
    #[track_caller]
    pub(crate) fn press(&mut self, key: &str, done: impl Fn(&mut Host) -> bool) -> &mut Host {
        let mut last = Instant::now();
        self.until("the effect of a key", |host| {
            if !done(host) && last.elapsed() > Duration::from_secs(1) {
                host.keys(key);
                last = Instant::now();
            }
            done(host)
        })
    }

    pub(crate) fn close(&mut self) -> &mut Host {
        self.input = None;
        self
    }

    pub(crate) fn output(&self) -> String {
        String::from_utf8_lossy(&self.output.lock().unwrap()).into_owned()
    }

    pub(crate) fn transcripts(&self) -> Vec<String> {
        self.start.kind.transcripts(&self.start.dir)
    }

    pub(crate) fn summary(&mut self) -> Summary {
        for file in self.transcripts() {
            let (bytes, offset) = (
                fs::read(self.start.dir.join(&file)).unwrap(),
                self.offsets.entry(file.clone()).or_default(),
            );
            for line in
                bytes[*offset..].split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n"))
            {
                self.said.extend(self.reader.read(&file, line));
                *offset += line.len();
            }
        }
        self.reader.summary()
    }

    pub(crate) fn unfinished_calls(&mut self) -> Vec<String> {
        self.summary();
        self.reader.steps().unfinished().map(|(_, description)| description.clone()).collect()
    }

    pub(crate) fn activity(&mut self) -> Activity {
        self.summary();
        self.reader.activity(&self.start.kind.status(&self.start.dir))
    }

    #[track_caller]
    pub(crate) fn until(&mut self, what: &str, mut done: impl FnMut(&mut Host) -> bool) -> &mut Host {
        let began = Instant::now();
        loop {
            let cannot_succeed =
                began.elapsed() > TIMEOUT || self.child.as_ref().is_none_or(|(_, it)| it.is_finished());
            if done(self) {
                return self;
            }
            assert!(
                !cannot_succeed,
                "expected {what}: {:?} {:?}\n{:?}",
                self.activity(),
                self.summary(),
                self.output()
            );
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    #[track_caller]
    pub(crate) fn shows(&mut self, text: &str) -> &mut Host {
        self.until(text, |host| host.output().contains(text))
    }

    #[track_caller]
    pub(crate) fn idle_after(&mut self, turns: u32) -> &mut Host {
        self.until(&format!("{turns} turns"), |host| {
            host.summary().turns == turns && host.activity() == Activity::Idle
        })
    }

    #[track_caller]
    pub(crate) fn waits_for(&mut self, text: &str) -> &mut Host {
        self.until(text, |host| matches!(host.activity(), Activity::Waiting { what } if what.contains(text)))
    }

    #[track_caller]
    pub(crate) fn fails_with(&mut self, text: &str) -> &mut Host {
        self.until(text, |host| matches!(host.activity(), Activity::Failed { error } if error.contains(text)))
    }

    /// Waits until the program reports the retry that the script step `status: 429 30` causes.
    #[track_caller]
    pub(crate) fn is_throttled(&mut self) -> &mut Host {
        self.until("throttling with a retry time", |host| {
            let Activity::Throttled { until_ms: Some(until) } = host.activity() else { return false };
            let ahead = (UNIX_EPOCH + Duration::from_millis(until)).duration_since(host.last_request().at);
            ahead.is_ok_and(|ahead| (20..120).contains(&ahead.as_secs()))
        })
    }

    #[track_caller]
    pub(crate) fn exits(&mut self, code: i32) -> &mut Host {
        self.until("the program to exit", |host| host.child.as_ref().unwrap().1.is_finished());
        assert_eq!(self.child.take().unwrap().0.wait().unwrap().code(), Some(code), "{}", self.output());
        self
    }

    /// The newest request to the model, not counting requests for a title.
    pub(crate) fn last_request(&self) -> Request {
        self.stub
            .requests()
            .into_iter()
            .rfind(|it| !it.body.is_empty() && !it.body.contains("\"json_schema\""))
            .unwrap()
    }

    #[track_caller]
    pub(crate) fn has_same_token_counts_as_stub(&mut self) {
        let sums = self
            .stub
            .requests()
            .iter()
            .fold((0, 0), |sums, it| (sums.0 + it.input_tokens, sums.1 + it.output_tokens));
        let summary = self.summary();
        assert_eq!((summary.input_tokens, summary.output_tokens), sums);
    }

    #[track_caller]
    pub(crate) fn has_said(&mut self, role: &str, text: &str) -> &mut Host {
        self.summary();
        assert_eq!(
            self.said.iter().filter(|it| it.role == role && it.text == text).count(),
            1,
            "{text} in {:#?}",
            self.said
        );
        self
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.kill();
    }
}
