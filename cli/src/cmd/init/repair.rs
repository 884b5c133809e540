//! Has a coding agent repair a draft. Only the file is taken from its session, and nothing that it says counts.

use stratavore_proto::v1::Session;
use stratavore_settings::project::NAME;

use super::files::Draft;
use super::proof::{Proof, Prover, judge};
use super::say;
use crate::app::App;
use crate::cmd::shared::{preflight, report};
use crate::errors::Result;
use crate::session::tree::TempVault;
use crate::session::{self, content};
use crate::view;

const ROUNDS: usize = 2;
const OUTPUT_BYTES_MAX: usize = 6000;
const REMOVE_SOURCES: &str =
    "git ls-files -z -- . ':!.stratavore.yaml' ':!*.gitignore' ':!*compose*' | xargs -0 rm -rf --";
const TASK: &str = "Repair .stratavore.yaml at the top of this repository, or write it if it is empty.

`workspace.setup` is a shell script, or a list of them, that installs what a fresh checkout needs. It may write to the home directory and to files \
that git ignores. `workspace.services` names a Compose file. `checks` is a list of shell commands that run the project's real \
tests, and pass on the unchanged sources. Each command has a shell of its own.

Only that file is kept. It is then tried in a fresh sandbox, which has nothing that you install or edit here. The setup must not \
change tracked files, and the checks must fail when the code is broken. Leave out a test only if it cannot work in a sandbox, and \
say so in a comment. Keep the file short, and change none of its other keys.";

/// Returns the last draft with its proof, which may have failed.
pub(super) async fn repair(
    prover: &mut Prover<'_>,
    original: Draft,
    mut proof: Proof,
) -> Result<(Draft, Proof)> {
    let mut draft = original.clone();
    for _ in 0..ROUNDS {
        let mut launch = prover.launch_args("repair");
        launch.session.task = Some(task(&proof));
        // The session's own checks are those of the broken file.
        launch.session.check_rounds = Some(0);
        preflight::complete(prover.app, &mut launch).await?;
        say(&format!("{} is repairing the file", launch.name.as_deref().unwrap_or_default()));
        let session = Box::pin(prover.run(launch, &draft)).await?;
        say(&format!("cost: {}", report::gather(prover.app, &session, &[&session]).await.cost_text()));
        let Some(text) = Box::pin(repaired_text(prover.app, &session)).await? else {
            let why = format!("{0} did not change the file; `stratavore logs {0}` shows why", session.name);
            return Ok((draft, Proof::failed(why)));
        };
        proof = match Draft::parse(text, original.new_files.clone())
            .and_then(|new| within_bounds(new.with_cost_limit_of(&original), &original))
        {
            Ok(new) => {
                draft = new;
                Box::pin(prove_strictly(prover, &draft)).await?
            }
            Err(why) => Proof::failed(format!("the repaired file is refused: {why}")),
        };
        let Some(failure) = &proof.failure else {
            Box::pin(accept(prover.app, &session)).await;
            break;
        };
        proof.show_output();
        say(failure);
    }
    Ok((draft, proof))
}

/// The checks of the broken file have judged the session, so it would be listed as a failure that needs the person.
async fn accept(app: &App, repair: &Session) {
    // A new setup alone makes the old checks pass in a fresh sandbox.
    if repair.result.as_ref().is_some_and(|result| result.succeeded) {
        return;
    }
    if let Err(failure) = session::accept(app, repair, Some("its file has passed the proof of init")).await {
        say(&format!("note: {}", failure.render_one_line()));
    }
}

fn task(proof: &Proof) -> String {
    let mut task =
        format!("{TASK}\n\nThe last try has failed: {}", proof.failure.as_deref().unwrap_or_default());
    if let Some((_, output)) = &proof.output {
        let output = view::session::sanitized(output.as_bytes());
        let end = &output[output.floor_char_boundary(output.len().saturating_sub(OUTPUT_BYTES_MAX))..];
        task += &format!("\n\nThe end of its output:\n\n{end}");
    }
    task
}

async fn repaired_text(app: &App, session: &Session) -> Result<Option<String>> {
    let with_transcripts = false;
    let content = content::checkpoint_and_read(app, session, with_transcripts).await?;
    let first = content.checkpoint_of_turn(session, Some(0))?.checkpoint.clone();
    let last = content.checkpoint_of_turn(session, None)?.checkpoint.clone();
    let temp = TempVault::new()?;
    temp.fetch_pair(app, session, &first, &last).await?;
    let changed = temp
        .run_blocking("read the repaired file", move |vault, _| vault.changed_texts(&first, &last))
        .await?;
    if changed.iter().any(|file| file.change.path != NAME) {
        say(&format!(
            "note: the agent's changes to other files were not applied; `stratavore sessions diff {}` shows them",
            session.name
        ));
    }
    Ok(changed.into_iter().find(|file| file.change.path == NAME).and_then(|file| file.new))
}

/// A model may not lift a quota, or have ignored files and secrets sent to sandboxes.
fn within_bounds(new: Draft, old: &Draft) -> std::result::Result<Draft, String> {
    let others = |draft: &Draft| {
        let Draft { mut project, workspace, checks, preview, .. } = draft.clone();
        // A new limit lifts nothing.
        project.cost_per_task.take_if(|_| old.text.is_empty());
        project.needs_test_reports = false;
        project.needs_check_port = false;
        (
            project,
            workspace.registries,
            workspace.ca_file,
            workspace.carry,
            workspace.secrets,
            preview.map(|preview| preview.secrets).unwrap_or_default(),
            checks.protect,
            checks.tests,
            checks.known_failures,
        )
    };
    if others(&new) != others(old) {
        Err("it changes more than the setup, the services and the checks".into())
    } else if new.checks.commands.is_empty() {
        Err("it has no checks".into())
    } else {
        Ok(new)
    }
}

/// `checks: true` passes from nothing too, and so does a setup that deletes the failing test.
async fn prove_strictly(prover: &mut Prover<'_>, draft: &Draft) -> Result<Proof> {
    let proof = prover.prove(draft).await?;
    if proof.failure.is_some() {
        return Ok(proof);
    }
    if proof.changes.as_ref().is_none_or(|files| files.iter().any(|file| file.kind != "added")) {
        return Ok(Proof::failed("its setup or its checks change tracked files"));
    }
    say("trying it without the repository's files, where a check must fail");
    let control = judge(&prover.run_script(REMOVE_SOURCES, draft).await?, draft);
    Ok(match control.failure {
        Some(_) if !control.failed_checks.is_empty() => proof,
        Some(why) => Proof::failed(why),
        None => Proof::failed("its checks also pass without the repository's files, so they test nothing"),
    })
}
