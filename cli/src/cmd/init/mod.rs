//! `stratavore init`: proposes a `.stratavore.yaml`, proves it in a fresh sandbox, and writes it only if that has passed.

mod access;
mod docker;
mod files;
mod formatter;
mod kept_draft;
mod known_failures;
mod mirrors;
mod preview;
mod proof;
mod repair;
mod repair_task;
mod suites;
mod user_registries;

use std::path::PathBuf;
use std::process::ExitCode;

use self::known_failures::KnownFailures;
use crate::session::failed_to;
use clap::Args;
use serde::Serialize;
use stratavore_proposal::Proposal;
use stratavore_settings::project::{self, CheckSettings, NAME, Settings};

use self::files::{Draft, NewFiles};
use self::kept_draft::KeptDraft;
use self::proof::{Proof, Prover};
use self::repair::Repair;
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

const PROOF_FAILED: &str = "verification failed";

#[derive(Debug, Clone, Args)]
pub(crate) struct InitArgs {
    /// A directory of the repository.
    #[arg(value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Only print the proposed file. This needs no cluster.
    #[arg(long, conflicts_with_all = ["repair", "allow", "record_failures", "resume", "store_tokens", "waive"])]
    dry_run: bool,
    /// Answer yes to changing an existing file, using the devcontainer and your package mirrors, and allowing the hosts named in the repository's configuration.
    #[arg(short = 'y', long)]
    yes: bool,
    /// Let the project's sandboxes reach this destination too.
    #[arg(long, value_name = "DESTINATION", value_delimiter = ',')]
    allow: Vec<String>,
    /// If verification or the preview fails, or a gate of CI does not run, have a coding agent repair the file without asking. This uses model tokens.
    #[arg(long)]
    repair: bool,
    /// The most that a repair may cost, in dollars.
    #[arg(long, value_name = "USD", default_value = "5", value_parser = stratavore_settings::amount::parse_cost_limit)]
    repair_limit: u64,
    /// Accept that this test suite or lint of CI does not run, so that results no longer warn about it.
    #[arg(long, value_name = "SUITE")]
    waive: Vec<String>,
    /// Record the tests that fail without any change as known failures, without asking.
    #[arg(long)]
    record_failures: bool,
    /// Store the tokens for your package mirrors as your secrets, without asking.
    #[arg(long)]
    store_tokens: bool,
    /// Continue with the draft saved by a failed run, including your edits to it.
    #[arg(long)]
    resume: bool,
    /// Print the JSON Schema of .stratavore.yaml, for an editor.
    #[arg(long)]
    schema: bool,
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
    /// The gates of CI that neither run nor are waived.
    not_run: Vec<&'a str>,
}

impl<'a> ReadyJson<'a> {
    fn of(project: Option<&'a str>, draft: &'a Draft, written: Vec<String>) -> Self {
        let not_run = draft.checks.open_suites().map(|entry| entry.suite.as_str()).collect();
        Self { project, content: &draft.text, written, not_run }
    }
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

/// What a draft is made of.
struct Parts {
    proposal: Proposal,
    /// The existing file or the resumed draft. The proposal adds the sections that it lacks, and what has changed since its record.
    base: String,
    new_files: NewFiles,
}

impl Parts {
    fn read(repository: &Repository, args: &InitArgs, existing: &str) -> Result<Self> {
        let mut parts =
            Self { proposal: files::propose(repository)?, base: existing.into(), new_files: NewFiles::new() };
        if args.resume {
            Draft { text: parts.base, new_files: parts.new_files, .. } = KeptDraft::of(repository)?.load()?;
        }
        parts.proposal.extends_checks =
            CheckSettings::parse(parts.base.as_bytes()).is_ok_and(|own| !own.commands.is_empty());
        if args.resume {
            return Ok(parts);
        }
        let Proposal { sources, notes, .. } = &parts.proposal;
        if !sources.is_empty() {
            say(&format!("read {}", Vec::from_iter(sources.iter().map(String::as_str)).join(", ")));
        }
        let first = parts.draft()?;
        // The notes are about the proposal, of which a complete file takes nothing.
        if first.text != existing || first.is_empty() {
            notes.iter().for_each(|note| say(&format!("note: {note}")));
        }
        let changes = parts.proposal.update(existing).map_err(files::cannot_update)?.changes;
        if !changes.is_empty() {
            say(&format!("{NAME} is out of date:"));
            show(&changes.join("\n"));
        }
        Ok(parts)
    }

    fn draft(&self) -> Result<Draft> {
        Draft::of(&self.proposal, &self.base, self.new_files.clone())
    }

