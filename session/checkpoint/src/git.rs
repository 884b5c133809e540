//! Runs the `git` program for the rest of this crate, builds its input and parses its output. Every call overrides git's
//! configuration and environment, so that a repository's configuration cannot start a program or open a connection.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::thread::{self, ScopedJoinHandle};
use std::time::Duration;

use rustix::fs::{Access, access};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::error::{Error, Result, WithPath};

/// Enough for a call that reads a whole history.
pub(crate) const LONG_TIMEOUT: Duration = Duration::from_hours(2);

const CONFIG_OVERRIDES: [(&str, &str); 9] = [
    ("core.fsmonitor", "false"),
    ("core.hooksPath", "/dev/null"),
    ("core.untrackedCache", "false"),
    ("core.splitIndex", "false"),
    ("core.protectNTFS", "false"),
    ("core.commitGraph", "false"),
    ("safe.directory", "*"),
    ("gc.auto", "0"),
    ("maintenance.auto", "false"),
];

/// Git's path. Given a bare name and a changed environment, the standard library forks, and a node spends more on copying its page
/// tables than git does on its work.
fn program() -> PathBuf {
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    let is_program =
        |path: &PathBuf| path.is_absolute() && path.is_file() && access(path, Access::EXEC_OK).is_ok();
    std::env::split_paths(&search_path)
        .map(|dir| dir.join("git"))
        .find(is_program)
        .unwrap_or_else(|| "git".into())
}

/// A builder for one git command.
pub(crate) struct Git {
    command: Command,
    /// Git's subcommand, for error messages.
    subcommand: String,
    dir: PathBuf,
    /// How many configuration overrides are in the environment so far.
    override_count: usize,
    timeout: Duration,
    /// An exit code besides 0 that is not a failure.
    accepted_exit_code: i32,
}

