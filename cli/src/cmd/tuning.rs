//! The launch settings that choose a coding agent's model and limit its tokens. They come from options of `launch`, and from the
//! `.stratavore.yaml` file of a directory that is uploaded with `--from`. This module also prints the notes and warnings of a
//! launch.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use clap::Args;
use stratavore_adapter::Kind;
use stratavore_proto::v1::{self, RunnerSpec};
use stratavore_settings::amount;
use stratavore_settings::project::{NAME, ProjectFile};
use stratavore_settings::quotas::Quota;

use crate::errors::{Failure, Result};
use crate::{filter, view};

/// The notes that this process has already printed.
static PRINTED_NOTES: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

#[derive(Debug, Clone, Args)]
pub(crate) struct TuningArgs {
    /// The model of Claude Code or Codex.
    #[arg(long, value_name = "MODEL", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    model: Option<String>,
    /// Total tokens that each session may spend, like 500k; after that its requests fail.
    #[arg(long, value_name = "TOKENS", value_parser = parse_tokens)]
    token_limit: Option<u64>,
    /// Refused: neither Claude Code nor Codex has such an option.
    #[arg(long, value_name = "T")]
    temperature: Option<String>,
}

fn parse_tokens(text: &str) -> std::result::Result<u64, &'static str> {
    amount::scaled(text, 0).filter(|tokens| *tokens > 0).ok_or("write it like 500000 or 2.5M")
}

impl TuningArgs {
    /// Rejects the options that no agent supports.
    pub(super) fn check(&self) -> Result<()> {
        self.temperature.as_ref().map_or(Ok(()), |_| {
            Err(Failure::usage("--temperature cannot be passed on")
                .cause("neither Claude Code nor Codex has such an option")
                .next("leave it out; another program's own options go after --"))
        })
    }

    /// Whether an option was given that only a coding agent can use.
    pub(super) fn needs_agent(&self) -> bool {
        self.model.is_some() || self.token_limit.is_some()
    }

    /// Applies the model and the token limit to `spec`, whose command must already be filled in.
    pub(super) fn apply(&self, kind: Kind, spec: &mut RunnerSpec) -> Result<()> {
        if kind == Kind::Command && self.needs_agent() {
            let flag = if self.model.is_some() { "--model" } else { "--token-limit" };
            return Err(Failure::usage(format!("{flag} needs an agent"))
                .cause("a plain command has no model, and its tokens are not counted")
                .next("add --agent claude"));
        }
        spec.token_limit = self.token_limit.unwrap_or_default();
        let Some(model) = &self.model else { return Ok(()) };
        let refused = Failure::usage("--model cannot be passed on");
        if kind == Kind::Acp {
            return Err(refused
                .cause("ACP agents have no common option for it")
                .next("put the program's own model option after --"));
        }
        let mut options = spec.command.iter().take_while(|word| *word != "--");
        if options
            .any(|word| word.split('=').next() == Some("--model") || (kind == Kind::Codex && word == "-m"))
        {
            return Err(refused
                .cause("the command already names a model")
                .next("leave out --model, or remove the model from the command after --"));
        }
        // The option goes directly after the program's name.
        spec.command.insert(spec.command.len().min(1), format!("--model={model}"));
        Ok(())
    }
}

/// Reads the `.stratavore.yaml` in the directory `tree`, and prints its warnings.
pub(super) fn read(tree: &Path) -> Result<ProjectFile> {
    let file = ProjectFile::read(tree).map_err(|why| {
        Failure::usage(format!("cannot use {}", tree.join(NAME).display()))
            .cause(why)
            .next("correct that file; nothing was launched")
    })?;
    print_notes(&file.warnings.iter().map(|warning| format!("warning: {warning}")).collect::<Vec<_>>());
    Ok(file)
}

pub(super) fn to_proto(file: ProjectFile) -> v1::ProjectFile {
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
    }
}

/// Prints each note only once, because every entry of a `launch -f` file may produce the same note.
pub(super) fn print_notes(notes: &[String]) {
    let mut printed = PRINTED_NOTES.lock().unwrap_or_else(PoisonError::into_inner);
    for note in notes.iter().filter(|note| printed.insert((*note).clone())) {
        view::print_message(&filter::one_line(note));
    }
}

/// Prints the warnings again after an attach, which scrolled them away before the user could read them.
pub(super) fn repeat_warnings() {
    let printed = PRINTED_NOTES.lock().unwrap_or_else(PoisonError::into_inner);
    for warning in printed.iter().filter(|note| note.starts_with("warning:")) {
        view::print_message(&filter::one_line(warning));
    }
}
