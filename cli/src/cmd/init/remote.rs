//! `init` without a checkout: the setup task gets the project's own files, and the cluster keeps the result.

use std::path::Path;
use std::process::ExitCode;

use stratavore_proposal::Draft;
use stratavore_proto::v1::{Project, ProjectSetup};
use stratavore_settings::project::NAME;

use super::setup::{self, Ended, Setup};
use super::{InitArgs, ReadyJson, access, advice, files, say, show};
use crate::app::App;
use crate::cmd::new::{self, NewArgs};
use crate::cmd::shared::preflight;
use crate::cmd::shared::repository::without_protocol;
use crate::errors::{Failure, OK, Result};
use crate::{cluster_reads, view};

pub(super) async fn run(app: &App, args: &InitArgs) -> Result<ExitCode> {
    let local =
        [("--dry-run", args.dry_run), ("--resume", args.resume), ("--store-tokens", args.store_tokens)];
    if let Some((option, _)) = local.iter().find(|(_, is_given)| *is_given) {
        return Err(Failure::usage(format!("{option} needs a checkout"))
            .cause("it reads files on this machine")
            .advise("clone the repository, and run `stratavore init` in it"));
    }
    preflight::offer_local_cluster(app).await?;
    let project = match args.url() {
        Some(url) => Box::pin(project_of(app, url, args.project.as_deref())).await?,
        None => args.project.clone().unwrap_or_default(),
    };
    let mut setup = Box::pin(Setup::new(app, args, &project)).await?;
    let state = setup.read_state().await?;
    access::allow(app, &project, args.allow.clone()).await?;
    let ended = Box::pin(prove(&mut setup, state)).await?;
    let draft =
        Draft::parse(ended.report.text.clone(), ended.report.files.clone()).map_err(files::invalid)?;
    advice::note_gaps(&setup, &ended, &draft);

    let name = &ended.session.name;
    let offer = format!(
        "`stratavore pr {name}` opens a pull request with the file, and `stratavore pull {name}` fetches it"
    );
    let is_stored = setup::fetch(app, &project).await?.stored.is_some_and(|stored| stored.text == draft.text);
    let (sentence, next) = if ended.report.had_committed_file && !ended.report.changes_file {
        (
            format!("{NAME} works as it is"),
            format!("start a task with `stratavore run --project {project} TASK`"),
        )
    } else if is_stored && !ended.report.had_committed_file {
        (
            format!("the setup is stored with the project {project}, and its tasks use it"),
            format!("start a task with `stratavore run --project {project} TASK`; {offer}"),
        )
    } else {
        (format!("{name} has proven a new {NAME}, which tasks use once it is merged"), offer)
    };
    view::session::print_outcome(
        app.output(),
        "ProjectFile",
        &sentence,
        ReadyJson::of(Some(&project), &draft, Vec::new()),
    )?;
    say(&format!("next: {next}"));
    OK
}

async fn prove(setup: &mut Setup<'_>, state: ProjectSetup) -> Result<Ended> {
    // A setup that runs may be this person's own, from before a Ctrl-C.
    let mut earlier = match state.task {
        Some(task) if state.state == "running" => Some(setup.follow_other(task).await?),
        _ => None,
    };
    earlier.take_if(|ended| !setup.has_ordered(&ended.session));
    loop {
        let ended = if let Some(ended) = earlier.take() {
            ended
        } else {
            let response = setup.start(None).await?;
            let task = response.task.unwrap_or_default();
            if response.is_joined {
                setup.follow_other(task).await?;
                continue;
            }
            setup.follow_own(task).await?
        };
        if ended.report.changes_file {
            show(&ended.report.text);
        }
        ended.print(setup.app).await;
        if ended.is_proven() {
            return Ok(ended);
        }
        if !setup.offer_to_record(&ended)? {
            return Err(Box::pin(advice::unproven_without_checkout(setup, &ended)).await);
        }
    }
}

/// The project that fetches `url`, which is created if it is missing.
async fn project_of(app: &App, url: &str, named: Option<&str>) -> Result<String> {
    let stale = false;
    let projects = Box::pin(cluster_reads::fetch_projects(app, "", stale)).await?;
    let address = without_protocol(url);
    let fetches_it = |project: &&Project| {
        project.repository.as_ref().is_some_and(|own| without_protocol(&own.url) == address)
    };
    let is_named = |project: &&Project| named.is_none_or(|name| name == project.name);
    let choose = "name a project with --project";
    match Vec::from_iter(projects.iter().filter(fetches_it).filter(is_named))[..] {
        [] => {}
        [only] => return Ok(only.name.clone()),
        [first, second, ..] => {
            return Err(Failure::usage("this repository has several projects")
                .cause(format!("both {} and {} match", first.name, second.name))
                .advise(choose));
        }
    }
    let name =
        named.map_or_else(|| new::project_name_for_dir(Path::new(&address)), |name| Ok(name.into()))?;
    if projects.iter().any(|project| project.name == name) {
        return Err(Failure::usage(format!("the project {name} does not fetch this repository"))
            .cause("it has another URL, or a directory")
            .advise(format!("{choose}, or run `stratavore init --project {name}` without the URL")));
    }
    new::create(app, &NewArgs { name: name.clone(), repo: Some(url.into()), ..NewArgs::default() }).await?;
    say(&format!("created project {name}"));
    Ok(name)
}
