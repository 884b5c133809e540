//! `init` in a repository: asks for what only this machine and its user can give, has the files set up, and writes the result.

use std::process::ExitCode;

use stratavore_proposal::{Draft, NOTHING_FOUND, NewFiles, Proposal, with_stored_setup};
use stratavore_proto::v1::{ProjectSetup, SetupRepair};
use stratavore_settings::project::{CheckSettings, NAME, has_setup};

use super::kept_draft::KeptDraft;
use super::setup::{Ended, Setup};
use super::started::{self, Earlier, Started};
use super::{InitArgs, ReadyJson, access, advice, files, mirrors, print_notes, say, show, waivers};
use crate::app::App;
use crate::args::Output;
use crate::args::isolation::Isolation;
use crate::cmd::shared::preflight;
use crate::cmd::shared::repository::Repository;
use crate::cmd::{launch, new};
use crate::errors::{Exit, Failure, OK, Result};
use crate::session::{self, failed_to};
use crate::term::prompt::{Usually, can_ask};
use crate::view;
use crate::view::json::{self, Object};

struct Checkout<'a> {
    repository: &'a Repository,
    /// The repository's own file, which is empty if there is none.
    existing: String,
    /// What the host's rules will propose too. Here it only tells what to ask for.
    proposal: Proposal,
    kept: KeptDraft,
}

pub(super) async fn run(app: &App, args: &InitArgs, repository: &Repository) -> Result<ExitCode> {
    let existing = files::read_existing(repository)?;
    // It warns of a misspelt key, which would otherwise only look like a missing section.
    launch::project_name_of(&repository.root).ok();
    let kept = KeptDraft::of(repository)?;
    let resumed = args.resume.then(|| kept.load()).transpose()?;
    let mut checkout = Checkout { repository, existing, proposal: files::propose(repository)?, kept };
    let resumed = resumed.map(|draft| checkout.with_own_record(draft)).transpose()?;
    let first = checkout.first_draft(resumed.as_ref())?;
    if args.dry_run {
        return checkout.print_proposal(app, &first);
    }
    let may_change = checkout.existing.trim().is_empty() || args.yes || can_ask(app);
    if first.text != checkout.existing && !may_change {
        return Err(declined().cause("the file exists, and changing it needs confirmation"));
    }

    preflight::offer_local_cluster(app).await?;
    let project = match &args.project {
        Some(name) => name.clone(),
        None => repository.project(app).await?,
    };
    let mut setup = Box::pin(Setup::new(app, args, &project)).await?;
    // Nobody pays for a repair that could not be written.
    if !may_change && !args.repair {
        setup.order.set_repair(SetupRepair::Never);
    }
    let min_runners = 1;
    Box::pin(new::create_project_if_missing(app, &project, &repository.root, min_runners, None)).await?;
    let state = setup.read_state().await?;
    let usual_level = setup.level;
    Box::pin(checkout.arrange(&mut setup, resumed, &state)).await?;

    let started = Started::of(&setup, repository)?;
    let (ended, draft) = Box::pin(checkout.prove(&mut setup, &started, state, usual_level)).await?;
    let draft = waivers::add(app, args, draft)?;
    // The person has already agreed to the known failures and the waivers.
    let is_agreed = first.text == checkout.existing && !ended.report.by_agent;
    if draft.text != checkout.existing
        && !checkout.existing.trim().is_empty()
        && !is_agreed
        && !args.agrees(app, &format!("Write {NAME} as shown?"), Usually::Yes)?
    {
        return Err(declined());
    }
    let written = files::save(&draft, repository, &checkout.existing)?;
    started.forget();
    if args.resume || checkout.kept.load().is_ok_and(|kept| kept.text == first.text) {
        checkout.kept.remove();
    }
    if setup.level != usual_level {
        access::require_container(app, &project).await?;
    }
    advice::note_gaps(&setup, &ended, &draft);
    print_ready(app, &ReadyJson::of(Some(&project), &draft, written))
}

