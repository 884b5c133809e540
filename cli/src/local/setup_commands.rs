//! `stratavore up` starts a cluster on this machine. This module runs the short-lived `init` and `join` commands that set up the
//! cluster's nodes and host agents.

use std::path::Path;
use std::process::Stdio;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::errors::{Exit, Failure, Result};

/// Runs `command` with `input` on its stdin. `operation` completes the error message "cannot …".
///
/// `log_path` is the log file of the node or host agent that is being set up. It is used only as a hint: if the command fails
/// without printing an `error:` line, the failure tells the user to look there. The command's own output is not saved in it.
///
/// # Errors
/// Fails when the command cannot be started or exits with an error. The failure repeats the `error:`, `cause:` and `next:` lines
/// from the command's stderr. A `next:` line tells the user what to do next.
pub(crate) async fn run(
    mut command: Command,
    input: Option<&str>,
    log_path: &Path,
    operation: &str,
) -> Result<()> {
    let stdin = if input.is_some() { Stdio::piped() } else { Stdio::null() };
    command.stdin(stdin).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let failure_with_cause =
        |cause: String| Failure::new(Exit::Generic, format!("cannot {operation}")).cause(cause);
    let mut child = command.spawn().map_err(|error| failure_with_cause(error.to_string()))?;
    if let (Some(input), Some(mut stdin)) = (input, child.stdin.take()) {
        // A write error is ignored: if the command has exited early, the error that it printed is reported below.
        stdin.write_all(input.as_bytes()).await.ok();
    }
    let output = child.wait_with_output().await.map_err(|error| failure_with_cause(error.to_string()))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr_text = String::from_utf8_lossy(&output.stderr);
    let text_after = |label: &str| {
        stderr_text.lines().rev().find_map(|line| line.strip_prefix(label)).map(|l| l.trim().to_owned())
    };
    let Some(error) = text_after("error:") else {
        let last_line =
            stderr_text.lines().last().unwrap_or("the command printed no error message").to_owned();
        return Err(failure_with_cause(format!("{last_line} ({})", output.status))
            .advise(format!("see {}", log_path.display())));
    };
    let cause = text_after("cause:").map_or_else(|| error.clone(), |cause| format!("{error}: {cause}"));
    Err(failure_with_cause(cause)
        .advise(text_after("next:").unwrap_or_else(|| "stratavore doctor".to_owned())))
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn shell(script: &str, input: Option<&str>) -> Result<()> {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        run(command, input, Path::new("/logs/x"), "run the script").await
    }

    #[tokio::test]
    async fn the_command_gets_its_input_and_its_error_lines_are_passed_on() {
        shell("read line && test \"$line\" = secret", Some("secret\n")).await.unwrap();
        let result = shell("printf 'error: no\\ncause: why\\nnext: go\\n' >&2; exit 4", Some("unread")).await;
        let text = result.unwrap_err().render();
        assert!(
            text.contains("cannot run the script") && text.contains("no: why") && text.contains("next: go"),
            "{text}"
        );
        let without_output = shell("exit 9", None).await.unwrap_err().render();
        assert!(
            without_output.contains("the command printed no error message")
                && without_output.contains("/logs/x"),
            "{without_output}"
        );
    }
}
