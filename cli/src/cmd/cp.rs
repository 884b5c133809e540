//! The `cp` command, which copies one file into or out of a session's tree. The command runs small shell scripts in the session
//! and streams the file through them. The file is written under a temporary name and then renamed, so it appears whole or not at
//! all.

use std::fs::Permissions;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use clap::Args;
use serde::Serialize;
use stratavore_journal::progress::{self, Meter, Unit};
use stratavore_proto::v1::tunnel_open::Purpose;
use stratavore_proto::v1::{Session, TunnelExec};
use tempfile::NamedTempFile;

use crate::app::App;
use crate::errors::{Exit, Failure, OK, Result};
use crate::session::tunnel::{self, TunnelReceiver, TunnelSender};
use crate::session::{self, failed_to};
use crate::view;

/// Writes stdin to a file on the host. The script's arguments are the target path, and the local file's name, length and mode.
/// The path and name are passed as arguments so that the shell never interprets them.
const WRITE_FILE_SCRIPT: &str = r#"set -e; to=$1; case $to in */) to=$to$2 ;; *) [ ! -d "$to" ] || to=$to/$2 ;; esac
mkdir -p -- "$(dirname -- "$to")"; part=$to.$$.part; trap 'rm -f -- "$part"' EXIT; trap 'exit 1' HUP; umask 077
cat >"$part"; [ "$(wc -c <"$part")" -eq "$3" ] || { echo "the file changed during the copy" >&2; exit 1; }
chmod "$4" -- "$part"; mv -f -- "$part" "$to""#;
/// Prints the length and the octal mode of a file on the host.
const STAT_SCRIPT: &str = r#"[ -f "$1" ] || { echo "there is no such file in the session's tree" >&2; exit 1; }; stat -Lc '%s %a' -- "$1""#;
/// Writes a file on the host to stdout.
const READ_FILE_SCRIPT: &str = r#"cat <"$1""#;
const PERMISSION_BITS: u32 = 0o777;

#[derive(Debug, Clone, Args)]
pub(crate) struct CpArgs {
    /// The source: a local file, or SESSION:PATH, where PATH is relative to the session's working directory.
    from: String,
    /// The destination: SESSION:PATH, or a local file or directory.
    to: String,
}

/// Splits `SESSION:PATH`, or returns `None` for a local path. To name a local file that has a colon in its name, the user must
/// put `./` in front.
fn split_remote(text: &str) -> Option<(&str, &str)> {
    text.split_once(':').filter(|(session, _)| !session.is_empty() && !session.contains(['/', '.']))
}

#[derive(Debug, Serialize)]
struct CopiedJson<'a> {
    from: &'a str,
    to: &'a str,
    bytes: u64,
}

pub(crate) async fn run(app: &App, args: CpArgs) -> Result<ExitCode> {
    // After an import or a restore, the cluster might have a session's files although its replicated state does not list the
    // session. `get_or_adopt` looks the session up, and adds it to the state if necessary.
    let bytes = match (split_remote(&args.from), split_remote(&args.to)) {
        (None, Some((session_name, path))) => {
            upload(
                app,
                &session::get_or_adopt(app, session_name).await?,
                args.from.as_ref(),
                if path.is_empty() { "." } else { path },
            )
            .await?
        }
        (Some((session_name, path)), None) => {
            download(app, &session::get_or_adopt(app, session_name).await?, path, args.to.clone().into())
                .await?
        }
        _ => {
            return Err(Failure::usage("cannot tell which way the file goes")
                .cause("exactly one of the two arguments must be SESSION:PATH")
                .advise("stratavore cp notes.md web-1:docs/"));
        }
    };
    let summary = format!("copied {} to {}: {}", args.from, args.to, progress::format_size(bytes));
    view::session::print_outcome(
        app.output(),
        "Copied",
        &summary,
        CopiedJson { from: &args.from, to: &args.to, bytes },
    )?;
    OK
}

/// Copies a local file into the session's tree, and returns the file's length.
async fn upload(app: &App, session: &Session, from: &Path, to: &str) -> Result<u64> {
    let read_failure = failed_to(format!("read {}", from.display()));
    let meta = from.metadata().map_err(&read_failure)?;
    if !meta.is_file() {
        let advice =
            format!("to copy a directory, run `tar c DIR | stratavore exec {} -- tar x`", session.name);
        return Err(Failure::usage(format!("{} cannot be copied", from.display()))
            .cause("it is not a regular file")
            .advise(advice));
    }
    let file = tokio::fs::File::open(from).await.map_err(&read_failure)?;
    let (name, mode) = (
        from.file_name().unwrap_or_default().to_string_lossy(),
        format!("{:o}", meta.permissions().mode() & PERMISSION_BITS),
    );
    let (sender, receiver) =
        run_script(app, session, &[WRITE_FILE_SCRIPT, "cp", to, &name, &meta.len().to_string(), &mode])
            .await?;
    tokio::select! {
        Err(error) = sender.send_all(file, progress_reporter(meta.len())) => Err(read_failure(error)),
        result = read_output(receiver, to, std::io::sink(), 0) => result.map(|()| meta.len()),
    }
}

