//! `stratavore init`: proposes a `.stratavore.yaml`, proves it in a fresh sandbox, and writes it only if that has passed.

mod access;
mod files;
mod known_failures;
mod proof;
mod repair;

use std::path::PathBuf;
use std::process::ExitCode;

use self::known_failures::KnownFailures;
use clap::Args;
use serde::Serialize;
use stratavore_proposal::Proposal;
use stratavore_settings::project::NAME;

use self::files::Draft;
use self::proof::{Proof, Prover};
use super::shared::preflight;
use super::shared::repository::Repository;
use super::{launch, new};
use crate::app::App;
use crate::args::Output;
use crate::args::isolation::Isolation;
use crate::errors::{Exit, Failure, OK, Result};
use crate::filter::one_line;
use crate::term::prompt::{Usually, can_ask, offer};
use crate::view::json::{self, Object};
use crate::{complete, view};

const PROOF_FAILED: &str = "the proof has failed";

#[derive(Debug, Clone, Args)]
pub(crate) struct InitArgs {
    /// A directory of the repository.
    #[arg(value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Only print the proposed file. This needs no cluster.
    #[arg(long, conflicts_with_all = ["repair", "allow", "record_failures"])]
    dry_run: bool,
    /// Agree to change an existing file, to use the devcontainer, and to allow the destinations that the repository's files name.
    #[arg(short = 'y', long)]
    yes: bool,
    /// Let the project's sandboxes reach this destination too.
    #[arg(long, value_name = "DESTINATION", value_delimiter = ',')]
    allow: Vec<String>,
    /// If the proof fails, have a coding agent repair the file without asking. That costs tokens.
    #[arg(long)]
    repair: bool,
    /// Record the tests that fail without any change as known failures, without asking.
    #[arg(long)]
    record_failures: bool,
    /// The project; by default this repository's, which is created if it is missing.
    #[arg(long, value_name = "PROJECT", add = complete::projects())]
    project: Option<String>,
}

#[derive(Debug, Serialize)]
struct ReadyJson<'a> {
    /// `None` in a dry run, which proves and writes nothing.
    project: Option<&'a str>,
    content: &'a str,
    written: Vec<String>,
}

impl InitArgs {
    fn agrees(&self, app: &App, question: &str, usually: Usually) -> Result<bool> {
        Ok(self.yes || offer(app, question, usually)?)
    }
}

fn say(text: &str) {
    view::print_message(&one_line(text));
}

fn show(text: &str) {
    let text = view::session::sanitized(text.as_bytes());
    view::print_message(&format!("\n  {}\n", text.trim_end().replace('\n', "\n  ")));
}

pub(crate) async fn run(app: &App, args: InitArgs) -> Result<ExitCode> {
    let repository = Repository::around(&args.dir)?;
    let existing = files::read_existing(&repository)?;
    // It warns of a misspelt key, which would otherwise only look like a missing section.
    launch::project_name_of(&repository.root).ok();
    let mut proposal = files::propose(&repository)?;
    if !proposal.sources.is_empty() {
        say(&format!("read {}", Vec::from_iter(proposal.sources.iter().map(String::as_str)).join(", ")));
    }
    let first = Draft::of(&proposal, &existing)?;
    // The notes are about the proposal, of which a complete file takes nothing.
    if first.text != existing || first.is_empty() {
        proposal.notes.iter().for_each(|note| say(&format!("note: {note}")));
    }
    if args.dry_run {
        return print_proposal(app, &proposal, &first);
    }
    if !existing.trim().is_empty() && first.text != existing && !args.yes && !can_ask(app) {
        return Err(declined().cause("it exists, and nobody can be asked whether to add to it"));
    }
    preflight::offer_local_cluster(app).await?;
    let project = match &args.project {
        Some(name) => name.clone(),
        None => repository.project(app).await?,
    };
    let mut prover = Box::pin(Prover::new(app, &repository, &project)).await?;
    let min_runners = 1;
    Box::pin(new::create_project_if_missing(app, &project, &repository.root, min_runners, None)).await?;
    let usual_level = prover.level;
    Box::pin(access::arrange(&mut prover, &args, &mut proposal, &first)).await?;
    let (mut draft, mut proof) =
        Box::pin(prove_and_adapt(&mut prover, &args, proposal, &existing, usual_level)).await?;
    let mut is_by_model = false;
    if let Some(failure) = proof.failure.clone() {
        proof.show_output();
        if args.repair || can_ask(app) {
            say(&failure);
        }
        if !args.repair && !offer(app, "Let a coding agent repair the file? That costs tokens.", Usually::No)?
        {
            let what = if draft.is_empty() { "there is nothing to prove" } else { PROOF_FAILED };
            let record = if proof.failed_tests.is_empty() || args.record_failures {
                ""
            } else {
                "to accept the failing tests, run `stratavore init --record-failures`; or "
            };
            return Err(unproven(
                what,
                failure,
                format!("{record}{}; or add --repair", next_step(&prover, &existing)),
            ));
        }
        (draft, proof) = Box::pin(repair::repair(&mut prover, draft, proof)).await?;
        if let Some(failure) = proof.failure.take() {
            return Err(unproven(PROOF_FAILED, failure, next_step(&prover, &existing)));
        }
        is_by_model = true;
    }
    prover.delete_proofs().await;
    // The person has already agreed to the known failures.
    let adds_only_failures = first.text == existing && !is_by_model;
    let needs_consent = (!existing.trim().is_empty() && !adds_only_failures) || (is_by_model && !args.repair);
    if draft.text != existing
        && needs_consent
        && !args.agrees(app, &format!("Write {NAME} as shown last?"), Usually::Yes)?
    {
        return Err(declined());
    }
    let written = draft.save(&repository, &existing)?;
    if prover.level != usual_level {
        access::require_container(app, &project).await?;
    }
    proof.warn_of_changes();
    print_ready(app, &draft, ReadyJson { project: Some(&project), content: &draft.text, written })
}

