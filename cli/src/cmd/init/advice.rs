//! Says what to do about a setup that has failed, or that leaves something out.

use stratavore_proposal::{Draft, NOTHING_FOUND};
use stratavore_proto::PRIVATE_ADDRESS_REASON;
use stratavore_settings::project::NAME;

use super::setup::{Ended, Setup};
use super::{InitArgs, say};
use crate::cmd::sessions::network;
use crate::errors::{Exit, Failure};

/// `kept` is the path of the draft, or `None` if the repository's own file was tried.
pub(super) async fn unproven(setup: &Setup<'_>, ended: &Ended, kept: Option<String>) -> Failure {
    let anew = command_line(setup.args);
    let resume = if kept.is_some() { format!("{anew} --resume") } else { anew.clone() };
    // Unless the user or the agent has edited the draft, a new proposal can still leave out checks that fail.
    let again = if setup.args.resume || ended.report.by_agent { &resume } else { &anew };
    let file = kept.map_or_else(|| NAME.into(), |path| format!("the draft in {path}"));
    let by_hand = format!("edit {file}, and run `{resume}`");
    failure(setup, ended, again, by_hand, "written").await
}

pub(super) async fn unproven_without_checkout(setup: &Setup<'_>, ended: &Ended) -> Failure {
    let by_hand = "run `stratavore init` in a clone, where you can edit the draft".into();
    failure(setup, ended, &command_line(setup.args), by_hand, "stored").await
}

fn command_line(args: &InitArgs) -> String {
    let mut words = vec!["stratavore", "init"];
    words.extend(args.dir.to_str().filter(|dir| *dir != "."));
    words.extend(args.project.iter().flat_map(|name| ["--project", name]));
    words.extend(args.yes.then_some("--yes"));
    words.extend(args.no_repair.then_some("--no-repair"));
    shlex::try_join(words).unwrap_or_default()
}

async fn failure(setup: &Setup<'_>, ended: &Ended, again: &str, by_hand: String, fate: &str) -> Failure {
    let with = |option: &str| again.replacen("init", &format!("init {option}"), 1);
    let mut steps = Vec::new();
    let traffic = Box::pin(network::traffic(setup.app, &ended.session)).await.unwrap_or_default();
    let private = traffic.into_iter().filter(|(_, traffic)| traffic.reason == PRIVATE_ADDRESS_REASON);
    let private = Vec::from_iter(private.map(|(target, _)| target));
    if !private.is_empty() {
        steps.push(format!(
            "{} has a private address, so add it to `agent.egress_private` on each host, and run `{again}`",
            private.join(", ")
        ));
    }
    if !ended.report.failed_tests.is_empty() && !setup.args.record_failures {
        // The agent would only be asked about the same tests again.
        let options =
            if ended.has_used_model() { "--record-failures --no-repair" } else { "--record-failures" };
        steps.push(format!("to accept the failing tests, run `{}`", with(options)));
    }
    let mut refused = setup.refused(ended);
    refused.retain(|entry| private.iter().all(|target| !target.starts_with(entry)));
    if !refused.is_empty() {
        let option = format!("--allow {}", Vec::from_iter(refused).join(","));
        steps.push(format!("if it needs what was refused, run `{}`", with(&option)));
    }
    steps.push(by_hand);
    if !setup.may_repair() && !setup.args.no_repair && !ended.has_used_model() {
        let problem = setup.agent_problem.as_ref().map(|why| format!(" (it was not asked: {why})"));
        steps.push(format!("add --repair to let a coding agent fix the file{}", problem.unwrap_or_default()));
    }
    let cause = &ended.report.failure;
    let what =
        if cause.contains(NOTHING_FOUND) { "there is nothing to verify" } else { "verification failed" };
    Failure::new(Exit::Generic, format!("{what}, so nothing was {fate}"))
        .cause(cause)
        .advise(steps.join("; or "))
}

/// Names what may have kept a proven setup from running every gate.
pub(super) fn note_gaps(setup: &Setup<'_>, ended: &Ended, draft: &Draft) {
    if draft.checks.open_suites().next().is_none() {
        return;
    }
    if let Some(why) = &setup.agent_problem {
        say(&format!("note: no coding agent was asked to make those gates run: {why}"));
    }
    let refused = Vec::from_iter(setup.refused(ended)).join(",");
    if !refused.is_empty() {
        say(&format!(
            "note: if the project needs what was refused, run init with `--repair --allow {refused}`"
        ));
    }
}
