//! Explains why a user's command did not start, in a way that points to the fix. The kernel's error alone is often ambiguous: it
//! says "No such file" for a missing program, for a missing interpreter, and for a script that was saved on Windows.
//!
//! An [`Order`] is the request to start the command.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use super::wire::Order;

/// The number of bytes at the start of a file in which the kernel looks for the `#!` line.
const SHEBANG_BYTES_MAX: u64 = 256;

/// The paths at which to look for the program. If the program's name contains a slash, that name is the only path. Any other name
/// is looked for in each directory of the command's PATH.
pub(super) fn candidate_paths(order: &Order) -> Vec<PathBuf> {
    let program = program_name(order);
    if program.contains('/') {
        return vec![program.into()];
    }
    search_path(order)
        .split(':')
        .map(|dir| Path::new(if dir.is_empty() { "." } else { dir }).join(program))
        .collect()
}

fn program_name(order: &Order) -> &str {
    order.command.first().map_or("", String::as_str)
}

/// The value of PATH in the command's environment.
fn search_path(order: &Order) -> &str {
    order.env.iter().rfind(|var| var.name == "PATH").map_or("", |var| &var.value)
}

/// The reason code and message for an `exec` that failed.
pub(super) fn describe_exec_error(order: &Order, error: &io::Error) -> (&'static str, String) {
    let (name, workdir) = (program_name(order), Path::new(&order.workdir));
    // If the order has a uid, the command runs as that Unix user and this process runs as root. Do not inspect any files then,
    // because the message could reveal something about files that the Unix user is not allowed to read.
    if order.uid.is_some() {
        let reason = if error.kind() == ErrorKind::NotFound { "program_missing" } else { "start_failed" };
        return (
            reason,
            format!(
                "{name}: {error}; with `--isolation user`, it must be installed where every user can run it"
            ),
        );
    }
    let Some(program_path) = candidate_paths(order).into_iter().find(|path| workdir.join(path).exists())
    else {
        return match error.kind() {
            _ if name.contains(' ') => (
                "program_missing",
                format!("there is no program {name:?}; to run a whole command line, use `sh -c`"),
            ),
            _ if !name.contains('/') => {
                ("program_missing", format!("{name} is not on PATH={}", search_path(order)))
            }
            ErrorKind::NotFound => ("program_missing", format!("{}: {error}", workdir.join(name).display())),
            _ => ("start_failed", format!("{name}: {error}")),
        };
    };
    let file = workdir.join(&program_path);
    let hint = match (Errno::from_io_error(error), read_interpreter(&file)) {
        (Some(Errno::NOENT), Some(interpreter)) if interpreter.ends_with('\r') => {
            "; its #! line ends in CRLF: save it with LF".into()
        }
        (Some(Errno::NOENT), Some(interpreter)) => format!("; its interpreter {interpreter} is missing"),
        (Some(Errno::NOENT), None) => {
            "; its dynamic loader is missing: it was built for another system".into()
        }
        (Some(Errno::ACCESS), _) if file.is_dir() => "; it is a directory".into(),
        (Some(Errno::ACCESS), _) => {
            "; it must be executable (run `chmod +x`), and its file system must not be mounted noexec".into()
        }
        (Some(Errno::NOEXEC), _) => "; it does not begin with #!, or was built for another processor".into(),
        _ => String::new(),
    };
    ("start_failed", format!("{}: {error}{hint}", program_path.display()))
}

/// Returns the program that the file's `#!` line names. A carriage return after the name is kept, because the kernel treats it as
/// part of the name.
fn read_interpreter(file: &Path) -> Option<String> {
    let mut head = Vec::new();
    // Open only regular files, because opening a FIFO would wait for a writer.
    file.is_file().then(|| File::open(file))?.ok()?.take(SHEBANG_BYTES_MAX).read_to_end(&mut head).ok()?;
    let line = String::from_utf8_lossy(head.strip_prefix(b"#!")?);
    line.trim_start_matches([' ', '\t']).split([' ', '\t', '\n']).next().map(str::to_owned)
}

/// The reason code and message for a working directory that cannot be entered.
pub(super) fn describe_workdir_error(order: &Order, error: &io::Error) -> (&'static str, String) {
    let is_missing = matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory);
    let hint = match order.uid.filter(|_| !is_missing) {
        Some(uid) => format!(
            "; give the command's Unix user (uid {uid}) access to it, or launch with --from to upload the files"
        ),
        None => String::new(),
    };
    (
        if is_missing { "workdir_missing" } else { "start_failed" },
        format!("cannot enter {}: {error}{hint}", order.workdir),
    )
}

/// The message for a system error while the command's process is being created.
pub(crate) fn describe_system_error(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::WouldBlock => {
            let advice = stratavore_settings::threads::LIMIT_ADVICE;
            format!("the limit of processes is reached; {advice}")
        }
        _ => error.to_string(),
    }
}
