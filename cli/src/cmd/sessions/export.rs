//! `stratavore sessions export`: writes a session to stdout, to a new directory, or to a branch of a git repository. Transcripts are the
//! files in which the agent program records its conversation, and a checkpoint is a stored snapshot of the session's files.

use std::fs;
use std::io::Write;
use std::path::{Component, Path, PathBuf};
use std::process::Command;

use clap::Args;
use serde_json::json;
use stratavore_proto::v1::Session;

use crate::app::App;
use crate::args::Output;
use crate::cmd::pull;
use crate::errors::Result;
use crate::session::content::{self, Content};
use crate::session::{self, cannot, tree};
use crate::{complete, view};

/// The `kind` field of the JSON output.
const KIND: &str = "SessionExport";

#[derive(Debug, Clone, Args)]
pub(super) struct ExportArgs {
    /// Name, id or unique id prefix.
    #[arg(value_name = "SESSION", add = complete::sessions())]
    session: String,
    /// A new directory for the files, all transcripts and the conversation as text; without it the transcript goes to stdout.
    #[arg(value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Write the session's work as a branch to this repository, which is created if it is missing.
    #[arg(long, value_name = "DIR", conflicts_with = "dir")]
    git: Option<PathBuf>,
}

pub(super) async fn run(app: &App, args: ExportArgs) -> Result<()> {
    let session = session::get(app, &args.session).await?;
    let with_transcripts = args.git.is_none();
    let content = content::read_fresh(app, &session, with_transcripts).await?;
    match (args.git, args.dir, app.output()) {
        (Some(dir), ..) => to_git(app, &session, &content, &dir).await,
        (_, Some(dir), _) => to_directory(app, &session, &content, &dir).await,
        (.., Output::Json) => view::session::print_outcome(
            Output::Json,
            KIND,
            "",
            json!({"session": session.id, "transcripts": content.files}),
        ),
        (.., Output::Table) => {
            // Sub-agents have their own transcripts. The main one is named after the program's id for the conversation.
            let main_name = format!("{}.jsonl", session::summary(&session).own_id);
            let main = content
                .files
                .iter()
                .find(|(name, _)| name.ends_with(&main_name))
                .or_else(|| content.files.first_key_value());
            if content.files.len() > 1 {
                view::print_message(&format!(
                    "this is one of {} transcripts; all: stratavore sessions export {} DIR",
                    content.files.len(),
                    session.name
                ));
            }
            Ok(std::io::stdout().write_all(main.map_or("", |(_, text)| text).as_bytes())?)
        }
    }
}

async fn to_git(app: &App, session: &Session, content: &Content, dir: &Path) -> Result<()> {
    // Without a turn number, `checkpoint_of_turn` returns the newest checkpoint. `cannot(&doing)` makes the error "cannot export to DIR".
    let (checkpoint, doing) = (
        content.checkpoint_of_turn(session, None)?.checkpoint.clone(),
        format!("export to {}", dir.display()),
    );
    let dir = std::path::absolute(dir).map_err(cannot(&doing))?;
    let git = |args: &[&str]| match Command::new("git")
        .arg("-C")
        .arg(&dir)
        .args(args)
        .output()
        .map_err(cannot(&doing))?
    {
        output if output.status.success() => Ok(()),
        output => Err(cannot(&doing)(String::from_utf8_lossy(&output.stderr).trim().to_owned())),
    };
    let is_new =
        fs::create_dir_all(&dir).and_then(|()| fs::read_dir(&dir)).map_err(cannot(&doing))?.next().is_none();
    if is_new {
        // The repository must use the checkpoint's hash function. A SHA-1 commit id has 40 digits.
        git(&[
            "init",
            "--quiet",
            if checkpoint.commit.len() > 40 { "--object-format=sha256" } else { "--object-format=sha1" },
        ])?;
    }
    let pulled = pull::as_branch(app, session, checkpoint, &dir, None).await?;
    // `next` adds advice for the user to an error.
    let pulled = pulled.ok_or_else(|| {
        cannot(&doing)("it is neither empty nor a repository").next("name a repository, or a new directory")
    })?;
    if is_new {
        git(&["checkout", "--quiet", &pulled.branch])?;
    }
    let fields = json!({"session": session.id, "directory": dir.to_string_lossy(), "branch": pulled.branch, "commit": pulled.commit});
    view::session::print_outcome(
        app.output(),
        KIND,
        &format!("{} has branch {}", dir.display(), pulled.branch),
        fields,
    )
}

async fn to_directory(app: &App, session: &Session, content: &Content, dir: &Path) -> Result<()> {
    let write_failure =
        |error| cannot(format!("export to {}", dir.display()))(error).next("name a new directory");
    fs::create_dir(dir).map_err(write_failure)?;
    fs::write(dir.join("session.json"), format!("{:#}\n", view::session::to_json(session)))
        .map_err(write_failure)?;
    let with_turns = true;
    fs::write(dir.join("conversation.txt"), view::session::transcript(&content.messages, with_turns))
        .map_err(write_failure)?;
    // The file names come from a host, so they must not point outside the directory.
    let stays_inside =
        |name: &str| Path::new(name).components().all(|part| matches!(part, Component::Normal(_)));
    for (name, text) in content.files.iter().filter(|(name, _)| stays_inside(name)) {
        let path = dir.join("transcripts").join(name);
        path.parent()
            .map_or(Ok(()), fs::create_dir_all)
            .and_then(|()| fs::write(&path, text))
            .map_err(write_failure)?;
    }
    if let Some((_, newest)) = content.checkpoints.last() {
        tree::restore(app, session, newest.checkpoint.clone(), &dir.join("tree")).await?;
    }
    let fields = json!({"session": session.id, "directory": dir.to_string_lossy()});
    view::session::print_outcome(
        app.output(),
        KIND,
        &format!("{} now contains session {}", dir.display(), session.name),
        fields,
    )
}
