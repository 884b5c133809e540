//! Runs a script on a machine, through the `ssh` on PATH.
//!
//! The remote command is always the same text, which every login shell reads alike. The script, with all that people have typed,
//! travels as the first line of standard input. Files and secrets follow it there.

use std::path::PathBuf;
use std::process::{Output, Stdio};

use stratavore_cli::destination::Destination;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{ChildStdin, Command};

use crate::errors::{Exit, Failure, Result};

const PRELUDE: &str = include_str!("scripts/prelude.sh");

/// `read` takes no more than its line from a pipe, whereas a shell that reads its script from there might.
const SHELL: &str = r#"sh -c 'read -r script && eval "$(printf %b "$script")"'"#;

const MARK: &str = "@stratavore ";

/// Several connections cannot share a terminal for prompts. A dead connection ends after two minutes; a slow one never does.
const OPTIONS: [&str; 6] = [
    "BatchMode=yes",
    "ConnectTimeout=30",
    "ServerAliveInterval=15",
    "ServerAliveCountMax=8",
    "ClearAllForwardings=yes",
    "RemoteCommand=none",
];

/// The exit code with which ssh reports its own failures.
const SSH_FAILED: i32 = 255;

/// What a script has said, in order.
#[derive(Default)]
pub(super) struct Reply(Vec<(String, String)>);