impl Checkout<'_> {
    /// A search and replace also changes the draft's `sources`. That would count as a change of CI, and be undone.
    fn with_own_record(&mut self, edited: Draft) -> Result<Draft> {
        let Some(saved) = self.kept.unedited() else { return Ok(edited) };
        if self.draft_from(&saved.text, NewFiles::new())?.sources != saved.sources {
            return Ok(edited);
        }
        edited.with_record_of(&self.proposal, &saved).map_err(files::invalid)
    }

    /// Says what the rules have read, and how the file differs from that.
    fn first_draft(&mut self, resumed: Option<&Draft>) -> Result<Draft> {
        if let Some(draft) = resumed {
            let first = self.draft_from(&draft.text, draft.new_files.clone())?;
            return self.show_changes("the draft", &draft.text).map(|()| first);
        }
        let Proposal { sources, notes, .. } = self.proposal.clone();
        if !sources.is_empty() {
            say(&format!("read {}", Vec::from_iter(sources).join(", ")));
        }
        let first = self.draft_from(&self.existing.clone(), NewFiles::new())?;
        // The notes are about the proposal, of which a complete file takes nothing.
        if first.text != self.existing || first.is_empty() {
            notes.iter().for_each(|note| say(&format!("note: {note}")));
        }
        self.show_changes(NAME, &self.existing).map(|()| first)
    }

    fn show_changes(&self, name: &str, text: &str) -> Result<()> {
        let changes = self.proposal.update(text).map_err(files::cannot_update)?.changes;
        if !changes.is_empty() {
            say(&format!("{name} is out of date:"));
            show(&changes.join("\n"));
        }
        Ok(())
    }

    fn draft_from(&mut self, base: &str, new_files: NewFiles) -> Result<Draft> {
        Draft::parse(base.into(), NewFiles::new()).map_err(files::invalid)?;
        self.proposal.extends_checks =
            CheckSettings::parse(base.as_bytes()).is_ok_and(|own| !own.commands.is_empty());
        Draft::of(&self.proposal, base, new_files).map_err(files::cannot_update)
    }

    /// Asks for what the draft needs, and adds the answers to the `setup`.
    async fn arrange(
        &mut self,
        setup: &mut Setup<'_>,
        resumed: Option<Draft>,
        state: &ProjectSetup,
    ) -> Result<()> {
        let Setup { app, args, project, .. } = *setup;
        let (base, mut new_files) = match (resumed, &state.stored) {
            (Some(draft), _) => {
                setup.files = draft.files();
                (draft.text, draft.new_files)
            }
            (None, Some(stored)) if !has_setup(self.existing.as_bytes()) => {
                say(&format!(
                    "starting from the setup that is stored with {project}; to start afresh, save the output of \
                     `stratavore init --dry-run` as {NAME}"
                ));
                (with_stored_setup(&self.existing, &stored.text), stored.files.clone())
            }
            (None, _) => (self.existing.clone(), NewFiles::new()),
        };
        let (certificates, mirrors) =
            mirrors::offer_all(app, args, &self.repository.root, &mut self.proposal, &base).await?;
        setup.order.workspace_lines.clone_from(&self.proposal.extra_workspace_lines);
        setup.files.extend(certificates.clone());
        new_files.extend(certificates);
        access::allow(app, project, [args.allow.clone(), mirrors].concat()).await?;
        let draft = self.draft_from(&base, new_files)?;
        Box::pin(access::arrange(setup, self.repository, &mut self.proposal, &draft)).await
    }

    /// Returns the proven draft. Tries again without the devcontainer, or with the known failures that the person agrees to.
    async fn prove(
        &self,
        setup: &mut Setup<'_>,
        started: &Started,
        state: ProjectSetup,
        usual_level: Isolation,
    ) -> Result<(Ended, Draft)> {
        let mut earlier = Box::pin(self.earlier_result(setup, started, state, usual_level)).await?;
        loop {
            let ended = match earlier.take() {
                Some(ended) => ended,
                None => Box::pin(self.run_task(setup, started)).await?,
            };
            let draft = files::reported(&ended.report, &setup.files, self.repository);
            if let Ok(draft) = &draft
                && !draft.text.is_empty()
                && draft.text != self.existing
            {
                show(&draft.text);
            }
            ended.print(setup.app).await;
            if ended.is_proven() {
                return Ok((ended, draft?));
            }
            started.forget();
            let draft = draft.ok().filter(|draft| !draft.text.is_empty() && draft.text != self.existing);
            if setup.level != usual_level && self.can_do_without_container(setup) {
                say(&format!("in the devcontainer, {}; trying a sandbox instead", ended.report.failure));
                setup.level = usual_level;
                continue;
            }
            if let Some(draft) = &draft {
                self.kept.save(draft).map_err(failed_to("keep the draft"))?;
            }
            if !setup.offer_to_record(&ended)? {
                let kept = draft.is_some().then(|| self.kept.shown());
                return Err(Box::pin(advice::unproven(setup, &ended, kept)).await);
            }
            if let Some(draft) = draft.filter(|_| ended.report.by_agent) {
                setup.files = draft.files();
            }
        }
    }

    /// A devcontainer that the person's own file names is not given up.
    fn can_do_without_container(&self, setup: &Setup<'_>) -> bool {
        let base = setup.files.get(NAME).unwrap_or(&self.existing);
        let in_sandbox = Proposal { devcontainer: None, ..self.proposal.clone() };
        !self.proposal.checks.is_empty()
            && Draft::of(&in_sandbox, base, NewFiles::new())
                .is_ok_and(|draft| draft.workspace.devcontainer.is_none())
    }

    /// The result of a task that has these files already: that of an interrupted `init`, or the project's own setup.
    async fn earlier_result(
        &self,
        setup: &mut Setup<'_>,
        started: &Started,
        state: ProjectSetup,
        usual_level: Isolation,
    ) -> Result<Option<Ended>> {
        match started.earlier(setup).await? {
            Earlier::Same(task) => {
                say(&format!("continuing with {}, which an earlier init has started", task.name));
                let ended = setup.follow_own(task).await?;
                // Whoever has stopped it wants another try.
                let was_stopped =
                    ended.session.result.as_ref().is_none_or(|result| result.outcome == "stopped");
                return Ok((ended.is_proven() || !was_stopped).then_some(ended));
            }
            Earlier::Other(task) => {
                let ended = if task.live { setup.follow_other(task).await? } else { Ended::of(task) };
                self.keep_repair(&ended)?;
                started.forget();
                return Ok(None);
            }
            Earlier::None => {}
        }
        let ended = match state.task {
            Some(task) if state.state == "running" => setup.follow_other(task).await?,
            Some(task) if state.state == "stored" => Ended::of(task),
            _ => return Ok(None),
        };
        let origin = session::latest_report(&ended.session).setup_origin.unwrap_or_default();
        let is_usable = ended.is_proven()
            && !ended.report.had_committed_file
            && setup.is_plain()
            && setup.level == usual_level
            && !origin.has_uncommitted_sources
            && started::head(self.repository) == Some(origin.commit)
            && self.repository.uncommitted_paths(&self.repository.root)?.is_empty();
        if is_usable {
            say(&format!("{} has proven this setup for the same commit:", ended.session.name));
        }
        Ok(is_usable.then_some(ended))
    }

    /// A repair has cost money, so its file stays although the person has changed the repository since.
    fn keep_repair(&self, ended: &Ended) -> Result<()> {
        if ended.report.by_agent
            && let Ok(draft) = files::reported(&ended.report, &NewFiles::new(), self.repository)
        {
            self.kept.save(&draft).map_err(failed_to("keep the draft"))?;
            say(&format!(
                "note: {} had other files or options; `stratavore init --resume` continues with its draft in {}",
                ended.session.name,
                self.kept.shown()
            ));
        }
        Ok(())
    }

    /// A project runs one setup at a time.
    async fn run_task(&self, setup: &mut Setup<'_>, started: &Started) -> Result<Ended> {
        loop {
            let response = setup.start(Some(self.repository)).await?;
            let task = response.task.unwrap_or_default();
            if !response.is_joined {
                started.remember(&task)?;
                return setup.follow_own(task).await;
            }
            setup.follow_other(task).await?;
        }
    }

    fn print_proposal(&self, app: &App, draft: &Draft) -> Result<ExitCode> {
        let proposal = &self.proposal;
        let found = mirrors::find(&self.repository.root, proposal);
        mirrors::note_unused(&found, &draft.workspace, "`stratavore init` offers to add it");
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
        print_notes(&proposal.unapplied_notes(draft));
        for (name, content) in &draft.new_files {
            say(&format!("{name} would be:"));
            show(content);
        }
        match app.output() {
            Output::Table => view::print(&draft.text)?,
            Output::Json => json::print(&Object::new("ProjectFile", ReadyJson::of(None, draft, Vec::new())))?,
        }
        if !draft.is_empty() {
            print_notes(&proposal.gaps(draft));
        }
        say(if draft.is_empty() { NOTHING_FOUND } else { "dry run: nothing was run or written" });
        OK
    }
}

fn print_ready(app: &App, ready: &ReadyJson<'_>) -> Result<ExitCode> {
    let sentence = match &ready.written[..] {
        [] => format!("{NAME} works as it is"),
        names => format!("wrote {}", names.join(" and ")),
    };
    view::session::print_outcome(app.output(), "ProjectFile", &sentence, ready)?;
    let commit = if ready.written.is_empty() { "" } else { "commit that, and " };
    say(&format!("next: {commit}start a task with `stratavore run TASK`"));
    OK
}

fn declined() -> Failure {
    Failure::new(Exit::Conflict, format!("{NAME} was not written"))
        .cause("that needs your consent")
        .advise("stratavore init --yes")
}
