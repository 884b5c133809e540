//! Runs the short-lived `init` and `join` commands that set up the nodes and agents of the local cluster.

use std::path::Path;
use std::process::Stdio;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::errors::{Exit, Failure, Result};

/// Runs a program with `input` on its stdin. `operation` completes the error message "cannot …". `log` is not written here:
/// it is the file that the error points the user to.
///
/// # Errors
/// Fails when the program cannot be started or exits with an error. The failure repeats the program's `error:`, `cause:` and
/// `next:` lines. A `next:` line tells the user what to do next.
pub(crate) async fn run(
    mut command: Command,
    input: Option<&str>,
    log: &Path,
    operation: &str,
) -> Result<()> {
    let stdin = if input.is_some() { Stdio::piped() } else { Stdio::null() };
    command.stdin(stdin).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let failed = |why: String| Failure::new(Exit::Generic, format!("cannot {operation}")).cause(why);
    let mut child = command.spawn().map_err(|error| failed(error.to_string()))?;
    if let (Some(input), Some(mut stdin)) = (input, child.stdin.take()) {
        // A write error is ignored: if the program has exited early, its own error is reported below.
        stdin.write_all(input.as_bytes()).await.ok();
    }
    let output = child.wait_with_output().await.map_err(|error| failed(error.to_string()))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr_text = String::from_utf8_lossy(&output.stderr);
    let text_after = |label: &str| {
        stderr_text.lines().rev().find_map(|line| line.strip_prefix(label)).map(|l| l.trim().to_owned())
    };
    let Some(error) = text_after("error:") else {
        let last = stderr_text.lines().last().unwrap_or("it said nothing").to_owned();
        return Err(failed(format!("{last} ({})", output.status)).next(format!("see {}", log.display())));
    };
    let cause = text_after("cause:").map_or_else(|| error.clone(), |cause| format!("{error}: {cause}"));
    Err(failed(cause).next(text_after("next:").unwrap_or_else(|| "stratavore doctor".to_owned())))
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn shell(script: &str, input: Option<&str>) -> Result<()> {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        run(command, input, Path::new("/logs/x"), "do it").await
    }

    #[tokio::test]
    async fn the_program_gets_its_input_and_its_error_lines_are_passed_on() {
        shell("read line && test \"$line\" = secret", Some("secret\n")).await.unwrap();
        let refused =
            shell("printf 'error: no\\ncause: why\\nnext: go\\n' >&2; exit 4", Some("unread")).await;
        let text = refused.unwrap_err().render();
        assert!(
            text.contains("cannot do it") && text.contains("no: why") && text.contains("next: go"),
            "{text}"
        );
        let without_output = shell("exit 9", None).await.unwrap_err().render();
        assert!(
            without_output.contains("it said nothing") && without_output.contains("/logs/x"),
            "{without_output}"
        );
    }
}
