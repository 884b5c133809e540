//! Has a coding agent repair a draft. Only the project file and its Compose file are taken from its session, and a new proof judges them.

use stratavore_proposal::{COMPOSE_FILE, OMISSIONS_HEADING, Proposal, Suite};
use stratavore_proto::REPAIR_VARIABLE;
use stratavore_proto::v1::Session;
use stratavore_settings::project::NAME;

use super::files::Draft;
use super::kept_draft::KeptDraft;
use super::known_failures::KnownFailures;
use super::proof::{Proof, Prover, judge};
use super::repair_task::Facts;
use super::{InitArgs, access, docker, say, show, suites};
use crate::cmd::shared::{preflight, report};
use crate::errors::Result;
use crate::session::{self, failed_to};
use crate::view::report::format_cost;

const ROUNDS: usize = 2;
const REMOVE_SOURCES: &str =
    "git ls-files -z -- . ':!.stratavore.yaml' ':!*.gitignore' ':!*compose*' | xargs -0 rm -rf --";

/// One repair, of up to [`ROUNDS`] tasks.
pub(super) struct Repair<'a> {
    args: &'a InitArgs,
    proposal: &'a Proposal,
    original: &'a Draft,
    suites: Vec<Suite>,
    known: KnownFailures,
    /// What the repair may still cost, in millionths of a dollar.
    budget: u64,
}

impl<'a> Repair<'a> {
    pub(super) fn new(
        prover: &Prover<'_>,
        args: &'a InitArgs,
        proposal: &'a Proposal,
        original: &'a Draft,
    ) -> Self {
        let suites =
            proposal.suites_of(&original.checks, &|check| suites::may_test(prover.repository, check));
        Self { args, proposal, original, suites, known: KnownFailures::default(), budget: args.repair_limit }
    }

    /// Returns the last draft with its proof, which may have failed.
    pub(super) async fn run(mut self, prover: &mut Prover<'_>, first: &Proof) -> Result<(Draft, Proof)> {
        // The agent's files have to be judged by their own services.
        prover.lacks_services = false;
        let mut draft = self.original.clone();
        let mut last: Option<Proof> = None;
        // A draft whose checks work is never given up for its preview.
        let mut usable: Option<(Draft, Proof)> = None;
        for _ in 0..ROUNDS {
            if self.budget == 0 {
                say("the repair has reached its cost limit, which --repair-limit raises");
                break;
            }
            let session = Box::pin(self.ask_agent(prover, &draft, last.as_ref().unwrap_or(first))).await?;
            let proof = match Box::pin(self.read_draft(prover, &session, &draft)).await? {
                None => {
                    let why =
                        format!("{0} did not change the file; `stratavore logs {0}` shows why", session.name);
                    return Ok(usable.unwrap_or_else(|| (draft, last.unwrap_or_else(|| Proof::failed(why)))));
                }
                Some(Err(why)) => Proof::failed(format!("the repaired file is refused: {why}")),
                Some(Ok(new)) => {
                    let proven = usable
                        .as_ref()
                        .map(|(draft, _)| draft)
                        .or_else(|| first.failure.is_none().then_some(self.original));
                    self.keep(prover, &draft, &new, proven)?;
                    draft = new;
                    Box::pin(self.prove_strictly(prover, &mut draft)).await?
                }
            };
            let Some(failure) = &proof.failure else {
                Box::pin(accept(prover, &session)).await;
                suites::compare(&self.suites, (self.original, first), (&draft, &proof));
                if self.original.preview.is_some() && draft.preview.is_none() {
                    say("warning: the repair has removed the `preview` section");
                }
                if !proof.preview.has_failed() {
                    return Ok((draft, proof));
                }
                last = Some(Proof { preview: proof.preview.clone(), ..Proof::default() });
                usable = Some((draft.clone(), proof));
                continue;
            };
            proof.show_output();
            say(failure);
            last = Some(proof);
        }
        if usable.is_some() && last.as_ref().is_some_and(|proof| proof.failure.is_some()) {
            say("note: the second repair has failed, so the file of the first one is used");
        }
        Ok(usable
            .unwrap_or_else(|| (draft, last.unwrap_or_else(|| Proof::failed("the repair may cost nothing")))))
    }

    async fn ask_agent(&mut self, prover: &mut Prover<'_>, draft: &Draft, proof: &Proof) -> Result<Session> {
        let has_docker = docker::is_offered(&docker::ready_hosts(prover.app).await?, "docker:sandbox");
        let facts = Facts {
            proposal: self.proposal,
            suites: &self.suites,
            proof,
            refused: &prover.refused(),
            has_docker,
        };
        let mut launch = prover.launch_args("repair");
        launch.session.task = Some(facts.task());
        launch.session.max_cost = Some(self.budget);
        launch.env.push((REPAIR_VARIABLE.into(), "1".into()));
        preflight::complete(prover.app, &mut launch).await?;
        let name = launch.name.as_deref().unwrap_or_default();
        say(&format!("{name} is repairing the file, for at most {}", format_cost(self.budget)));
        let session = Box::pin(prover.run(launch, draft)).await?;
        if let Some(report) = session
            .result
            .as_ref()
            .and_then(|result| result.report.as_ref())
            .filter(|report| !report.answer.is_empty())
        {
            say(&format!("{} says:", session.name));
            show(&format!(
                "| {}{}",
                report.answer.trim().replace('\n', "\n| "),
                if report.answer_is_cut { " …" } else { "" }
            ));
        }
        say(&format!("cost: {}", report::gather(prover.app, &session, &[&session]).await.cost_text()));
        self.budget = self.budget.saturating_sub(session.cost_micro_usd.unwrap_or(0));
        Ok(session)
    }

