//! Explains why a runner's command did not start, in a way that points to the fix. The kernel says "No such file" for a missing
//! program, for a missing interpreter, and for a script that was saved on Windows. An [`Order`] is the request to start the command.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use super::wire::Order;

/// As much of a `#!` line as the kernel reads.
const HEAD_BYTES: u64 = 256;

/// The paths at which the program may be: the name itself if it has a slash, else the name in each directory of the command's PATH.
pub(super) fn candidates(order: &Order) -> Vec<PathBuf> {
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
pub(super) fn program(order: &Order, error: &io::Error) -> (&'static str, String) {
    let (name, workdir) = (program_name(order), Path::new(&order.workdir));
    // With a uid, the command has an account of its own and this process runs as root. It must not reveal anything about files that
    // the command's account may not read.
    if order.uid.is_some() {
        let reason = if error.kind() == ErrorKind::NotFound { "program_missing" } else { "start_failed" };
        return (
            reason,
            format!(
                "{name}: {error}; with --isolation user it must be installed where every user can run it"
            ),
        );
    }
    let Some(found) = candidates(order).into_iter().find(|path| workdir.join(path).exists()) else {
        return match error.kind() {
            _ if name.contains(' ') => {
                ("program_missing", format!("there is no program {name:?}; run a command line with sh -c"))
            }
            _ if !name.contains('/') => {
                ("program_missing", format!("{name} is not on PATH={}", search_path(order)))
            }
            ErrorKind::NotFound => ("program_missing", format!("{}: {error}", workdir.join(name).display())),
            _ => ("start_failed", format!("{name}: {error}")),
        };
    };
    let file = workdir.join(&found);
    let hint = match (Errno::from_io_error(error), interpreter(&file)) {
        (Some(Errno::NOENT), Some(line)) if line.ends_with('\r') => {
            "; its #! line ends in CRLF: save it with LF".into()
        }
        (Some(Errno::NOENT), Some(line)) => format!("; its interpreter {line} is missing"),
        (Some(Errno::NOENT), None) => "; its loader is missing: it was built for another system".into(),
        (Some(Errno::ACCESS), _) if file.is_dir() => "; it is a directory".into(),
        (Some(Errno::ACCESS), _) => "; it needs chmod +x, and a file system without noexec".into(),
        (Some(Errno::NOEXEC), _) => "; it does not begin with #!, or was built for another processor".into(),
        _ => String::new(),
    };
    ("start_failed", format!("{}: {error}{hint}", found.display()))
}

/// The program that the file's `#!` line names, including a trailing carriage return.
fn interpreter(file: &Path) -> Option<String> {
    let mut head = Vec::new();
    // Opening a FIFO would wait for a writer.
    file.is_file().then(|| File::open(file))?.ok()?.take(HEAD_BYTES).read_to_end(&mut head).ok()?;
    let line = String::from_utf8_lossy(head.strip_prefix(b"#!")?);
    line.trim_start_matches([' ', '\t']).split([' ', '\t', '\n']).next().map(str::to_owned)
}

/// The reason code and message for a working directory that cannot be entered.
pub(super) fn workdir(order: &Order, error: &io::Error) -> (&'static str, String) {
    let is_missing = matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory);
    let hint = match order.uid.filter(|_| !is_missing) {
        Some(uid) => format!("; open it to the person's account (uid {uid}), or launch with --from"),
        None => String::new(),
    };
    (
        if is_missing { "workdir_missing" } else { "start_failed" },
        format!("cannot enter {}: {error}{hint}", order.workdir),
    )
}

/// The message for any other error while creating the process.
pub(crate) fn system(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::WouldBlock => {
            format!("the limit of processes is reached; {}", stratavore_settings::threads::NEXT)
        }
        _ => error.to_string(),
    }
}