/// Copies a file out of the session's tree, and returns the file's length.
async fn download(app: &App, session: &Session, from: &str, mut to: PathBuf) -> Result<u64> {
    let (_sender, receiver) = run_script(app, session, &[STAT_SCRIPT, "cp", from]).await?;
    let mut stat_output = Vec::new();
    read_output(receiver, from, &mut stat_output, 0).await?;
    let stat_output = String::from_utf8_lossy(&stat_output);
    let (length, mode) = stat_output.trim().split_once(' ').unwrap_or_default();
    let (length, mode) =
        (length.parse().unwrap_or(0), u32::from_str_radix(mode, 8).unwrap_or(0o600) & PERMISSION_BITS);
    if to.is_dir() {
        to.push(Path::new(from).file_name().unwrap_or_default());
    }
    let write_failure = failed_to(format!("write {}", to.display()));
    // The temporary file is created in the directory that will contain `to`.
    let mut temp_file = tempfile::Builder::new()
        .permissions(Permissions::from_mode(mode))
        .tempfile_in(to.with_file_name("."))
        .map_err(&write_failure)?;
    let (_sender, receiver) = run_script(app, session, &[READ_FILE_SCRIPT, "cp", from]).await?;
    read_output(receiver, from, &mut temp_file, length).await?;
    finish_download(temp_file, &to, length)?;
    Ok(length)
}

/// Renames the downloaded file to `to`, unless its size differs from `length`, the size that the original had before the copy.
fn finish_download(temp_file: NamedTempFile, to: &Path, length: u64) -> Result<()> {
    let write_failure = failed_to(format!("write {}", to.display()));
    let received = temp_file.as_file().metadata().map_err(&write_failure)?.len();
    if received != length {
        return Err(Failure::new(Exit::Generic, format!("cannot copy to {}", to.display()))
            .cause(format!("the file changed during the copy: it had {length} bytes, and {received} arrived"))
            .advise("try again; if the file keeps growing, run `stratavore exec SESSION -- cat PATH`"));
    }
    temp_file.persist(to).map(drop).map_err(|error| write_failure(error.error))
}

/// Starts `sh -c` in the session, and returns the two halves of the *tunnel*, the connection to that shell. `shell_args` are the
/// script, the script's name (`$0`) and its arguments.
async fn run_script(
    app: &App,
    session: &Session,
    shell_args: &[&str],
) -> Result<(TunnelSender, TunnelReceiver)> {
    let command = ["/bin/sh", "-c"].iter().chain(shell_args).map(|word| (*word).to_owned()).collect();
    tunnel::open(app, session, Purpose::Exec(TunnelExec { command, size: None })).await
}

/// Copies the script's stdout to `out` until the script ends. If the script fails, the error names `remote_path` and has the
/// script's stderr as its cause. `expected_length` is only used to show progress, and is 0 if unknown.
async fn read_output(
    mut receiver: TunnelReceiver,
    remote_path: &str,
    mut out: impl Write,
    expected_length: u64,
) -> Result<()> {
    let (mut error_output, mut report_progress) = (Vec::new(), progress_reporter(expected_length));
    while let Some(output) = receiver.next().await? {
        if output.stderr {
            error_output.extend(output.data);
        } else {
            out.write_all(&output.data)?;
            report_progress(output.data.len());
        }
    }
    match receiver.exit.code {
        Some(0) => Ok(()),
        _ => Err(failed_to(format!("copy {remote_path}"))(
            String::from_utf8_lossy(&error_output).trim().to_owned(),
        )
        .advise("to list the session's files, run `stratavore exec SESSION -- ls`")),
    }
}

/// Returns a callback that adds up the bytes copied and prints the progress.
fn progress_reporter(total: u64) -> impl FnMut(usize) {
    let (mut meter, mut copied) = (Meter::default(), 0);
    move |chunk_length| {
        copied += chunk_length as u64;
        meter
            .line_if_due(Instant::now(), "copying", Unit::Bytes, copied, total)
            .inspect(|line| view::print_message(line));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_download_with_an_unexpected_length_is_refused_and_leaves_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let to = dir.path().join("copy");
        let finish = |length: u64| {
            let mut temp_file = NamedTempFile::new_in(dir.path()).unwrap();
            temp_file.write_all(b"four").unwrap();
            finish_download(temp_file, &to, length)
        };
        assert!(finish(3).is_err() && finish(5).is_err());
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        finish(4).unwrap();
        assert_eq!(std::fs::read(&to).unwrap(), b"four");
    }
}
