//! Tries a draft's `preview` section, by opening the preview of the proof that has passed.

use stratavore_journal::preview::server_works;
use stratavore_proto::PreviewState;
use stratavore_proto::v1::{OpenPreviewRequest, Preview, PreviewServer, Session};

use super::proof::show_end;
use super::say;
use crate::app::App;
use crate::cluster_reads;
use crate::cmd::ui::previews;
use crate::errors::{Exit, Result};
use crate::term::prompt::can_ask;

const LINES_READ: u64 = 200;

#[derive(Debug, Clone, Default)]
pub(super) enum Trial {
    /// The draft has no such section, or its checks have failed.
    #[default]
    NotWanted,
    /// The cluster could not start a preview, which says nothing about the file.
    Impossible(String),
    Passed,
    Failed {
        why: String,
        log: String,
    },
}

impl Trial {
    pub(super) fn has_failed(&self) -> bool {
        matches!(self, Self::Failed { .. })
    }

    /// Repeats bad news at the end of `init`.
    pub(super) fn warn(&self) {
        match self {
            Self::Impossible(why) => say(&format!("warning: the preview was not tried: {why}")),
            Self::Failed { why, .. } => say(&format!(
                "warning: the preview does not work yet: {why}; edit its section, or run `stratavore init --repair`"
            )),
            Self::NotWanted | Self::Passed => {}
        }
    }
}

fn describe(server: &PreviewServer) -> String {
    let name =
        server.name.as_ref().map_or_else(|| "the application".into(), |name| format!("the server {name}"));
    format!("{name} answers with the status {}", server.status)
}

fn find_broken(servers: &[PreviewServer]) -> Option<&PreviewServer> {
    let works = |place, server: &PreviewServer| server_works(place, server.status.try_into().unwrap_or(0));
    servers.iter().enumerate().find_map(|(place, server)| (!works(place, server)).then_some(server))
}

/// Returns once the preview is ready or has failed.
async fn start(app: &App, proof: &Session) -> Result<Preview> {
    let request = OpenPreviewRequest { session: proof.id.clone(), ..Default::default() };
    let mut said = String::new();
    loop {
        let preview = previews::open(app.client()?, request.clone()).await?;
        if preview.preview_state() != PreviewState::Starting {
            return Ok(preview);
        }
        if preview.message != said && can_ask(app) {
            say(&format!("preview: {}", preview.message));
            said = preview.message;
        }
    }
}

pub(super) async fn try_out(app: &App, proof: &Session) -> Result<Trial> {
    say("starting the preview");
    let preview = match start(app, proof).await {
        Ok(preview) => preview,
        Err(failure) if failure.exit_status() == Exit::Interrupted => return Err(failure),
        Err(failure) => return Ok(Trial::Impossible(failure.render_one_line())),
    };
    let trial = if preview.preview_state() == PreviewState::Failed {
        Trial::Failed { why: preview.message.clone(), log: preview.log.clone() }
    } else if let Some(server) = find_broken(&preview.servers) {
        let read = Box::pin(cluster_reads::fetch_last_output(app, &preview.runner, LINES_READ)).await;
        Trial::Failed { why: describe(server), log: read.unwrap_or_else(|failure| failure.render_one_line()) }
    } else {
        Trial::Passed
    };
    if let Trial::Failed { why, log } = &trial {
        say(&format!("the preview has failed: {why}; its log ends with:"));
        show_end(log);
    } else if preview.servers.is_empty() {
        say("preview: the application answers, but this cluster does not report with which status");
    } else {
        preview.servers.iter().for_each(|server| say(&format!("preview works: {}", describe(server))));
    }
    // A repair needs its place. If this fails, the preview ends with the proof.
    crate::cmd::preview::stop(app, &[preview]).await.ok();
    Ok(trial)
}
