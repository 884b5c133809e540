//! The client of the session store, where the nodes keep the conversations and files of sessions. It works through any node, and prints
//! the progress of long transfers to stderr.

use std::cell::RefCell;
use std::path::Path;
use std::time::Instant;

use stratavore_adapter::{Home, Kind};
use stratavore_journal::progress::{Meter, Unit};
use stratavore_journal::{Remote, RemoteError, names, remote};
use stratavore_proto::v1::{StoreRequest, StoreResponse};

use super::{cannot, variable};
use crate::app::App;
use crate::errors::{Failure, Result};
use crate::{client, filter, view};

/// Access to the store for one operation.
#[derive(Debug)]
pub(crate) struct Store<'a> {
    app: &'a App,
    /// The operation as it appears in progress lines and errors, such as "send the files".
    doing: &'static str,
    /// Decides when a progress line is due, and formats it.
    meter: RefCell<Meter>,
}

impl<'a> Store<'a> {
    pub(crate) fn new(app: &'a App, doing: &'static str) -> Self {
        Self { app, doing, meter: RefCell::default() }
    }
}

impl Remote for Store<'_> {
    type Error = Failure;

    /// Every store call is safe to repeat, so all of them go through the client's `mutate`, which retries for longer than its `read`.
    /// A leader election must not abort a long transfer.
    async fn call(&self, request: StoreRequest) -> Result<StoreResponse> {
        let call = async |channel, _| client::sessions(channel).use_store(request.clone()).await;
        self.app.client()?.mutate(self.doing, None, call).await
    }

    /// Reports that `done` of `total` bytes have been transferred.
    fn moved(&self, done: u64, total: u64) {
        self.meter
            .borrow_mut()
            .line(Instant::now(), self.doing, Unit::Bytes, done, total)
            .inspect(|line| view::print_message(line));
    }
}

impl From<RemoteError> for Failure {
    fn from(problem: RemoteError) -> Self {
        cannot("transfer the session")(problem).next("stratavore doctor")
    }
}

/// Uploads the user's personal settings for the agent program `kind`, such as Claude Code, unless the project already has an identical
/// copy in the store. Returns the name of the stored object, or an empty name if this command runs inside a runner.
pub(crate) async fn upload_settings(app: &App, project: &str, kind: Kind, dir: &Path) -> Result<String> {
    // A session that is launched from inside a runner inherits that runner's settings, which the node fills in.
    if app.runner_access().is_some() {
        return Ok(String::new());
    }
    // `Home` holds the user's settings files. `variable` reads an environment variable.
    let home = Home::collect(kind, &variable, dir).map_err(cannot("read your own settings"))?;
    if !home.left_out.is_empty() {
        view::print_message(&filter::one_line(&format!(
            "some of your own settings were left out: {}",
            home.left_out.join(", ")
        )));
    }
    let (store, content) = (Store::new(app, "send your settings"), home.to_bytes());
    // The object is named after its content, and all sessions of the project share it.
    let key = names::shared(project, &names::by_content(names::HOME, &content));
    if !remote::list(&store, &key).await?.iter().any(|stored| stored.length == content.len() as u64) {
        remote::put(&store, &key, &content).await?;
    }
    Ok(key.file)
}
