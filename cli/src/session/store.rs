//! The client of the session store. The client can use any node, and prints the progress of long transfers to stderr.

use std::cell::RefCell;
use std::path::Path;
use std::time::Instant;

use stratavore_adapter::{Home, Kind, Project};
use stratavore_journal::progress::{Meter, Unit};
use stratavore_journal::{Remote, RemoteError, names, remote};
use stratavore_proto::v1::{StoreRequest, StoreResponse};

use super::{env_variable, failed_to};
use crate::app::App;
use crate::errors::{Failure, Result};
use crate::{client, filter, view};

/// What the store is used for, which errors and progress lines name.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Operation {
    UploadFiles,
    DownloadFiles,
    UploadImage,
    UploadConversation,
    UploadSettings,
    FindSettings,
    ReadSession,
}

impl Operation {
    /// Follows "cannot" in an error.
    const fn action(self) -> &'static str {
        match self {
            Self::UploadFiles => "upload files",
            Self::DownloadFiles => "download files",
            Self::UploadImage => "upload the image",
            Self::UploadConversation => "upload the conversation",
            Self::UploadSettings => "upload your settings",
            Self::FindSettings => "look for your settings",
            Self::ReadSession => "read the session",
        }
    }

    const fn progress_label(self) -> &'static str {
        match self {
            Self::UploadFiles => "uploading files",
            Self::DownloadFiles => "downloading files",
            Self::UploadImage => "uploading the image",
            Self::UploadConversation => "uploading the conversation",
            Self::UploadSettings => "uploading your settings",
            Self::FindSettings => "looking for your settings",
            Self::ReadSession => "reading the session",
        }
    }
}

/// Access to the store for one operation.
#[derive(Debug)]
pub(crate) struct Store<'a> {
    app: &'a App,
    operation: Operation,
    /// Decides when a progress line is due, and formats it.
    meter: RefCell<Meter>,
}

impl<'a> Store<'a> {
    pub(crate) fn new(app: &'a App, operation: Operation) -> Self {
        Self { app, operation, meter: RefCell::default() }
    }
}

impl Remote for Store<'_> {
    type Error = Failure;

    /// A leader election must not abort a long transfer. Every store call is safe to repeat.
    async fn call(&self, request: StoreRequest) -> Result<StoreResponse> {
        let call = async |channel| client::sessions(channel).use_store(request.clone()).await;
        self.app.client()?.insist(self.operation.action(), call).await
    }

    /// Reports that `done` of `total` bytes have been transferred.
    fn report_progress(&self, done: u64, total: u64) {
        self.meter
            .borrow_mut()
            .line_if_due(Instant::now(), self.operation.progress_label(), Unit::Bytes, done, total)
            .inspect(|line| view::print_message(line));
    }
}

impl From<RemoteError> for Failure {
    fn from(problem: RemoteError) -> Self {
        failed_to("transfer the session")(problem).advise("stratavore doctor")
    }
}

fn collect_settings(kind: Kind, local: Option<&Project>) -> Result<Home> {
    Home::collect_for(kind, &env_variable, Path::new("."), local)
        .map_err(failed_to("read your personal settings"))
}

fn print_list(heading: &str, lines: &[String]) {
    if !lines.is_empty() {
        view::print_message(heading);
        lines.iter().for_each(|line| view::print_message(&format!("  {}", filter::one_line(line))));
    }
}

/// Lists what [`upload_settings`] would send and what it would leave out.
pub(crate) fn preview_settings(kind: Kind, local: Option<&Project>) -> Result<()> {
    let home = collect_settings(kind, local)?;
    print_list("these personal settings would be sent:", &home.contents());
    print_list("these would be left out:", &home.left_out);
    if let Some(tree) = local.and_then(|local| local.uploaded.as_ref()) {
        let files = stratavore_checkpoint::would_leave_out(tree).map_err(failed_to("read the directory"))?;
        print_list("these files of the directory would be left out:", &files);
    }
    Ok(())
}

/// Uploads the user's personal settings for the coding agent `kind`, such as Claude Code, unless the project already has an
/// identical copy in the store. `local` is the project's directory on this machine.
///
/// Returns the name under which the store keeps the settings. Inside a runner, this function uploads nothing and returns an empty
/// name.
pub(crate) async fn upload_settings(
    app: &App,
    project: &str,
    kind: Kind,
    local: Option<&Project>,
) -> Result<String> {
    // A session that is launched from inside a runner inherits that runner's settings. The node adds them to the launch request.
    if app.runner_access().is_some() {
        return Ok(String::new());
    }
    const LINES_MAX: usize = 12;
    let home = collect_settings(kind, local)?;
    print_list(
        "some of your personal settings were not uploaded:",
        &home.left_out[..home.left_out.len().min(LINES_MAX)],
    );
    if home.left_out.len() > LINES_MAX {
        view::print_message(&format!(
            "  and {} more; `launch --dry-run` lists all",
            home.left_out.len() - LINES_MAX
        ));
    }
    let (store, content) = (Store::new(app, Operation::UploadSettings), home.to_bytes());
    // All sessions of the project share the object. Its name, `object_key.file`, contains a hash of the content.
    let object_key =
        names::project_object(project, &names::with_content_hash(names::SETTINGS_PREFIX, &content));
    if !remote::list(&store, &object_key).await?.iter().any(|stored| stored.length == content.len() as u64) {
        remote::put(&store, &object_key, &content).await?;
    }
    Ok(object_key.file)
}

/// Whether the store has the settings called `name`. It can lack them after a restore. A store that does not answer gets the benefit of the
/// doubt, and so does a runner, which may not list settings.
pub(crate) async fn has_settings(app: &App, project: &str, name: &str) -> bool {
    let (store, key) = (Store::new(app, Operation::FindSettings), names::project_object(project, name));
    !name.is_empty()
        && (app.runner_access().is_some()
            || !remote::list(&store, &key).await.is_ok_and(|stored| stored.is_empty()))
}