impl Git {
    /// Prepares to run git in `dir`. `arguments` are separated by spaces.
    pub(crate) fn new(dir: &Path, arguments: &str) -> Self {
        let mut command = Command::new(program());
        command.arg0("git").args(arguments.split(' ')).current_dir(dir).env_clear();
        // Without `HOME`, git fails on a configuration that has a path with `~`.
        command.env("HOME", std::env::var_os("HOME").unwrap_or_else(|| "/nonexistent".into()));
        command.envs(std::env::var_os("PATH").map(|path| ("PATH", path))).envs([
            ("GIT_CONFIG_GLOBAL", "/dev/null"),
            ("LC_ALL", "C"),
            ("GIT_CONFIG_NOSYSTEM", "1"),
            ("GIT_ATTR_NOSYSTEM", "1"),
            ("GIT_OPTIONAL_LOCKS", "0"),
            ("GIT_NO_LAZY_FETCH", "1"),
            // Also blocks fetching in versions of git that ignore `GIT_NO_LAZY_FETCH`.
            ("GIT_ALLOW_PROTOCOL", ""),
            ("GIT_NO_REPLACE_OBJECTS", "1"),
            ("GIT_TERMINAL_PROMPT", "0"),
            ("GIT_FLUSH", "0"),
            // Git allocates zlib's buffers again for each object. These stop glibc from returning that memory to the kernel each time.
            ("MALLOC_TRIM_THRESHOLD_", "16777216"),
            ("MALLOC_MMAP_THRESHOLD_", "4194304"),
        ]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let subcommand = arguments.split(' ').next().unwrap_or_default().to_owned();
        let git = Self {
            command,
            subcommand,
            dir: dir.into(),
            override_count: 0,
            timeout: LONG_TIMEOUT,
            accepted_exit_code: 0,
        };
        CONFIG_OVERRIDES.iter().fold(git, |git, (key, value)| git.with_config(key, value))
    }

    /// Lets git read the configuration of the user on this machine: their ignore rules, filters and name.
    pub(crate) fn with_user_config(mut self) -> Self {
        const KEPT_GIT_VARIABLE_PREFIXES: [&str; 5] = [
            "GIT_CONFIG_GLOBAL",
            "GIT_CONFIG_SYSTEM",
            "GIT_CONFIG_NOSYSTEM",
            "GIT_AUTHOR_",
            "GIT_COMMITTER_",
        ];
        let user_variables = std::env::vars_os().filter(|(name, _)| {
            let name = name.to_string_lossy();
            name != "LC_ALL"
                && (!name.starts_with("GIT_")
                    || KEPT_GIT_VARIABLE_PREFIXES.iter().any(|prefix| name.starts_with(prefix)))
        });
        self.command.env_remove("GIT_CONFIG_NOSYSTEM").env_remove("GIT_CONFIG_GLOBAL").envs(user_variables);
        self
    }

    /// Overrides one configuration key.
    pub(crate) fn with_config(mut self, key: &str, value: impl AsRef<OsStr>) -> Self {
        let index = self.override_count;
        self.override_count += 1;
        self.env(&format!("GIT_CONFIG_KEY_{index}"), key)
            .env(&format!("GIT_CONFIG_VALUE_{index}"), value)
            .env("GIT_CONFIG_COUNT", (index + 1).to_string())
    }

    pub(crate) fn env(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.command.env(name, value);
        self
    }

    pub(crate) fn args(mut self, args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Self {
        self.command.args(args);
        self
    }

    /// Treats this exit code as success too.
    pub(crate) fn accept_exit_code(self, accepted_exit_code: i32) -> Self {
        Self { accepted_exit_code, ..self }
    }

    /// Shortens the timeout. This is for read-only calls, which are normally quick. They can still hang: a file that git
    /// opens in the repository might be a named pipe that nobody writes to.
    pub(crate) fn with_short_timeout(self) -> Self {
        self.with_timeout(Duration::from_mins(2))
    }

    pub(crate) fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Lets a timeout end git's helpers too, which would otherwise hold its pipes open.
    pub(crate) fn in_own_process_group(mut self) -> Self {
        self.command.process_group(0);
        self
    }

    pub(crate) fn stdin_from(mut self, file: &Path) -> Result<Self> {
        self.command.stdin(File::open(file).with_path(file)?);
        Ok(self)
    }

    pub(crate) fn append_stdout_to(mut self, file: &Path) -> Result<Self> {
        self.command.stdout(File::options().create(true).append(true).open(file).with_path(file)?);
        Ok(self)
    }

    /// Runs git and returns its stdout.
    pub(crate) fn run(self) -> Result<Vec<u8>> {
        self.run_with_input(b"")
    }

    /// Runs git and returns its stdout as text, without trailing whitespace.
    pub(crate) fn run_to_string(self) -> Result<String> {
        Ok(lossy_string(self.run()?.trim_ascii_end()))
    }

    /// Runs a query. Returns `None` if git prints nothing; exit code 1 means "not found" here and is not a failure.
    pub(crate) fn run_to_optional_string(self) -> Result<Option<String>> {
        Ok(Some(self.accept_exit_code(1).run_to_string()?).filter(|line| !line.is_empty()))
    }

    /// Runs git with `input` on stdin and returns its stdout.
    pub(crate) fn run_with_input(self, input: &[u8]) -> Result<Vec<u8>> {
        let (dir, mut stdout) = (self.dir.clone(), Vec::new());
        self.run_streaming(input, |output| output.read_to_end(&mut stdout).with_path(&dir))?;
        Ok(stdout)
    }

    /// Runs git with `input` on stdin, and lets `read` consume its stdout while git runs.
    pub(crate) fn run_streaming<T>(
        self,
        input: &[u8],
        read: impl FnOnce(&mut dyn BufRead) -> Result<T>,
    ) -> Result<T> {
        self.with_pipes(|stdin, stdout| {
            thread::scope(|scope| {
                if let Some(mut stdin) = stdin.filter(|_| !input.is_empty()) {
                    // A write error is ignored: if git stops reading, its exit code says why.
                    scope.spawn(move || stdin.write_all(input).ok());
                }
                match stdout {
                    Some(stdout) => read(&mut BufReader::with_capacity(1 << 16, stdout)),
                    None => read(&mut io::empty()),
                }
            })
        })
    }

    /// Runs git with what `write` produces on its stdin, and discards its stdout.
    pub(crate) fn feed(mut self, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> Result<()> {
        self.command.stdout(Stdio::null());
        let dir = self.dir.clone();
        self.with_pipes(|stdin, _| stdin.map_or(Ok(()), |mut stdin| write(&mut stdin)).with_path(&dir))
    }

    /// Runs git and gives the closure its stdin and stdout, for queries that depend on earlier replies.
    pub(crate) fn interact<T>(
        self,
        interact: impl FnOnce(&mut dyn Write, &mut dyn BufRead) -> io::Result<T>,
    ) -> Result<T> {
        let dir = self.dir.clone();
        self.with_pipes(|stdin, stdout| {
            let (stdin, stdout) =
                stdin.zip(stdout).ok_or_else(|| io::Error::other("no pipe to git")).with_path(&dir)?;
            let mut stdin = BufWriter::with_capacity(1 << 16, stdin);
            let result = interact(&mut stdin, &mut BufReader::new(stdout)).with_path(&dir)?;
            stdin.flush().with_path(&dir).map(|()| result)
        })
    }

    /// Starts git, runs `work` on its stdin and stdout, and waits for git to exit. Kills git if the timeout expires first.
    fn with_pipes<T>(
        mut self,
        work: impl FnOnce(Option<ChildStdin>, Option<ChildStdout>) -> Result<T>,
    ) -> Result<T> {
        let mut child = match self.command.spawn() {
            Err(error) if error.kind() == io::ErrorKind::NotFound && self.dir.is_dir() => Err(Error::NoGit),
            other => other.with_path(&self.dir),
        }?;
        let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
        // Nothing is sent on this channel. The sender is dropped when git closes its stderr, which shows that git has ended.
        let (stderr_open, stderr_closed) = sync_channel::<()>(0);
        let (result, stderr_text, (was_killed_by_timeout, status)) = thread::scope(|scope| {
            let stderr_reader = scope.spawn(move || {
                let _stderr_open = stderr_open;
                stderr.map(last_lines).unwrap_or_default()
            });
            let timeout = self.timeout;
            let watchdog = scope.spawn(move || {
                let timed_out = stderr_closed.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout);
                if timed_out {
                    kill_process_group(Pid::from_child(&child), Signal::KILL).ok();
                }
                (timed_out && child.kill().is_ok(), child.wait())
            });
            (work(stdin, stdout), join_thread(stderr_reader), join_thread(watchdog))
        });
        let status = status.with_path(&self.dir)?;
        let (command, path) = (self.subcommand, self.dir);
        let disk_full_phrases = ["No space left", "Out of diskspace", "quota exceeded"];
        // If `work` fails, it closes the pipes, and git can die of SIGPIPE. The error to report is then the one from `work`.
        let died_after_work_failed = result.is_err() && status.code().is_none();
        if was_killed_by_timeout {
            Err(Error::GitTimedOut { command, path })
        } else if status.success() || status.code() == Some(self.accepted_exit_code) || died_after_work_failed
        {
            result
        } else if disk_full_phrases.iter().any(|phrase| stderr_text.contains(phrase)) {
            Err(Error::DiskFull { path })
        } else {
            Err(Error::Git {
                command,
                path,
                stderr_text: if stderr_text.is_empty() { status.to_string() } else { stderr_text },
            })
        }
    }
}

/// The last six lines of stderr, joined into one.
fn last_lines(stderr: impl Read) -> String {
    let mut lines = Vec::new();
    for line in BufReader::new(stderr).split(b'\n').map_while(io::Result::ok) {
        lines.push(printable_tail(&line, 400));
        lines.drain(..lines.len().saturating_sub(6));
    }
    lines.join(" ")
}

pub(crate) fn join_thread<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

pub(crate) fn lossy_string(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Returns the last `chars_max` characters, with control characters replaced so that the text is safe to print.
pub(crate) fn printable_tail(bytes: &[u8], chars_max: usize) -> String {
    let chars: Vec<char> =
        lossy_string(bytes).chars().map(|c| if c.is_control() { '?' } else { c }).collect();
    let skipped = chars.len().saturating_sub(chars_max);
    (skipped > 0).then_some(&'…').into_iter().chain(&chars[skipped..]).collect()
}

pub(crate) fn bytes_to_path(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

pub(crate) fn path_to_bytes(path: &Path) -> &[u8] {
    path.as_os_str().as_bytes()
}

/// Splits the NUL-separated output that git prints with `-z`.
pub(crate) fn split_at_nul(output: &[u8]) -> impl Iterator<Item = &[u8]> {
    output.split(|byte| *byte == 0).filter(|record| !record.is_empty())
}

/// Splits `record` at the first byte that equals `separator`.
pub(crate) fn split_once(record: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    record.iter().position(|byte| *byte == separator).map(|index| (&record[..index], &record[index + 1..]))
}

/// Builds input for git: the items, each followed by the byte `terminator`.
pub(crate) fn join_terminated(items: impl IntoIterator<Item = impl AsRef<[u8]>>, terminator: u8) -> Vec<u8> {
    let mut output = Vec::new();
    for item in items {
        output.extend_from_slice(item.as_ref());
        output.push(terminator);
    }
    output
}

/// Quotes a path or a configuration value for input that git reads line by line.
pub(crate) fn quote_for_git(value: &[u8]) -> Vec<u8> {
    let mut output = vec![b'"'];
    for byte in value {
        match byte {
            b'\n' => output.extend(b"\\n"),
            b'"' | b'\\' => output.extend([b'\\', *byte]),
            _ => output.push(*byte),
        }
    }
    output.push(b'"');
    output
}

/// Whether `word` is a full SHA-1 or SHA-256 object id.
pub(crate) fn is_object_id(word: &str) -> bool {
    matches!(word.len(), 40 | 64) && word.bytes().all(|byte| byte.is_ascii_hexdigit())
}

pub(crate) fn to_hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(2 * bytes.len());
    for byte in bytes {
        for half in [byte >> 4, byte & 0xf] {
            text.push(b"0123456789abcdef"[usize::from(half)].into());
        }
    }
    text
}
