//! `stratavore sessions import`: turns a Claude Code or Codex conversation on this machine into a session that can be
//! resumed on the cluster. A session's journal is normally written by the host that runs the session. This command writes
//! and uploads a journal, and then registers the session with the cluster.

use std::path::PathBuf;

use clap::Args;
use stratavore_adapter::{Conversation, Reader};
use stratavore_journal::trees::Trees;
use stratavore_journal::{Begin, Record, Totals, names, remote};
use uuid::Uuid;

use crate::app::App;
use crate::cmd::new;
use crate::errors::{Exit, Failure, Result};
use crate::session::store::{Operation, Store};
use crate::session::{self, env_variable as env_var, failed_to, tree};
use crate::{complete, view};

/// The session's name is the project's name, a hyphen and four characters of the session's id. The project's name is cut to
/// this length, so that the whole name stays within the limit of 63 characters.
const PROJECT_NAME_CHARS_MAX: usize = 58;

#[derive(Debug, Clone, Args)]
pub(super) struct ImportArgs {
    /// Id or file of a Claude Code or Codex conversation; by default the newest one in the --from directory.
    #[arg(value_name = "ID|FILE")]
    conversation: Option<String>,
    /// The project, which is created if it is missing; by default named after the --from directory.
    #[arg(long, value_name = "PROJECT", add = complete::projects())]
    project: Option<String>,
    /// The directory to upload as the session's files, including uncommitted work.
    #[arg(long, value_name = "DIR", default_value = ".")]
    from: PathBuf,
    /// Import only the conversation, and upload no files. The session will work in a copy of the project's repository or
    /// directory.
    #[arg(long)]
    no_files: bool,
}

pub(super) async fn run(app: &App, args: ImportArgs) -> Result<()> {
    let dir = if args.no_files {
        args.from.canonicalize().map_err(failed_to("find the directory"))?
    } else {
        tree::check_uploadable_directory(&args.from)?
    };
    let conversation = Conversation::find(args.conversation.as_deref(), &env_var, &dir).map_err(|error| {
        Failure::new(Exit::NotFound, "there is no conversation to import")
            .cause(error.to_string())
            .advise("stratavore sessions import --help")
    })?;
    let (kind, project) =
        (conversation.kind, args.project.map_or_else(|| new::project_name_for_dir(&dir), Ok)?);
    // The session will need one runner, so a new project's quota must allow at least one.
    let min_runners = 1;
    new::create_project_if_missing(app, &project, &dir, min_runners, Some(kind.into())).await?;
    if conversation.files.iter().any(|(_, text)| String::from_utf8_lossy(text).contains("/tool-results/")) {
        view::print_message(
            "long tool outputs that Claude Code saved beside the conversation are not imported; the model has their beginnings",
        );
    }

    let (id, at_ms) = (Uuid::new_v4().to_string(), stratavore_settings::clock::unix_ms());
    let begin = Begin {
        at_ms,
        created_at_ms: at_ms,
        name: format!("{project:.PROJECT_NAME_CHARS_MAX$}-{id:.4}"),
        project: project.clone(),
        agent: kind.name().into(),
        command: kind.default_command(),
        workdir: crate::cluster_reads::fetch_project_for_launch(app, &project)
            .await?
            .unwrap_or_default()
            .path,
        tty: true,
        ..Begin::default()
    };
    let mut journal = Vec::new();
    Record::Begin(Box::new(begin)).write(&mut journal);
    let totals = Totals { at_ms, ..write_conversation(&conversation, &mut journal) };
    if !args.no_files {
        let checkpoint =
            tree::upload_first_checkpoint(app, Trees { scope: &id, project: &project }, dir, totals.turns)
                .await?;
        Record::Checkpoint(Box::new(checkpoint)).write(&mut journal);
    }
    // The journal ends as if the coding agent had exited by itself. `cut: false` says that it was not interrupted during a
    // turn.
    [Record::Totals(totals), Record::End { cut: false, by_itself: true }]
        .iter()
        .for_each(|record| record.write(&mut journal));
    // Each start of a session gets its own numbered journal. Journal 0 holds the content with which the session was created.
    remote::put(&Store::new(app, Operation::UploadConversation), &names::journal(&id, 0), &journal).await?;
    // So far the session exists only as stored files. Adopting it registers it in the cluster.
    let session = session::get_or_adopt(app, &id).await?;
    let next_step = format!("next: stratavore resume {}", session.name);
    view::session::print(app.output(), &[session])?;
    view::print_message(&next_step);
    Ok(())
}

/// Appends the conversation to the journal: the raw transcript lines, the messages in them, and a record for the end of each
/// turn. Returns the conversation's totals.
fn write_conversation(conversation: &Conversation, journal: &mut Vec<u8>) -> Totals {
    // `conversation.files` are the coding agent's transcript files. `reader` parses their lines and keeps a running summary.
    let (mut reader, mut turns) = (Reader::new(conversation.kind), 0);
    for (file, bytes) in &conversation.files {
        let is_invalid_json = |line: &[u8]| {
            !line.trim_ascii().is_empty() && serde_json::from_slice::<serde::de::IgnoredAny>(line).is_err()
        };
        if let Some(line_index) = bytes.split(|byte| *byte == b'\n').position(is_invalid_json) {
            view::print_message(&crate::filter::one_line(&format!(
                "line {} of {file} is not valid JSON; the coding agent skips such lines",
                line_index + 1
            )));
        }
        for text in String::from_utf8_lossy(bytes).lines() {
            // `end` is normally the offset just after this line in the transcript file on the session's host. It is 0 here,
            // because an imported session has no host yet.
            Record::Line { file: file.clone(), end: 0, text: text.into() }.write(journal);
            reader
                .read(file, text.as_bytes())
                .into_iter()
                .for_each(|message| Record::Said { role: message.role, text: message.text }.write(journal));
            let turns_before = std::mem::replace(&mut turns, reader.summary().turns);
            if turns_before < turns {
                Record::Turn(turns).write(journal);
            }
        }
    }
    let stratavore_adapter::Summary {
        title, last_sentence, input_tokens, output_tokens, cache_tokens, ..
    } = reader.summary();
    Totals {
        // The coding agent's own id for the conversation.
        own_id: conversation.own_id.clone(),
        title,
        turns,
        last_sentence,
        input_tokens,
        output_tokens,
        cache_tokens,
        ..Totals::default()
    }
}
