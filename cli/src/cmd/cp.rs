//! The `cp` command, which copies one file into or out of a session's tree (its working directory on the host). It runs small
//! shell scripts in the session and streams the file through them. The file is written under a temporary name and then renamed,
//! so it appears whole or not at all.

use std::fs::Permissions;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use clap::Args;
use stratavore_journal::progress::{self, Meter, Unit};
use stratavore_proto::v1::tunnel_open::Purpose;
use stratavore_proto::v1::{Session, TunnelExec};
use tempfile::NamedTempFile;

use super::OK;
use crate::app::App;
use crate::errors::{Exit, Failure, Result};
use crate::session::tunnel::{self, TunnelReceiver, TunnelSender};
use crate::session::{self, cannot};
use crate::view;

/// Writes stdin to a file on the host. Its arguments are the target path and the file's name, length and mode. Names are passed
/// as arguments so that the shell never interprets them.
const RECEIVE_SCRIPT: &str = r#"set -e; to=$1; case $to in */) to=$to$2 ;; *) [ ! -d "$to" ] || to=$to/$2 ;; esac
mkdir -p -- "$(dirname -- "$to")"; part=$to.$$.part; trap 'rm -f -- "$part"' EXIT; trap 'exit 1' HUP; umask 077
cat >"$part"; [ "$(wc -c <"$part")" -eq "$3" ] || { echo "it has changed meanwhile" >&2; exit 1; }
chmod "$4" -- "$part"; mv -f -- "$part" "$to""#;
const STAT_SCRIPT: &str = r#"[ -f "$1" ] || { echo "there is no such file in the session's tree" >&2; exit 1; }; stat -Lc '%s %a' -- "$1""#;
const SEND_SCRIPT: &str = r#"cat <"$1""#;
const PERMISSION_BITS: u32 = 0o777;

#[derive(Debug, Clone, Args)]
pub(crate) struct CpArgs {
    /// A local file, or SESSION:PATH relative to the top of the session's tree.
    from: String,
    /// SESSION:PATH, or a local file or directory.
    to: String,
}

/// Splits `SESSION:PATH`, or returns `None` for a local path. A local name that contains a colon must be written with `./` in
/// front.
fn split_remote(text: &str) -> Option<(&str, &str)> {
    text.split_once(':').filter(|(session, _)| !session.is_empty() && !session.contains(['/', '.']))
}

pub(crate) async fn run(app: &App, args: CpArgs) -> Result<ExitCode> {
    let bytes = match (split_remote(&args.from), split_remote(&args.to)) {
        (None, Some((name, path))) => {
            upload(
                app,
                &session::get_or_adopt(app, name).await?,
                args.from.as_ref(),
                if path.is_empty() { "." } else { path },
            )
            .await?
        }
        (Some((name, path)), None) => {
            download(app, &session::get_or_adopt(app, name).await?, path, args.to.clone().into()).await?
        }
        _ => {
            return Err(Failure::usage("cannot tell which way the file goes")
                .cause("exactly one of the two must be SESSION:PATH")
                .next("stratavore cp notes.md web-1:docs/"));
        }
    };
    let sentence = format!("copied {} to {}: {}", args.from, args.to, progress::bytes(bytes));
    view::session::print_outcome(
        app.output(),
        "Copied",
        &sentence,
        serde_json::json!({"from": args.from, "to": args.to, "bytes": bytes}),
    )?;
    OK
}