impl Reply {
    pub(super) fn parse(stdout: &str) -> Self {
        let pairs = stdout.lines().filter_map(|line| line.strip_prefix(MARK)?.split_once('='));
        Self(pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
    }

    pub(super) fn all(&self, key: &str) -> Vec<&str> {
        self.0.iter().filter(|(said, _)| said == key).map(|(_, value)| value.as_str()).collect()
    }

    pub(super) fn has(&self, key: &str) -> bool {
        !self.all(key).is_empty()
    }

    /// The first value of `key`, or an empty text.
    pub(super) fn get(&self, key: &str) -> &str {
        self.all(key).first().copied().unwrap_or_default().trim()
    }
}

/// Lines of `sh` that set variables.
pub(super) fn assignments(variables: &[(&str, &str)]) -> String {
    variables
        .iter()
        .map(|(name, value)| [*name, "=", &stratavore_adapter::shell::quote(value), "\n"].concat())
        .collect()
}

/// The name or address that ssh's configuration has for `destination`.
pub(super) async fn configured_host(destination: &Destination) -> String {
    let mut command = Command::new("ssh");
    command.args(["-G", "--", destination.as_str()]).stdin(Stdio::null()).kill_on_drop(true);
    let printed = command.output().await.map(|output| output.stdout).unwrap_or_default();
    let printed = String::from_utf8_lossy(&printed);
    let host = printed.lines().find_map(|line| line.strip_prefix("hostname "));
    host.unwrap_or_else(|| destination.host()).to_owned()
}

/// Runs a script that needs no input.
pub(super) async fn ask(destination: &Destination, with_sudo: bool, script: &str) -> Result<Reply> {
    run(destination, with_sudo, script, &[], std::future::ready(Ok(String::new()))).await
}

/// Runs `script` with the contents of `files` and then `last_lines` as its input. `last_lines` is awaited only after the copy, so
/// that a token in it does not expire meanwhile.
pub(super) async fn run(
    destination: &Destination,
    with_sudo: bool,
    script: &str,
    files: &[PathBuf],
    last_lines: impl Future<Output = Result<String>>,
) -> Result<Reply> {
    let mut command = Command::new("ssh");
    command.arg("-T").args(OPTIONS.into_iter().flat_map(|option| ["-o", option]));
    command.args(["--", destination.as_str()]);
    command.arg(if with_sudo { format!("sudo -n {SHELL}") } else { SHELL.to_owned() });
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let cannot_run = |error: std::io::Error| {
        Failure::new(Exit::Generic, "cannot run ssh")
            .cause(error.to_string())
            .advise("install OpenSSH's client, so that ssh is on PATH")
    };
    let mut child = command.spawn().map_err(cannot_run)?;
    let input = child.stdin.take().ok_or_else(|| cannot_run(std::io::ErrorKind::BrokenPipe.into()))?;
    let line = format!("{PRELUDE}{script}").replace('\\', r"\\").replace('\n', r"\n") + "\n";
    let (fed, output) =
        tokio::join!(Box::pin(feed(input, &line, files, last_lines)), Box::pin(child.wait_with_output()));
    fed?;
    conclude(destination, &output.map_err(cannot_run)?)
}

/// Fails only for causes on this side. If the other side stops reading, its output says why.
async fn feed(
    mut input: ChildStdin,
    line: &str,
    files: &[PathBuf],
    last_lines: impl Future<Output = Result<String>>,
) -> Result<()> {
    if input.write_all(line.as_bytes()).await.is_err() {
        return Ok(());
    }
    let mut buffer = vec![0; 1 << 20];
    for path in files {
        let unreadable = |error: std::io::Error| {
            Failure::new(Exit::Generic, format!("cannot read {}", path.display()))
                .cause(error.to_string())
                .advise("check the file, and run this command again")
        };
        let mut file = tokio::fs::File::open(path).await.map_err(unreadable)?;
        loop {
            let length = file.read(&mut buffer).await.map_err(unreadable)?;
            if length == 0 {
                break;
            }
            if input.write_all(&buffer[..length]).await.is_err() {
                return Ok(());
            }
        }
    }
    input.write_all(last_lines.await?.as_bytes()).await.ok();
    Ok(())
}

fn conclude(destination: &Destination, output: &Output) -> Result<Reply> {
    let reply = Reply::parse(&String::from_utf8_lossy(&output.stdout));
    if reply.has("finished") {
        return Ok(reply);
    }
    // The exit code tells an upgrade that a service was stopped, and is not known to have come back.
    let exit = if reply.has("restarted") { Exit::Timeout } else { Exit::Generic };
    if reply.has("error") {
        // What was done before the failure may remain, such as a restore.
        reply.all("note").into_iter().for_each(|note| super::report::progress(destination.as_str(), note));
        return Err(Failure::new(exit, reply.get("error"))
            .cause(reply.get("cause"))
            .advise(reply.get("next")));
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(explain(destination, output.status.code(), reply.has("started").then_some(exit), &stderr))
}

/// Explains a run that ended without a word from its script. `begun` has the exit code for a script that has started.
fn explain(destination: &Destination, code: Option<i32>, begun: Option<Exit>, stderr: &str) -> Failure {
    // A banner comes first, and the reason last.
    let last_line =
        stderr.lines().map(str::trim).rfind(|line| !line.is_empty()).unwrap_or("ssh gave no reason");
    let is_ssh_failure = code.is_none_or(|code| code == SSH_FAILED);
    let (exit, error, next) = if let (Some(exit), true) = (begun, is_ssh_failure) {
        let next = "run this command again; the machine undoes or finishes by itself what was begun";
        (exit, "the connection broke", next.to_owned())
    } else if let Some(exit) = begun {
        (exit, "a command failed there", "remove the cause, and run this command again".to_owned())
    } else if !is_ssh_failure {
        (
            Exit::Generic,
            "cannot run a shell there",
            format!("check that this works: ssh {destination} sh -c true"),
        )
    } else if stderr.contains("HOST IDENTIFICATION HAS CHANGED") {
        let next = format!("find out why; `ssh {destination}` shows both keys");
        (Exit::Permission, "its host key has changed", next)
    } else if stderr.contains("Host key verification failed") {
        let next = format!("run `ssh {destination}` once, and check and accept the key");
        (Exit::Permission, "its host key is unknown", next)
    } else if last_line.contains("Permission denied (") || stderr.contains("Too many authentication failures")
    {
        let next = format!("run `ssh-copy-id {destination}`, or `ssh-add` for a key with a passphrase");
        (Exit::Permission, "ssh cannot log in without asking for a password", next)
    } else {
        (Exit::Generic, "ssh cannot connect", format!("check that this works: ssh {destination} true"))
    };
    Failure::new(exit, error).cause(last_line).advise(next)
}
