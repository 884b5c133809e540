//! Runs the `git` program for the rest of this crate, and parses and builds its input and output. Every call overrides settings
//! and environment so that a repository's configuration cannot start a program or open a connection.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::thread::{self, ScopedJoinHandle};
use std::time::Duration;

use crate::error::{At, Error, Result};

const OVERRIDES: [(&str, &str); 9] = [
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

/// A builder for one git command.
pub(crate) struct Git {
    command: Command,
    name: String,
    dir: PathBuf,
    /// How many configuration overrides are in the environment so far.
    settings: usize,
    limit: Duration,
    /// An exit code besides 0 that is not a failure.
    accepted: i32,
}

impl Git {
    /// `words` are git's arguments, separated by spaces.
    pub(crate) fn new(dir: &Path, words: &str) -> Self {
        let mut command = Command::new("git");
        command.args(words.split(' ')).current_dir(dir).env_clear();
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
        ]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let name = words.split(' ').next().unwrap_or_default().to_owned();
        let git =
            Self { command, name, dir: dir.into(), settings: 0, limit: Duration::from_hours(2), accepted: 0 };
        OVERRIDES.iter().fold(git, |git, (key, value)| git.set(key, value))
    }

    /// Lets git read the configuration of the user on this machine: their ignore rules, filters and name.
    pub(crate) fn with_user_config(mut self) -> Self {
        const KEPT: [&str; 5] = [
            "GIT_CONFIG_GLOBAL",
            "GIT_CONFIG_SYSTEM",
            "GIT_CONFIG_NOSYSTEM",
            "GIT_AUTHOR_",
            "GIT_COMMITTER_",
        ];
        let theirs = std::env::vars_os().filter(|(name, _)| {
            let name = name.to_string_lossy();
            name != "LC_ALL" && (!name.starts_with("GIT_") || KEPT.iter().any(|kept| name.starts_with(kept)))
        });
        self.command.env_remove("GIT_CONFIG_NOSYSTEM").env_remove("GIT_CONFIG_GLOBAL").envs(theirs);
        self
    }

    /// Overrides one configuration key.
    pub(crate) fn set(mut self, key: &str, value: impl AsRef<OsStr>) -> Self {
        let at = self.settings;
        self.settings += 1;
        self.env(&format!("GIT_CONFIG_KEY_{at}"), key)
            .env(&format!("GIT_CONFIG_VALUE_{at}"), value)
            .env("GIT_CONFIG_COUNT", (at + 1).to_string())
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
    pub(crate) fn accept(self, accepted: i32) -> Self {
        Self { accepted, ..self }
    }

    /// Shortens the timeout, for read-only calls. They would block forever if a file of the repository were a named pipe.
    pub(crate) fn with_short_timeout(self) -> Self {
        Self { limit: Duration::from_mins(2), ..self }
    }

    pub(crate) fn reading(mut self, file: &Path) -> Result<Self> {
        self.command.stdin(File::open(file).at(file)?);
        Ok(self)
    }

    pub(crate) fn appending(mut self, file: &Path) -> Result<Self> {
        self.command.stdout(File::options().create(true).append(true).open(file).at(file)?);
        Ok(self)
    }

    pub(crate) fn run(self) -> Result<Vec<u8>> {
        self.feed(b"")
    }

    pub(crate) fn line(self) -> Result<String> {
        Ok(text(self.run()?.trim_ascii_end()))
    }

    /// Runs a query. Returns `None` if git prints nothing; exit code 1 means "not found" here and is not a failure.
    pub(crate) fn answer(self) -> Result<Option<String>> {
        Ok(Some(self.accept(1).line()?).filter(|line| !line.is_empty()))
    }

    /// Runs git with `input` on stdin and returns its stdout.
    pub(crate) fn feed(self, input: &[u8]) -> Result<Vec<u8>> {
        let (dir, mut all) = (self.dir.clone(), Vec::new());
        self.stream(input, |output| output.read_to_end(&mut all).at(&dir))?;
        Ok(all)
    }

    pub(crate) fn stream<T>(
        self,
        input: &[u8],
        read: impl FnOnce(&mut dyn BufRead) -> Result<T>,
    ) -> Result<T> {
        self.with_pipes(|stdin, stdout| {
            thread::scope(|scope| {
                if let Some(mut stdin) = stdin.filter(|_| !input.is_empty()) {
                    // If git stops reading, its exit code says why.
                    scope.spawn(move || stdin.write_all(input).ok());
                }
                match stdout {
                    Some(stdout) => read(&mut BufReader::with_capacity(1 << 16, stdout)),
                    None => read(&mut io::empty()),
                }
            })
        })
    }

    /// Runs git and gives the closure its stdin and stdout, for queries that depend on earlier replies.
    pub(crate) fn interact<T>(
        self,
        interact: impl FnOnce(&mut dyn Write, &mut dyn BufRead) -> io::Result<T>,
    ) -> Result<T> {
        let dir = self.dir.clone();
        self.with_pipes(|stdin, stdout| {
            let (stdin, stdout) =
                stdin.zip(stdout).ok_or_else(|| io::Error::other("no pipe to git")).at(&dir)?;
            let mut stdin = BufWriter::with_capacity(1 << 16, stdin);
            let result = interact(&mut stdin, &mut BufReader::new(stdout)).at(&dir)?;
            stdin.flush().at(&dir).map(|()| result)
        })
    }

    fn with_pipes<T>(
        mut self,
        work: impl FnOnce(Option<ChildStdin>, Option<ChildStdout>) -> Result<T>,
    ) -> Result<T> {
        let mut child = match self.command.spawn() {
            Err(error) if error.kind() == io::ErrorKind::NotFound && self.dir.is_dir() => Err(Error::NoGit),
            other => other.at(&self.dir),
        }?;
        let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
        let (alive, ended) = sync_channel::<()>(0);
        let (result, stderr_text, (stuck, status)) = thread::scope(|scope| {
            let stderr_text = scope.spawn(move || {
                let _alive = alive;
                stderr.map(last_lines).unwrap_or_default()
            });
            let limit = self.limit;
            let end = scope.spawn(move || {
                let timed_out = ended.recv_timeout(limit) == Err(RecvTimeoutError::Timeout);
                (timed_out && child.kill().is_ok(), child.wait())
            });
            (work(stdin, stdout), join_thread(stderr_text), join_thread(end))
        });
        let status = status.at(&self.dir)?;
        let (command, path) = (self.name, self.dir);
        let full = ["No space left", "Out of diskspace", "quota exceeded"];
        if stuck {
            Err(Error::Stuck { command, path })
        } else if status.success()
            || status.code() == Some(self.accepted)
            || (result.is_err() && status.code().is_none())
        {
            result
        } else if full.iter().any(|words| stderr_text.contains(words)) {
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
        lines.push(printable(&line, 400));
        lines.drain(..lines.len().saturating_sub(6));
    }
    lines.join(" ")
}

pub(crate) fn join_thread<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// The last `most` characters, with control characters replaced so that the text is safe to print.
pub(crate) fn printable(bytes: &[u8], most: usize) -> String {
    let all: Vec<char> = text(bytes).chars().map(|c| if c.is_control() { '?' } else { c }).collect();
    let cut = all.len().saturating_sub(most);
    (cut > 0).then_some(&'…').into_iter().chain(&all[cut..]).collect()
}

pub(crate) fn path(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

pub(crate) fn bytes(path: &Path) -> &[u8] {
    path.as_os_str().as_bytes()
}

/// Splits the NUL-separated output that git prints with `-z`.
pub(crate) fn records(output: &[u8]) -> impl Iterator<Item = &[u8]> {
    output.split(|byte| *byte == 0).filter(|record| !record.is_empty())
}

/// Splits `record` at the first byte that equals `at`.
pub(crate) fn cut(record: &[u8], at: u8) -> Option<(&[u8], &[u8])> {
    record.iter().position(|byte| *byte == at).map(|at| (&record[..at], &record[at + 1..]))
}

/// Builds input for git: the items, each followed by the byte `end`.
pub(crate) fn list(items: impl IntoIterator<Item = impl AsRef<[u8]>>, end: u8) -> Vec<u8> {
    let mut all = Vec::new();
    for item in items {
        all.extend_from_slice(item.as_ref());
        all.push(end);
    }
    all
}

/// Quotes a path or a configuration value for the places where git reads line by line.
pub(crate) fn quoted(name: &[u8]) -> Vec<u8> {
    let mut all = vec![b'"'];
    for byte in name {
        match byte {
            b'\n' => all.extend(b"\\n"),
            b'"' | b'\\' => all.extend([b'\\', *byte]),
            _ => all.push(*byte),
        }
    }
    all.push(b'"');
    all
}

/// Whether `word` is a full SHA-1 or SHA-256 object id.
pub(crate) fn is_id(word: &str) -> bool {
    matches!(word.len(), 40 | 64) && word.bytes().all(|byte| byte.is_ascii_hexdigit())
}
