//! `stratavore sessions import`: turns a Claude Code or Codex conversation on this machine into a session that can be resumed on the
//! cluster. A session's *journal* is the log of records that its host normally writes. This command writes such a journal, uploads
//! it, and then registers the session.

use std::path::PathBuf;

use clap::Args;
use stratavore_adapter::{Conversation, Reader};
use stratavore_journal::trees::Trees;
use stratavore_journal::{Begin, Record, Totals, names, remote};
use uuid::Uuid;

use crate::app::App;
use crate::cmd::new;
use crate::errors::{Exit, Failure, Result};
use crate::session::store::Store;
use crate::session::{self, cannot, tree, variable as env_var};
use crate::{complete, view};

/// The session's name uses at most this much of the project's name, because a name has at most 63 characters.
const PROJECT_BYTES_MAX: usize = 58;

#[derive(Debug, Clone, Args)]
pub(super) struct ImportArgs {
    /// Id or file of a conversation of Claude Code or Codex; by default the newest of the directory.
    #[arg(value_name = "ID|FILE")]
    conversation: Option<String>,
    /// The project, which is created if it is missing; by default the directory's name.
    #[arg(long, value_name = "PROJECT", add = complete::projects())]
    project: Option<String>,
    /// The directory to upload as the session's files, including uncommitted work.
    #[arg(long, value_name = "DIR", default_value = ".")]
    from: PathBuf,
    /// Import only the conversation. The session continues in a clone of the project's directory.
    #[arg(long)]
    no_files: bool,
}

pub(super) async fn run(app: &App, args: ImportArgs) -> Result<()> {
    let dir = if args.no_files {
        args.from.canonicalize().map_err(cannot("find the directory"))?
    } else {
        tree::uploadable_directory(&args.from)?
    };
    let conversation = Conversation::find(args.conversation.as_deref(), &env_var, &dir).map_err(|error| {
        Failure::new(Exit::NotFound, "there is no conversation to import")
            .cause(error.to_string())
            .next("stratavore sessions import --help")
    })?;
    let (kind, project) = (conversation.kind, args.project.map_or_else(|| new::name_of(&dir), Ok)?);
    // Creates the project if it is missing.
    let min_runners = 1;
    new::ensure(app, &project, &dir, min_runners, Some(kind)).await?;
    let (id, at_ms) = (Uuid::new_v4().to_string(), tree::now_ms());
    let begin = Begin {
        at_ms,
        created_at_ms: at_ms,
        name: format!("{project:.PROJECT_BYTES_MAX$}-{id:.4}"),
        project: project.clone(),
        agent: kind.name().into(),
        command: kind.default_command(),
        workdir: crate::read::project_for_launch(app, &project).await?.unwrap_or_default().path,
        tty: true,
        ..Begin::default()
    };
    let mut journal = Vec::new();
    Record::Begin(Box::new(begin)).write(&mut journal);
    let totals = Totals { at_ms, ..write_conversation(&conversation, &mut journal) };
    if !args.no_files {
        // Uploads the directory as the session's first checkpoint, which is a snapshot of its files.
        let mark = tree::send(app, Trees { scope: &id, project: &project }, dir, totals.turns).await?;
        Record::Checkpoint(Box::new(mark)).write(&mut journal);
    }
    // The journal ends as if the program had exited by itself, without being cut off within a turn.
    [Record::Totals(totals), Record::End { cut: false, by_itself: true }]
        .iter()
        .for_each(|record| record.write(&mut journal));
    // A session has a numbered journal for each start. Number 0 holds what it was given at its creation.
    remote::put(&Store::new(app, "send the conversation"), &names::journal(&id, 0), &journal).await?;
    // So far the session exists only as stored files. Adopting it registers it in the cluster.
    let session = session::get_or_adopt(app, &id).await?;
    let next = format!("next: stratavore resume {}", session.name);
    view::session::print(app.output(), &[session])?;
    view::print_message(&next);
    Ok(())
}

/// Appends the conversation's transcript lines, messages and turn ends to the journal, and returns its totals.
fn write_conversation(conversation: &Conversation, journal: &mut Vec<u8>) -> Totals {
    let (mut reader, mut turns) = (Reader::new(conversation.kind), 0);
    for (file, bytes) in &conversation.files {
        let is_broken = |line: &[u8]| {
            !line.trim_ascii().is_empty() && serde_json::from_slice::<serde::de::IgnoredAny>(line).is_err()
        };
        if let Some(at) = bytes.split(|byte| *byte == b'\n').position(is_broken) {
            view::print_message(&crate::filter::one_line(&format!(
                "line {} of {file} is not valid JSON; the agent skips such lines",
                at + 1
            )));
        }
        for text in String::from_utf8_lossy(bytes).lines() {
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
        // The agent program's own id for the conversation.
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
