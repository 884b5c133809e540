//! `cp`: one file into a session's tree, or out of it. It appears whole or not at all.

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

use super::OK;
use crate::app::App;
use crate::errors::{Failure, Result};
use crate::session::tunnel::{self, TunnelReceiver, TunnelSender};
use crate::session::{self, cannot};
use crate::view;

/// With the target, the file's name, its length and its mode as arguments: no name becomes a part of the script.
const RECEIVE: &str = r#"set -e; to=$1; case $to in */) to=$to$2 ;; *) [ ! -d "$to" ] || to=$to/$2 ;; esac
mkdir -p -- "$(dirname -- "$to")"; part=$to.$$.part; trap 'rm -f -- "$part"' EXIT; trap 'exit 1' HUP; umask 077
cat >"$part"; [ "$(wc -c <"$part")" -eq "$3" ] || { echo "it has changed meanwhile" >&2; exit 1; }
chmod "$4" -- "$part"; mv -f -- "$part" "$to""#;
const DESCRIBE: &str = r#"[ -f "$1" ] || { echo "there is no such file in the session's tree" >&2; exit 1; }; stat -Lc '%s %a' -- "$1""#;
const SEND: &str = r#"cat <"$1""#;
const RIGHTS: u32 = 0o777;

#[derive(Debug, Clone, Args)]
pub(crate) struct CpArgs {
    /// A file here, or SESSION:PATH from the top of its tree.
    from: String,
    /// SESSION:PATH, or a file or directory here.
    to: String,
}

/// A name with a colon is a file here when it is written with `./`.
fn there(text: &str) -> Option<(&str, &str)> {
    text.split_once(':').filter(|(session, _)| !session.is_empty() && !session.contains(['/', '.']))
}

pub(crate) async fn run(app: &App, args: CpArgs) -> Result<ExitCode> {
    let bytes = match (there(&args.from), there(&args.to)) {
        (None, Some((name, path))) => {
            put(
                app,
                &session::adopted(app, name).await?,
                args.from.as_ref(),
                if path.is_empty() { "." } else { path },
            )
            .await?
        }
        (Some((name, path)), None) => {
            get(app, &session::adopted(app, name).await?, path, args.to.clone().into()).await?
        }
        _ => {
            return Err(Failure::usage("cannot tell which way the file goes")
                .cause("exactly one of the two must be SESSION:PATH")
                .next("stratavore cp notes.md web-1:docs/"));
        }
    };
    let sentence = format!("copied {} to {}: {}", args.from, args.to, progress::bytes(bytes));
    view::session::outcome(
        app.output(),
        "Copied",
        &sentence,
        serde_json::json!({"from": args.from, "to": args.to, "bytes": bytes}),
    )?;
    OK
}

async fn put(app: &App, session: &Session, from: &Path, to: &str) -> Result<u64> {
    let unread = cannot(format!("read {}", from.display()));
    let meta = from.metadata().map_err(&unread)?;
    if !meta.is_file() {
        let next = format!("for a directory: tar c DIR | stratavore exec {} -- tar x", session.name);
        return Err(Failure::usage(format!("{} cannot be copied", from.display()))
            .cause("it is no plain file")
            .next(next));
    }
    let file = tokio::fs::File::open(from).await.map_err(&unread)?;
    let (name, mode) = (
        from.file_name().unwrap_or_default().to_string_lossy(),
        format!("{:o}", meta.permissions().mode() & RIGHTS),
    );
    let (up, down) = shell(app, session, &[RECEIVE, "cp", to, &name, &meta.len().to_string(), &mode]).await?;
    tokio::select! {
        Err(error) = up.send_all(file, counter(meta.len())) => Err(unread(error)),
        ended = finish(down, to, std::io::sink(), 0) => ended.map(|()| meta.len()),
    }
}

async fn get(app: &App, session: &Session, from: &str, mut to: PathBuf) -> Result<u64> {
    let ((_up, down), mut facts) = (shell(app, session, &[DESCRIBE, "cp", from]).await?, Vec::new());
    finish(down, from, &mut facts, 0).await?;
    let facts = String::from_utf8_lossy(&facts);
    let (length, mode) = facts.trim().split_once(' ').unwrap_or_default();
    let (length, mode) =
        (length.parse().unwrap_or(0), u32::from_str_radix(mode, 8).unwrap_or(0o600) & RIGHTS);
    if to.is_dir() {
        to.push(Path::new(from).file_name().unwrap_or_default());
    }
    let unwritten = cannot(format!("write {}", to.display()));
    let mut part = tempfile::Builder::new()
        .permissions(Permissions::from_mode(mode))
        .tempfile_in(to.with_file_name("."))
        .map_err(&unwritten)?;
    let (_up, down) = shell(app, session, &[SEND, "cp", from]).await?;
    finish(down, from, &mut part, length).await?;
    part.persist(&to).map_err(|error| unwritten(error.error))?;
    Ok(length)
}

async fn shell(app: &App, session: &Session, words: &[&str]) -> Result<(TunnelSender, TunnelReceiver)> {
    let command = ["/bin/sh", "-c"].iter().chain(words).map(|word| (*word).to_owned()).collect();
    tunnel::open(app, session, Purpose::Exec(TunnelExec { command, size: None })).await
}

/// Takes the command's output; what it says on stderr is the cause if it fails.
async fn finish(mut down: TunnelReceiver, name: &str, mut out: impl Write, length: u64) -> Result<()> {
    let (mut complaint, mut count) = (Vec::new(), counter(length));
    while let Some(output) = down.next().await? {
        if output.stderr {
            complaint.extend(output.data);
        } else {
            out.write_all(&output.data)?;
            count(output.data.len());
        }
    }
    match down.exit.code {
        Some(0) => Ok(()),
        _ => Err(cannot(format!("copy {name}"))(String::from_utf8_lossy(&complaint).trim().to_owned())
            .next("look with: stratavore exec SESSION -- ls")),
    }
}

fn counter(total: u64) -> impl FnMut(usize) {
    let (mut meter, mut done) = (Meter::default(), 0);
    move |more| {
        done += more as u64;
        meter.line(Instant::now(), "copying", Unit::Bytes, done, total).inspect(|line| view::tell(line));
    }
}
