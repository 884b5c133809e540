//! What `run --detach` says about the task that it leaves.

use stratavore_proto::v1::Session;

use crate::app::App;
use crate::cmd::explain;
use crate::cmd::shared::follow::Followed;
use crate::filter::one_line;
use crate::suggested_commands::adapt_suggestions;
use crate::view::{self, change};

/// `all` are the attempts of the task `name`. `commands` says how to follow and stop it.
pub(super) async fn report(app: &App, name: &str, all: &[Followed], commands: &str) {
    if all.iter().all(|one| !one.session.live) {
        view::print_message(&format!(
            "{name} has ended; `stratavore run --continue {name}` shows its result"
        ));
        return;
    }
    let mut is_held_up = false;
    for session in all.iter().map(|one| &one.session).filter(|session| session.live) {
        let Some(obstacle) = obstacle(app, session).await else { continue };
        is_held_up = true;
        view::print_message(&one_line(&format!("{}: {obstacle}", session.name)));
        for command in change::next_commands(session, &["follow"]) {
            view::print_message(&format!("next: {command}"));
        }
    }
    if is_held_up {
        view::print_message(commands);
    } else {
        view::print_message(&format!("{name} is queued or running; {commands}"));
    }
}

async fn obstacle(app: &App, session: &Session) -> Option<String> {
    // Every new task waits for a host for a moment. The scheduler knows whether one fits.
    if change::reason_kind(session) == "waiting_for_host"
        && let Ok(answer) = explain::fetch_explanation(app, &session.runner).await
    {
        let is_stuck = answer.queue_position > 0 && answer.hosts.iter().all(|host| !host.feasible);
        return is_stuck.then(|| format!("it waits for a host: {}", adapt_suggestions(&answer.summary)));
    }
    session.status_reason.is_some().then(|| change::reason_text(session))
}