fn print_proposal(app: &App, proposal: &Proposal, draft: &Draft) -> Result<ExitCode> {
    let of_services = proposal.services.iter().flat_map(|services| &services.destinations);
    let entries =
        Vec::from_iter(proposal.destinations.iter().chain(of_services).map(|(entry, _)| entry.as_str()));
    if !entries.is_empty() {
        say(&format!("its sandboxes need {}", entries.join(", ")));
    }
    if let Some((name, content)) = &draft.compose_file {
        say(&format!("{name} would be:"));
        show(content);
    }
    match app.output() {
        Output::Table => view::print(&draft.text)?,
        Output::Json => json::print(&Object::new(
            "ProjectFile",
            ReadyJson { project: None, content: &draft.text, written: Vec::new() },
        ))?,
    }
    say(if draft.is_empty() { proof::NOTHING_FOUND } else { "dry run: nothing was proved or written" });
    OK
}

fn print_ready(app: &App, draft: &Draft, ready: ReadyJson<'_>) -> Result<ExitCode> {
    if draft.checks.commands.is_empty() {
        say(&format!(
            "warning: no tests were found, so nothing will test a task's work; add `checks: COMMAND` to {NAME}"
        ));
    }
    let sentence = match &ready.written[..] {
        [] => format!("{NAME} works as it is"),
        names => format!("wrote {}", names.join(" and ")),
    };
    view::session::print_outcome(app.output(), "ProjectFile", &sentence, &ready)?;
    let commit = if ready.written.is_empty() { "" } else { "commit that, and " };
    say(&format!("next: {commit}start a task with `stratavore run TASK`"));
    OK
}

/// Tries again as long as there is something to give up, or a destination was allowed too late for the last try.
async fn prove_and_adapt(
    prover: &mut Prover<'_>,
    args: &InitArgs,
    mut proposal: Proposal,
    existing: &str,
    usual_level: Isolation,
) -> Result<(Draft, Proof)> {
    let mut known = KnownFailures::default();
    loop {
        let draft = known.add_to(Draft::of(&proposal, existing)?)?;
        let allowed = prover.allowed_count();
        let proof = Box::pin(prover.prove(&draft)).await?;
        let Some(failure) = &proof.failure else { return Ok((draft, proof)) };
        let differs = |other: &Proposal| other.render(existing) != proposal.render(existing);
        let in_sandbox = Proposal { devcontainer: None, ..proposal.clone() };
        if prover.allowed_count() > allowed {
            say("trying again with the allowed destinations");
        } else if known.offer(prover.app, args, &proof.failed_tests)? {
            say("trying again with the known failures");
        } else if let Some(smaller) = proposal.without(&proof.failed_checks).filter(differs) {
            say("a check that fails without any change cannot judge a task, so it is left out");
            proposal = smaller;
        } else if prover.level != usual_level && differs(&in_sandbox) && !proposal.checks.is_empty() {
            say(&format!("in the devcontainer, {failure}; trying a sandbox instead"));
            prover.level = usual_level;
            proposal = in_sandbox;
        } else {
            return Ok((draft, proof));
        }
    }
}

fn declined() -> Failure {
    Failure::new(Exit::Conflict, format!("{NAME} was not written"))
        .cause("that needs your consent")
        .advise("stratavore init --yes")
}

fn unproven(what: &str, cause: String, next: String) -> Failure {
    Failure::new(Exit::Generic, format!("{what}, so nothing was written")).cause(cause).advise(next)
}

fn next_step(prover: &Prover<'_>, existing: &str) -> String {
    let refused = prover.refused().join(",");
    if !refused.is_empty() {
        format!("if it needs what was refused, run `stratavore init --allow {refused}`")
    } else if existing.trim().is_empty() {
        format!("run `stratavore init --dry-run >{NAME}`, correct that file, and run `stratavore init` again")
    } else {
        format!("correct {NAME}, and run `stratavore init` again")
    }
}
