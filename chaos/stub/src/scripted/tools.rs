//! The tools that the model may call.

use std::fs::{self, File};
use std::io::{self, Read, Seek};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;

use crate::link::{Interrupted, Link};

pub(crate) const QUESTION: &str = "AskUserQuestion";
pub(crate) const NAMES: [&str; 3] = ["Bash", "Write", QUESTION];
const OUTPUT_BYTES_MAX: u64 = 30_000;

/// What the model is told of a call that has succeeded or failed.
pub(crate) type Outcome = Result<String, String>;

pub(crate) fn call(link: &mut Link, name: &str, input: &Value) -> Result<Outcome, Interrupted> {
    let text = |key: &str| input[key].as_str().unwrap_or("");
    Ok(match name {
        "Bash" => shell(link, text("command"))?,
        "Write" => match fs::write(text("file_path"), text("content")) {
            Ok(()) => Ok("The file is written.".into()),
            Err(error) => Err(format!("The file cannot be written: {error}.")),
        },
        QUESTION => {
            let answers = input["answers"].as_object().into_iter().flatten();
            let answers: Vec<_> =
                answers.map(|(question, answer)| format!("{question:?}={answer}")).collect();
            Ok(format!("The answers: {}", answers.join(", ")))
        }
        _ => Err(format!("There is no tool {name}.")),
    })
}

fn shell(link: &mut Link, command: &str) -> Result<Outcome, Interrupted> {
    let cannot_run = |error: io::Error| Err(format!("The command cannot be run: {error}."));
    let (mut child, mut output) = match spawn(command) {
        Ok(started) => started,
        Err(error) => return Ok(cannot_run(error)),
    };
    let group = Pid::from_child(&child);
    let finish = || {
        let (status, mut bytes) = (child.wait()?, Vec::new());
        output.rewind()?;
        output.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes)?;
        Ok(match String::from_utf8_lossy(&bytes).trim_end() {
            text if !status.success() => Err(format!("The command ended with {status}.\n{text}")),
            "" => Ok("(no output)".into()),
            text => Ok(text.into()),
        })
    };
    Ok(link.during(finish, || _ = kill_process_group(group, Signal::KILL))?.unwrap_or_else(cannot_run))
}

/// The output goes to memory: a file would need room on the disk, and a background process would keep a pipe open.
fn spawn(command: &str) -> io::Result<(Child, File)> {
    let output = File::from(memfd_create("output", MemfdFlags::CLOEXEC)?);
    let mut shell = Command::new("bash");
    shell.args(["-c", command]).process_group(0);
    Ok((shell.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output.try_clone()?).spawn()?, output))
}