async fn upload(app: &App, session: &Session, from: &Path, to: &str) -> Result<u64> {
    let read_failure = cannot(format!("read {}", from.display()));
    let meta = from.metadata().map_err(&read_failure)?;
    if !meta.is_file() {
        let next = format!("for a directory: tar c DIR | stratavore exec {} -- tar x", session.name);
        return Err(Failure::usage(format!("{} cannot be copied", from.display()))
            .cause("it is no plain file")
            .next(next));
    }
    let file = tokio::fs::File::open(from).await.map_err(&read_failure)?;
    let (name, mode) = (
        from.file_name().unwrap_or_default().to_string_lossy(),
        format!("{:o}", meta.permissions().mode() & PERMISSION_BITS),
    );
    let (sender, receiver) =
        run_script(app, session, &[RECEIVE_SCRIPT, "cp", to, &name, &meta.len().to_string(), &mode]).await?;
    tokio::select! {
        Err(error) = sender.send_all(file, progress_reporter(meta.len())) => Err(read_failure(error)),
        ended = read_output(receiver, to, std::io::sink(), 0) => ended.map(|()| meta.len()),
    }
}

async fn download(app: &App, session: &Session, from: &str, mut to: PathBuf) -> Result<u64> {
    let ((_sender, receiver), mut stat_output) =
        (run_script(app, session, &[STAT_SCRIPT, "cp", from]).await?, Vec::new());
    read_output(receiver, from, &mut stat_output, 0).await?;
    let stat_output = String::from_utf8_lossy(&stat_output);
    let (length, mode) = stat_output.trim().split_once(' ').unwrap_or_default();
    let (length, mode) =
        (length.parse().unwrap_or(0), u32::from_str_radix(mode, 8).unwrap_or(0o600) & PERMISSION_BITS);
    if to.is_dir() {
        to.push(Path::new(from).file_name().unwrap_or_default());
    }
    let write_failure = cannot(format!("write {}", to.display()));
    let mut temp_file = tempfile::Builder::new()
        .permissions(Permissions::from_mode(mode))
        .tempfile_in(to.with_file_name("."))
        .map_err(&write_failure)?;
    let (_sender, receiver) = run_script(app, session, &[SEND_SCRIPT, "cp", from]).await?;
    read_output(receiver, from, &mut temp_file, length).await?;
    finish_download(temp_file, &to, length)?;
    Ok(length)
}

/// Renames the downloaded file to `to`, unless its size differs from `length`, the size that the original had before the copy.
fn finish_download(temp_file: NamedTempFile, to: &Path, length: u64) -> Result<()> {
    let write_failure = cannot(format!("write {}", to.display()));
    let received = temp_file.as_file().metadata().map_err(&write_failure)?.len();
    if received != length {
        return Err(Failure::new(Exit::Generic, format!("cannot copy to {}", to.display()))
            .cause(format!("the file changed during the copy: it had {length} bytes, and {received} arrived"))
            .next("try again; for a file that keeps growing: stratavore exec SESSION -- cat PATH"));
    }
    temp_file.persist(to).map(drop).map_err(|error| write_failure(error.error))
}

async fn run_script(app: &App, session: &Session, words: &[&str]) -> Result<(TunnelSender, TunnelReceiver)> {
    let command = ["/bin/sh", "-c"].iter().chain(words).map(|word| (*word).to_owned()).collect();
    tunnel::open(app, session, Purpose::Exec(TunnelExec { command, size: None })).await
}

/// Copies the script's stdout to `out` until the script ends. If the script fails, its stderr becomes the cause of the error.
async fn read_output(
    mut receiver: TunnelReceiver,
    name: &str,
    mut out: impl Write,
    length: u64,
) -> Result<()> {
    let (mut error_output, mut report_progress) = (Vec::new(), progress_reporter(length));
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
        _ => Err(cannot(format!("copy {name}"))(String::from_utf8_lossy(&error_output).trim().to_owned())
            .next("look with: stratavore exec SESSION -- ls")),
    }
}

/// Returns a callback that adds up the bytes copied and prints the progress.
fn progress_reporter(total: u64) -> impl FnMut(usize) {
    let (mut meter, mut done) = (Meter::default(), 0);
    move |more| {
        done += more as u64;
        meter
            .line(Instant::now(), "copying", Unit::Bytes, done, total)
            .inspect(|line| view::print_message(line));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_download_of_another_length_is_refused_and_leaves_no_file() {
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
