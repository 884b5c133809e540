//! `stratavore sessions attempts` and `sessions choose`.

use stratavore_proto::v1::{ChooseAttemptRequest, ListAttemptsRequest};

use crate::app::App;
use crate::errors::Result;
use crate::{client, filter, view};

pub(super) async fn compare(app: &App, name: &str) -> Result<()> {
    let task = crate::session::attempts(app, ListAttemptsRequest { session: name.into(), count_lines: true })
        .await?;
    view::attempt::print(app.output(), &task)?;
    for attempt in task.attempts.iter().filter(|attempt| !attempt.edited_tests.is_empty()) {
        let files = filter::one_line(&attempt.edited_tests.join(", "));
        view::print_message(&format!("{} has changed existing tests or checks: {files}", attempt.name));
    }
    task.notes.iter().for_each(|note| view::print_message(&filter::one_line(note)));
    match task.attempts.iter().find(|attempt| attempt.chosen) {
        Some(chosen) if !chosen.succeeded && ["resting", "failed"].contains(&chosen.state.as_str()) => {
            view::print_message(&format!("{} is not handed on until it succeeds", chosen.name));
            let session = crate::session::get(app, &chosen.session).await?;
            for command in view::change::next_commands(&session, &["logs"]) {
                view::print_message(&format!("next: {command}"));
            }
        }
        None if task.choose == "manual" => {
            view::print_message("none is chosen yet; next: stratavore sessions choose ATTEMPT")
        }
        _ => {}
    }
    Ok(())
}

pub(super) async fn choose(app: &App, name: &str) -> Result<()> {
    let call = async |channel, request_id| {
        client::workflows(channel)
            .choose_attempt(ChooseAttemptRequest { request_id, session: name.into() })
            .await
    };
    app.client()?.mutate(&format!("choose {name}"), None, call).await?;
    compare(app, name).await
}
