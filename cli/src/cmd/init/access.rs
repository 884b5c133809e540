//! Asks for what a proposal needs of its project: destinations, a Docker engine, and containers. No file of a repository can grant those.

use stratavore_proposal::{Destinations, Draft, Proposal};
use stratavore_proto::v1::{self, SandboxChange, SandboxRules, UpdateProjectRequest};
use stratavore_settings::project::used_registries::{self, CONDA};
use stratavore_settings::project::{NAME, Settings, Tool};

use super::setup::Setup;
use super::{docker, say};
use crate::app::App;
use crate::args::isolation::Isolation;
use crate::cmd::shared::repository::Repository;
use crate::errors::Result;
use crate::term::prompt::Usually;
use crate::{client, cluster_reads};

const DOCKER: &str = "@docker";
const DETECTED: &str = "@detected";

/// Takes from the proposal what no host offers, or the person does not want, as the host will.
pub(super) async fn arrange(
    setup: &mut Setup<'_>,
    repository: &Repository,
    proposal: &mut Proposal,
    draft: &Draft,
) -> Result<()> {
    let app = setup.app;

    let hosts = docker::ready_hosts(app).await?;
    let is_offered = |feature: &str| docker::is_offered(&hosts, feature);
    if let Some(file) = &draft.workspace.devcontainer {
        let needs = proposal
            .devcontainer
            .iter()
            .flat_map(|found| found.destinations.clone())
            .collect::<Destinations>();
        let question = format!("Run all sessions of {} in the container of {file}?", setup.project);
        if !is_offered(if needs.contains_key(DOCKER) { "docker:container" } else { "isolation:container" }) {
            say(&format!("note: {file} is not used, since no host can run it; `stratavore doctor` says why"));
            proposal.devcontainer = None;
        } else if setup.level == Isolation::Container || setup.args.agrees(app, &question, Usually::Yes)? {
            setup.level = Isolation::Container;
            ask_for(setup, repository, draft, &needs).await?;
        } else {
            say(&format!(
                "note: {file} is not used without your consent, which `stratavore init --yes` gives"
            ));
            proposal.devcontainer = None;
        }
    }
    if let Some(why) = provide_docker(setup, repository, draft).await? {
        proposal.leave_out_containers(why);
    }
    if !draft.workspace.packages.is_empty()
        && setup.level != Isolation::Container
        && is_offered("isolation:container")
    {
        say(&format!(
            "note: a container would install the system packages by itself; to use one, run `stratavore projects set {} --isolation container --image {}`",
            setup.project,
            image_for(&draft.workspace)
        ));
    }
    let has_servers =
        !draft.workspace.servers.is_empty() || proposal.services.is_some() && proposal.compose().is_none();
    if has_servers {
        proposal.destinations.insert(CONDA.into(), "installing a database server".into());
    } else if !draft.workspace.tools.is_empty() {
        proposal.destinations.insert(CONDA.into(), "installing a language version".into());
    }
    for (entry, source) in &proposal.destinations {
        ask_for(setup, repository, draft, &[(entry.clone(), source.clone())].into()).await?;
    }
    Ok(())
}

/// Asks for what the Compose services of a draft need. Returns why they cannot run.
async fn provide_docker(
    setup: &mut Setup<'_>,
    repository: &Repository,
    draft: &Draft,
) -> Result<Option<&'static str>> {
    let Some(services) = &draft.workspace.services else { return Ok(None) };
    let files = services.files.join(", ");
    let read = |name: &String| draft.new_files.get(name).cloned().or_else(|| read_file(repository, name));
    let needs = stratavore_proposal::needs_of_compose(
        services,
        &Vec::from_iter(services.files.iter().filter_map(read)),
    );
    let feature = if setup.level == Isolation::Container { "docker:container" } else { "docker:sandbox" };
    // With @docker, the project's sandboxes would wait for such a host.
    let problem =
        if !docker::provide(setup.app, feature, &format!("The services of {files} need Docker")).await? {
            Some("no host offers Docker")
        } else {
            (!ask_for(setup, repository, draft, &needs).await?).then_some("the project may not use Docker")
        };
    Ok(problem)
}

