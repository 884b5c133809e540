//! `stratavore sessions export`: writes a session to stdout, to a new directory, or to a branch of a git repository.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::{Component, Path, PathBuf};
use std::process::Command;

use clap::Args;
use serde::Serialize;
use stratavore_proto::v1::Session;

use crate::app::App;
use crate::args::Output;
use crate::cmd::pull;
use crate::errors::Result;
use crate::session::content::{self, Content};
use crate::session::{self, failed_to, tree};
use crate::view::json;
use crate::view::session::{ExportedDirectoryJson, SessionJson};
use crate::{complete, filter, view};

/// The `kind` field of the JSON output.
const JSON_KIND: &str = "SessionExport";

#[derive(Debug, Clone, Args)]
pub(super) struct ExportArgs {
    /// Name, id or unique id prefix.
    #[arg(value_name = "SESSION", add = complete::sessions())]
    session: String,
    /// A new directory for the session's files, its transcripts and the conversation as text.
    /// Without DIR, the main transcript goes to stdout.
    #[arg(value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Write the session's files to a branch in this repository. The repository is created if it is missing.
    #[arg(long, value_name = "DIR", conflicts_with = "dir")]
    git: Option<PathBuf>,
}

#[derive(Debug, Serialize)]
struct TranscriptsJson<'a> {
    session: &'a str,
    /// The text of each transcript, by the name of its file.
    transcripts: &'a BTreeMap<String, String>,
}

#[derive(Debug, Serialize)]
struct ExportedBranchJson<'a> {
    session: &'a str,
    directory: String,
    branch: &'a str,
    commit: &'a str,
}

pub(super) async fn run(app: &App, args: ExportArgs) -> Result<()> {
    let session = session::get(app, &args.session).await?;
    let with_transcripts = args.git.is_none();
    // Ask the session's host for a new checkpoint first, so that the export has the current files.
    let content = content::checkpoint_and_read(app, &session, with_transcripts).await?;
    match (args.git, args.dir, app.output()) {
        (Some(dir), ..) => export_to_git(app, &session, &content, &dir).await,
        (_, Some(dir), _) => export_to_directory(app, &session, &content, &dir).await,
        (.., Output::Json) => view::session::print_outcome(
            Output::Json,
            JSON_KIND,
            "",
            TranscriptsJson { session: &session.id, transcripts: &content.transcript_files },
        ),
        (.., Output::Table) => {
            // Sub-agents have their own transcripts. The main transcript is named after `own_id`, the id that the coding agent
            // gave the conversation. The session's host includes that id in its reports.
            let main_name = format!("{}.jsonl", session::latest_report(&session).own_id);
            let main_transcript = content
                .transcript_files
                .iter()
                .find(|(name, _)| name.ends_with(&main_name))
                .or_else(|| content.transcript_files.first_key_value());
            if content.transcript_files.len() > 1 {
                view::print_message(&format!(
                    "this is one of {} transcripts; to get all of them, run `stratavore sessions export {} DIR`",
                    content.transcript_files.len(),
                    session.name
                ));
            }
            Ok(std::io::stdout().write_all(main_transcript.map_or("", |(_, text)| text).as_bytes())?)
        }
    }
}

async fn export_to_git(app: &App, session: &Session, content: &Content, dir: &Path) -> Result<()> {
    // `None` selects the newest checkpoint, rather than that of a particular turn of the conversation.
    let checkpoint = &content.checkpoint_of_turn(session, None)?.checkpoint;
    let action = format!("export to {}", dir.display());
    let dir = std::path::absolute(dir).map_err(failed_to(&action))?;
    let run_git = |args: &[&str]| match Command::new("git")
        .arg("-C")
        .arg(&dir)
        .args(args)
        .output()
        .map_err(failed_to(&action))?
    {
        output if output.status.success() => Ok(()),
        output => Err(failed_to(&action)(String::from_utf8_lossy(&output.stderr).trim().to_owned())),
    };
    let was_empty = fs::create_dir_all(&dir)
        .and_then(|()| fs::read_dir(&dir))
        .map_err(failed_to(&action))?
        .next()
        .is_none();
    if was_empty {
        // The repository must use the checkpoint's hash function. A commit id has 40 hex digits with SHA-1, and more with
        // SHA-256.
        run_git(&[
            "init",
            "--quiet",
            if checkpoint.commit.len() > 40 { "--object-format=sha256" } else { "--object-format=sha1" },
        ])?;
    }
    let pulled = Box::pin(pull::pull_into_branch(app, session, content, &dir, None)).await?;
    // `pulled` is `None` if the directory is not a repository. `next` gives the error a line of advice for the user.
    let pulled = pulled.ok_or_else(|| {
        failed_to(&action)("it is neither empty nor a repository")
            .advise("name a repository, or a new directory")
    })?;
    for note in &pulled.notes {
        view::print_message(&filter::one_line(note));
    }
    if was_empty {
        run_git(&["checkout", "--quiet", &pulled.branch])?;
    }
    let fields = ExportedBranchJson {
        session: &session.id,
        directory: dir.to_string_lossy().into_owned(),
        branch: &pulled.branch,
        commit: &pulled.commit,
    };
    view::session::print_outcome(
        app.output(),
        JSON_KIND,
        &format!("exported to branch {} in {}", pulled.branch, dir.display()),
        fields,
    )
}

async fn export_to_directory(app: &App, session: &Session, content: &Content, dir: &Path) -> Result<()> {
    let write_failure =
        |error| failed_to(format!("export to {}", dir.display()))(error).advise("name a new directory");
    fs::create_dir(dir).map_err(write_failure)?;
    fs::write(dir.join("session.json"), format!("{:#}\n", json::to_value(&SessionJson::from(session))?))
        .map_err(write_failure)?;
    let with_turn_headings = true;
    fs::write(
        dir.join("conversation.txt"),
        view::session::format_transcript(&content.messages, with_turn_headings),
    )
    .map_err(write_failure)?;
    // The file names come from a host and are not trusted, so a name that points outside the directory is skipped.
    let stays_inside =
        |name: &str| Path::new(name).components().all(|part| matches!(part, Component::Normal(_)));
    for (name, text) in content.transcript_files.iter().filter(|(name, _)| stays_inside(name)) {
        let path = dir.join("transcripts").join(name);
        path.parent()
            .map_or(Ok(()), fs::create_dir_all)
            .and_then(|()| fs::write(&path, text))
            .map_err(write_failure)?;
    }
    if let Some((_, newest)) = content.checkpoints.last() {
        tree::restore(app, session, newest.checkpoint.clone(), &dir.join("tree")).await?;
    }
    let fields =
        ExportedDirectoryJson { session: session.id.clone(), directory: dir.to_string_lossy().into_owned() };
    view::session::print_outcome(
        app.output(),
        JSON_KIND,
        &format!("{} now contains session {}", dir.display(), session.name),
        fields,
    )
}