    /// The repair has cost money, so its file must outlast an interrupted proof. So must the last draft that has passed.
    fn keep(&self, prover: &Prover<'_>, old: &Draft, new: &Draft, proven: Option<&Draft>) -> Result<()> {
        let kept = KeptDraft::of(prover.repository)?;
        if let Some(draft) = proven.filter(|draft| draft.text != prover.existing) {
            let place = kept.proven();
            place.remove();
            place.save(draft).map_err(failed_to("keep the draft"))?;
            say(&format!("note: the draft that has passed stays in {}", place.shown()));
        }
        let has_users_edits = self.args.resume && old.text == self.original.text;
        if !has_users_edits && kept.load().is_ok_and(|draft| draft.text == old.text) {
            kept.remove();
        }
        kept.save(new).map_err(failed_to("keep the repaired file"))?;
        say(&format!("note: if you stop now, `stratavore init --resume` continues with {}", kept.shown()));
        Ok(())
    }

    /// `None` if the agent has changed nothing that counts. The inner error says why its file is refused.
    async fn read_draft(
        &self,
        prover: &Prover<'_>,
        session: &Session,
        old: &Draft,
    ) -> Result<Option<std::result::Result<Draft, String>>> {
        let mut changed = Box::pin(prover.changed_files(session)).await?;
        let text = changed.remove(NAME).flatten();
        // A file of the repository is never replaced.
        let compose = prover
            .read_file(COMPOSE_FILE)
            .is_none()
            .then(|| changed.remove(COMPOSE_FILE))
            .flatten()
            .flatten();
        if !changed.is_empty() {
            say(&format!(
                "note: the agent's changes to other files were not applied; `stratavore sessions diff {}` shows them",
                session.name
            ));
        }
        if text.is_none() && compose.is_none() {
            return Ok(None);
        }
        let mut new_files = old.new_files.clone();
        new_files.extend(compose.map(|content| (COMPOSE_FILE.into(), content)));
        // The agent may have added what that list names.
        let text = text.map(|text| text.replace(OMISSIONS_HEADING, "# Left out before the repair:"));
        let new = Draft::parse(text.unwrap_or_else(|| old.text.clone()), new_files);
        let new = new.and_then(|new| new.with_record_of(self.proposal, self.original));
        Ok(Some(new.and_then(|new| self.within_bounds(prover, new.with_cost_limit_of(self.original), old))))
    }

    /// A model may not lift a quota, excuse a test, waive a suite, or have ignored files and secrets sent to sandboxes.
    fn within_bounds(
        &self,
        prover: &Prover<'_>,
        new: Draft,
        old: &Draft,
    ) -> std::result::Result<Draft, String> {
        let others = |draft: &Draft| {
            let Draft { mut project, workspace, checks, preview, .. } = draft.clone();
            // A new limit lifts nothing.
            project.cost_per_task.take_if(|_| old.text.is_empty());
            let secrets = (workspace.secrets, preview.map(|preview| preview.secrets).unwrap_or_default());
            let excuses = (checks.protect, checks.tests, checks.known_failures);
            (project, workspace.registries, workspace.ca_file, workspace.carry, secrets, excuses)
        };
        if others(&new) != others(old) || !new.checks.waived.is_subset(&old.checks.waived) {
            Err("it changes more than the tools, the variables, the setup, the services, the checks and the preview"
                .into())
        } else if new.checks.commands.is_empty() {
            Err("it has no checks".into())
        } else if let Some(suite) = suites::find_dropped(&self.suites, prover.repository, &new.checks, None) {
            Err(dropped(suite))
        } else {
            Ok(new)
        }
    }

    /// `checks: true` passes from nothing too, and so does a setup that deletes the failing test.
    async fn prove_strictly(&mut self, prover: &mut Prover<'_>, draft: &mut Draft) -> Result<Proof> {
        access::provide_docker(prover, self.args, draft).await?;
        let mut proof;
        loop {
            let allowed = prover.allowed_count();
            proof = Box::pin(prover.prove(draft)).await?;
            if proof.failure.is_none() {
                break;
            } else if prover.allowed_count() > allowed {
                say("trying again with the allowed destinations");
            } else if self.known.offer(prover.app, self.args, &proof.failed_tests)? {
                say("trying again with the known failures");
                *draft = self.known.add_to(draft.clone())?;
            } else {
                return Ok(proof);
            }
        }
        if proof.changes.as_ref().is_none_or(|files| files.iter().any(|file| file.kind != "added")) {
            return Ok(Proof::failed("its setup or its checks change tracked files"));
        } else if let Some(suite) =
            suites::find_dropped(&self.suites, prover.repository, &draft.checks, Some(&proof))
        {
            return Ok(Proof::failed(dropped(suite)));
        }
        say("trying it without the repository's files, where a check must fail");
        let control = judge(&prover.run_script(REMOVE_SOURCES, draft).await?, draft);
        Ok(match control.failure {
            Some(_) if !control.failed_checks.is_empty() => proof,
            Some(why) => Proof::failed(why),
            None => {
                Proof::failed("its checks also pass without the repository's files, so they test nothing")
            }
        })
    }
}

fn dropped(suite: &Suite) -> String {
    let lack = if suite.is_test { "runs any test" } else { "exists" };
    format!("no check named \"{}\" {lack}, and `checks.not_run` does not list that suite", suite.name)
}

/// A session that has ended early, such as at its cost limit, would be listed as a failure although its file works.
async fn accept(prover: &Prover<'_>, repair: &Session) {
    if repair.result.as_ref().is_some_and(|result| result.succeeded) {
        return;
    }
    if let Err(failure) =
        session::accept(prover.app, repair, Some("its file has passed the proof of init")).await
    {
        say(&format!("note: {}", failure.render_one_line()));
    }
}
