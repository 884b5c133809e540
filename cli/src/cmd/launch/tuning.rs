//! The launch settings that choose a coding agent's language model and limit how many tokens it uses. They come from options of
//! `launch`, and from the `.stratavore.yaml` file of a directory that is uploaded with `--from`. This module also prints the
//! *notes* of a launch: messages for the user, some of which are warnings.

use clap::Args;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::path::Path;
use stratavore_proto::v1;
use stratavore_settings::amount;
use stratavore_settings::project::{NAME as PROJECT_FILE_NAME, ProjectFile};
use stratavore_settings::quotas::Quota;

use crate::command_line::help::heading;
use crate::errors::{Failure, Result};
use crate::{filter, view};

/// The notes that this process has already printed.
static PRINTED_NOTES: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct TuningArgs {
    /// The model for the coding agent to use.
    #[arg(long, value_name = "MODEL", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) model: Option<String>,
    /// Total tokens that each session is allowed to use, like 500k; after that, the session's requests to the model fail.
    #[arg(long, value_name = "TOKENS", value_parser = parse_tokens, help_heading = heading::SESSION)]
    pub(crate) token_limit: Option<u64>,
    /// Not supported: neither Claude Code nor Codex has a temperature option.
    #[arg(long, value_name = "T", help_heading = heading::SESSION)]
    temperature: Option<String>,
}

pub(crate) fn parse_tokens(text: &str) -> std::result::Result<u64, &'static str> {
    amount::parse_scaled(text, 0).filter(|tokens| *tokens > 0).ok_or("write it like 500000 or 2.5M")
}

impl TuningArgs {
    /// Rejects the options that no coding agent supports.
    pub(crate) fn check(&self) -> Result<()> {
        self.temperature.as_ref().map_or(Ok(()), |_| {
            Err(Failure::usage("--temperature is not supported")
                .cause("neither Claude Code nor Codex has such an option")
                .advise(
                    "leave it out; if you run another program that has this option, put the option after --",
                ))
        })
    }
}

pub(crate) fn invalid_project_file(dir: &Path, cause: String) -> Failure {
    Failure::usage(format!("cannot use {}", dir.join(PROJECT_FILE_NAME).display()))
        .cause(cause)
        .advise("correct that file; nothing was launched")
}

/// Reads the `.stratavore.yaml` in `dir`, and prints its warnings.
pub(super) fn read_project_file(dir: &Path) -> Result<ProjectFile> {
    let file = ProjectFile::read(dir).map_err(|cause| invalid_project_file(dir, cause))?;
    print_notes_about(
        dir,
        &file.warnings.iter().map(|warning| format!("warning: {warning}")).collect::<Vec<_>>(),
    );
    Ok(file)
}

pub(super) fn project_file_to_proto(file: ProjectFile) -> v1::ProjectFile {
    let [max_runners, max_cpu_milli, max_memory_bytes, max_tokens_per_day] =
        Quota::ALL.map(|quota| file.quota(quota));
    let ProjectFile { description, model, max_tokens, .. } = file;
    v1::ProjectFile {
        max_runners,
        max_cpu_milli,
        max_memory_bytes,
        max_tokens_per_day,
        description,
        model,
        max_tokens,
        is_missing: false,
    }
}

/// Prints the notes that have not been printed yet. `launch -f` reads many launches from a file, and each launch might produce
/// the same note.
pub(crate) fn print_notes(notes: &[String]) {
    print_notes_about(Path::new("."), notes);
}

fn print_notes_about(dir: &Path, notes: &[String]) {
    let mut printed = PRINTED_NOTES.lock();
    for note in super::file_warnings::without_repeated(dir, notes)
        .into_iter()
        .filter(|note| printed.insert((*note).clone()))
    {
        view::print_message(&filter::one_line(note));
    }
}

/// Prints the warnings again when the user leaves the launched program's terminal. That program's output scrolled them away
/// before they could be read.
pub(super) fn repeat_warnings() {
    let printed = PRINTED_NOTES.lock();
    for warning in printed.iter().filter(|note| note.starts_with("warning:")) {
        view::print_message(&filter::one_line(warning));
    }
}