fn read_file(repository: &Repository, name: &str) -> Option<String> {
    let path = repository.root.join(name);
    path.is_file().then(|| stratavore_settings::file::read(&path).ok()?).flatten()
}

/// A Debian image with compilers. Its package manager can fetch an installer for other language versions.
fn image_for(workspace: &Settings) -> &'static str {
    if workspace.tools.keys().eq([&Tool::Python]) {
        "docker.io/library/python:3"
    } else {
        "docker.io/library/node:lts"
    }
}

fn covers(rules: &SandboxRules, entry: &str) -> bool {
    let matches = |listed: &String| {
        listed == entry || listed.strip_prefix('*').is_some_and(|domain| entry.ends_with(domain))
    };
    (rules.network == "open" && entry != DOCKER) || rules.allowed.iter().any(matches)
}

/// Returns whether the project has all of them afterwards.
async fn ask_for(
    setup: &mut Setup<'_>,
    repository: &Repository,
    draft: &Draft,
    needs: &Destinations,
) -> Result<bool> {
    let project = cluster_reads::fetch_project_for_launch(setup.app, setup.project).await?;
    let mut rules = project.and_then(|project| project.sandbox).unwrap_or_default();
    if rules.allowed.iter().any(|entry| entry == DETECTED) {
        let paths =
            repository.list_with_git(&["ls-files", "-z", "--cached", "--others", "--exclude-standard"])?;
        let read =
            |path: &str| if path == NAME { Some(draft.text.clone()) } else { read_file(repository, path) };
        rules.allowed.extend(used_registries::of_files(&paths, read).into_iter().map(String::from));
        // It is needed only for languages and servers, which a later draft has if this one's containers are left out.
        rules.allowed.push(CONDA.into());
    }
    let missing = Vec::from_iter(needs.keys().filter(|entry| !covers(&rules, entry)).cloned());
    let Some(source) = missing.first().map(|entry| &needs[entry]) else { return Ok(true) };
    let names = missing.iter().map(|entry| if entry == DOCKER { "a Docker engine (@docker)" } else { entry });
    let need = format!("{source} needs {}", Vec::from_iter(names).join(" and "));
    if setup.args.agrees(
        setup.app,
        &format!("{need}. Allow that for the sandboxes of {}?", setup.project),
        Usually::No,
    )? {
        return allow(setup.app, setup.project, missing).await.map(|()| true);
    }
    say(&format!("note: {need}, which is not allowed"));
    setup.refuse(missing);
    Ok(false)
}

pub(super) async fn allow(app: &App, project: &str, entries: Vec<String>) -> Result<()> {
    if entries.is_empty() {
        return Ok(());
    }
    let done = format!("allowed {} for {project}", entries.join(", "));
    let sandbox = Some(SandboxChange { allow: entries, ..Default::default() });
    update(app, UpdateProjectRequest { project: project.into(), sandbox, ..Default::default() })
        .await
        .map(|()| say(&done))
}

pub(super) async fn require_container(app: &App, project: &str) -> Result<()> {
    let isolation = v1::Isolation::Container.into();
    update(app, UpdateProjectRequest { project: project.into(), isolation, ..Default::default() }).await?;
    say(&format!("the sessions of {project} now run in its devcontainer"));
    Ok(())
}

async fn update(app: &App, request: UpdateProjectRequest) -> Result<()> {
    let call = async |channel, request_id| {
        client::projects(channel).update_project(UpdateProjectRequest { request_id, ..request.clone() }).await
    };
    Box::pin(app.client()?.mutate(&format!("change project {}", request.project), None, call)).await.map(drop)
}