    /// Asks for what the proposal needs.
    async fn arrange(
        &mut self,
        prover: &mut Prover<'_>,
        args: &InitArgs,
        repository: &Repository,
    ) -> Result<()> {
        let app = prover.app;
        self.proposal.port = Some(false);
        let (new_files, mirrors) =
            mirrors::offer_all(app, args, &repository.root, &mut self.proposal, &self.base).await?;
        self.new_files.extend(new_files);
        access::allow(app, prover.project, [args.allow.clone(), mirrors].concat()).await?;
        let draft = self.draft()?;
        Box::pin(access::arrange(prover, args, &mut self.proposal, &draft)).await?;
        note_unapplied(&self.proposal, &self.draft()?);
        Ok(())
    }
}

pub(crate) async fn run(app: &App, args: InitArgs) -> Result<ExitCode> {
    if args.schema {
        view::print(&format!("{:#}\n", project::schema()))?;
        return OK;
    }
    let repository = Repository::around(&args.dir)?;
    let existing = files::read_existing(&repository)?;
    // It warns of a misspelt key, which would otherwise only look like a missing section.
    launch::project_name_of(&repository.root).ok();
    let mut parts = Parts::read(&repository, &args, &existing)?;
    let first = parts.draft()?;
    if args.dry_run {
        let found = mirrors::find(&repository.root, &parts.proposal);
        mirrors::note_unused(&found, &first.workspace, "`stratavore init` offers to add it");
        return print_proposal(app, &parts.proposal, &first);
    }
    if !existing.trim().is_empty() && first.text != existing && !args.yes && !can_ask(app) {
        return Err(declined().cause("the file exists, and changing it needs confirmation"));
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
    Box::pin(parts.arrange(&mut prover, &args, &repository)).await?;
    prover.existing.clone_from(&existing);
    let (draft, proof) = Box::pin(prove_and_adapt(&mut prover, &args, &mut parts, usual_level)).await?;
    let unrepaired = draft.text.clone();
    let (draft, proof) =
        Box::pin(repair_if_needed(&mut prover, &args, &parts.proposal, draft, proof)).await?;
    let is_by_model = draft.text != unrepaired;
    let draft = suites::waive(app, &args, draft)?;
    prover.delete_proofs().await;
    // The person has already agreed to the known failures and the waivers.
    let adds_only_failures = first.text == existing && !is_by_model;
    let needs_consent = (!existing.trim().is_empty() && !adds_only_failures) || (is_by_model && !args.repair);
    if draft.text != existing
        && needs_consent
        && !args.agrees(app, &format!("Write {NAME} as shown last?"), Usually::Yes)?
    {
        return Err(declined());
    }
    let written = draft.save(&repository, &existing)?;
    let kept = KeptDraft::of(&repository)?;
    if args.resume || is_by_model || kept.load().is_ok_and(|kept| kept.text == unrepaired) {
        kept.remove();
    }
    kept.proven().remove();
    if prover.level != usual_level {
        access::require_container(app, &project).await?;
    }
    proof.warn_of_changes();
    proof.preview.warn();
    warn_of_gaps(&parts.proposal, &draft);
    print_ready(app, ReadyJson::of(Some(&project), &draft, written))
}

/// Returns a draft that has passed. Offers a repair if this one or its preview has failed, or it leaves out a gate of CI.
async fn repair_if_needed(
    prover: &mut Prover<'_>,
    args: &InitArgs,
    proposal: &Proposal,
    draft: Draft,
    proof: Proof,
) -> Result<(Draft, Proof)> {
    let has_all_suites = draft.checks.open_suites().all(|entry| args.waive.contains(&entry.suite));
    if proof.failure.is_none() && !proof.preview.has_failed() && has_all_suites {
        return Ok((draft, proof));
    }
    let kept = KeptDraft::of(prover.repository)?;
    let advice = |prover: &Prover<'_>, draft: &Draft, proof: &Proof| -> Result<String> {
        let kept = (draft.text != prover.existing).then_some(&kept);
        kept.iter().try_for_each(|kept| kept.save(draft)).map_err(failed_to("keep the draft"))?;
        Ok(next_step(prover, args, proof, kept))
    };
    proof.show_output();
    let next = proof.failure.as_ref().map(|_| advice(prover, &draft, &proof)).transpose()?;
    if args.repair || can_ask(prover.app) {
        proof.failure.iter().for_each(|failure| say(failure));
        suites::show_open(&draft.checks);
        prover.show_refused();
        if proof.failure.is_none() && draft.text != prover.existing {
            kept.save(&draft).map_err(failed_to("keep the draft"))?;
            say(&format!(
                "note: the draft has passed; if you stop now, `stratavore init --resume` continues with {}",
                kept.shown()
            ));
        }
    }
    let cost = view::report::format_cost(args.repair_limit);
    if !args.repair
        && !offer(
            prover.app,
            &format!("Let a coding agent repair the file? That costs tokens, up to {cost}."),
            Usually::Yes,
        )?
    {
        let Some((failure, next)) = proof.failure.clone().zip(next) else { return Ok((draft, proof)) };
        let what = if draft.is_empty() { "there is nothing to verify" } else { PROOF_FAILED };
        return Err(unproven(
            what,
            failure,
            format!("{next}; or add --repair to let a coding agent fix the file"),
        ));
    }
    let repaired = Box::pin(Repair::new(prover, args, proposal, &draft).run(prover, &proof)).await;
    match repaired {
        Ok((draft, proof)) if proof.failure.is_none() => Ok((draft, proof)),
        Err(failure) if failure.exit_status() == Exit::Interrupted || proof.failure.is_some() => Err(failure),
        Ok((draft, last)) if proof.failure.is_some() => Err(unproven(
            PROOF_FAILED,
            last.failure.clone().unwrap_or_default(),
            advice(prover, &draft, &last)?,
        )),
        failed => {
            let why = failed.map_or_else(
                |failure| failure.render_one_line(),
                |(_, last)| last.failure.unwrap_or_default(),
            );
            say(&format!("warning: the repair has failed, so the file from before it is used: {why}"));
            Ok((draft, proof))
        }
    }
}

fn print_proposal(app: &App, proposal: &Proposal, draft: &Draft) -> Result<ExitCode> {
    let of_services = proposal.compose().into_iter().flat_map(|services| &services.destinations);
    let entries =
        Vec::from_iter(proposal.destinations.iter().chain(of_services).map(|(entry, _)| entry.as_str()));
    if !entries.is_empty() {
        say(&format!("its sandboxes need {}", entries.join(", ")));
    }
    if let Some(services) = proposal.compose().filter(|services| !services.containers.is_empty()) {
        say(&format!(
            "note: Docker is needed for {}; on a cluster without it, `init` leaves that out and names the tests that cannot run",
            services.containers.join(", ")
        ));
    }
    note_unapplied(proposal, draft);
    for (name, content) in &draft.new_files {
        say(&format!("{name} would be:"));
        show(content);
    }
    match app.output() {
        Output::Table => view::print(&draft.text)?,
        Output::Json => json::print(&Object::new("ProjectFile", ReadyJson::of(None, draft, Vec::new())))?,
    }
    if !draft.is_empty() {
        warn_of_gaps(proposal, draft);
    }
    say(if draft.is_empty() { proof::NOTHING_FOUND } else { "dry run: nothing was run or written" });
    OK
}

fn note_unapplied(proposal: &Proposal, draft: &Draft) {
    for (&engine, server) in &draft.workspace.servers {
        if let Some(unapplied) = proposal.unapplied(engine, server) {
            say(&format!(
                "note: the built-in {engine} replaces the service {}, and does not apply:",
                unapplied.service
            ));
            unapplied.parts.iter().for_each(|part| say(&format!("  {part}")));
        }
    }
}

fn warn_of_gaps(proposal: &Proposal, draft: &Draft) {
    let proposed =
        Draft::of(proposal, "", NewFiles::new()).map(|own| own.checks.commands).unwrap_or_default();
    let has_no_tests =
        draft.checks.commands.is_empty() || (proposed == draft.checks.commands && !proposal.has_tests());
    suites::warn_of_open(&draft.checks);
    let lists_tests = proposal
        .suites_of(&draft.checks, &|_| false)
        .iter()
        .any(|suite| suite.is_test && suite.command.is_none());
    if has_no_tests && !lists_tests {
        say(&format!(
            "warning: no tests were found, so nothing will test a task's work; add their command under `checks` in {NAME}"
        ));
    }
    if !draft.checks.unchecked.is_empty() {
        say(&format!(
            "warning: no check covers {}, so a task can break that and still succeed",
            draft.checks.unchecked.join(", ")
        ));
    }
    let left_out = proposal.servers_left_out();
    if !left_out.is_empty()
        && Draft::of(proposal, "", NewFiles::new()).is_ok_and(|own| own.preview == draft.preview)
    {
        say(&format!(
            "warning: the preview does not start the server in {}, so the application may not work in it; add that under `preview.servers`",
            left_out.join(" or ")
        ));
    }
    let suggested = proposal.preview_lines();
    if draft.preview.is_none() && !suggested.is_empty() {
        say(&format!("note: to open a task's result in a browser, add a section like this to {NAME}:"));
        show(&format!("preview:\n  {}", suggested.join("\n  ")));
    }
}

fn print_ready(app: &App, ready: ReadyJson<'_>) -> Result<ExitCode> {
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
    parts: &mut Parts,
    usual_level: Isolation,
) -> Result<(Draft, Proof)> {
    let mut known = KnownFailures::default();
    loop {
        let mut draft = known.add_to(parts.draft()?)?;
        let Parts { proposal, base: existing, .. } = &mut *parts;
        let allowed = prover.allowed_count();
        let mut proof = Box::pin(prover.prove(&mut draft)).await?;
        let failed = proposal.own_commands(&proof.failed_checks, &draft.workspace.env);
        let lost = proposal.lost_steps(&failed).join("; ");
        if !lost.is_empty() {
            say(&format!("note: the checks may fail because this is left out of their CI job: {lost}"));
            proof.failure =
                proof.failure.map(|failure| format!("{failure}; its CI job also has {lost:.300}"));
        }
        let Some(failure) = &proof.failure else { return Ok((draft, proof)) };
        let differs = |other: &Proposal| {
            other.update(existing).ok().map(|new| new.text)
                != proposal.update(existing).ok().map(|new| new.text)
        };
        let in_sandbox = Proposal { devcontainer: None, ..proposal.clone() };
        if prover.allowed_count() > allowed {
            say("trying again with the allowed destinations");
        // A repair may make the tests pass, so it comes first.
        } else if !args.repair && known.offer(prover.app, args, &proof.failed_tests)? {
            say("trying again with the known failures");
        } else if let Some(smaller) = proposal.without(&failed).filter(differs) {
            let measuring =
                |one: &Proposal| one.checks.iter().filter(|check| check.without_coverage.is_some()).count();
            if measuring(&smaller) < measuring(proposal) {
                say("trying again without measuring coverage");
            }
            if smaller.failing == proposal.failing && smaller.not_run != proposal.not_run {
                proof.show_output();
                say("those tests may need a service that was left out, so they are listed as not run");
            } else if smaller.failing != proposal.failing {
                proof.show_output();
                let fate = if smaller.not_run == proposal.not_run {
                    "left out"
                } else {
                    "left out and listed as not run"
                };
                say(&format!(
                    "a check that already fails on the unchanged code cannot judge a task, so it is {fate}"
                ));
            }
            *proposal = smaller;
        } else if let Some(smaller) = proof
            .failed_step
            .filter(|_| Settings::parse(existing.as_bytes()).is_ok_and(|own| own.setup.is_none()))
            .and_then(|step| proposal.without_setup_step(step))
            .filter(differs)
        {
            proof.show_output();
            say(&format!("{failure}; the main tests do not need it, so it is left out"));
            *proposal = smaller;
        } else if prover.level != usual_level && differs(&in_sandbox) && !proposal.checks.is_empty() {
            say(&format!("in the devcontainer, {failure}; trying a sandbox instead"));
            prover.level = usual_level;
            *proposal = in_sandbox;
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

/// `kept` is `None` if the repository's own file was tried.
fn next_step(prover: &Prover<'_>, args: &InitArgs, proof: &Proof, kept: Option<&KeptDraft>) -> String {
    let mut words = vec!["stratavore", "init"];
    words.extend(args.dir.to_str().filter(|dir| *dir != "."));
    words.extend(args.project.iter().flat_map(|name| ["--project", name]));
    words.extend(args.yes.then_some("--yes"));
    let anew = shlex::try_join(words).unwrap_or_default();
    let resume = if kept.is_some() { format!("{anew} --resume") } else { anew.clone() };
    // Unless the user has edited the draft, a new proposal can still leave out checks that fail.
    let again = if args.resume { &resume } else { &anew };
    let with = |option: &str| again.replacen("init", &format!("init {option}"), 1);
    let mut steps = Vec::new();
    if !proof.private_hosts.is_empty() {
        steps.push(format!(
            "{} has a private address, so add it to `agent.egress_private` on each host, and run `{again}`",
            proof.private_hosts.join(", ")
        ));
    }
    if !proof.failed_tests.is_empty() && !args.record_failures {
        steps.push(format!("to accept the failing tests, run `{}`", with("--record-failures")));
    }
    if !prover.refused().is_empty() {
        steps.push(format!(
            "if it needs what was refused, run `{}`",
            with(&format!("--allow {}", prover.refused().join(",")))
        ));
    }
    let file = kept.map_or_else(|| NAME.into(), |kept| format!("the draft in {}", kept.shown()));
    steps.push(format!("edit {file}, and run `{resume}`"));
    steps.join("; or ")
}
