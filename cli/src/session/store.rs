//! The store through any node, with progress on stderr.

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

/// See the module.
#[derive(Debug)]
pub(crate) struct Store<'a> {
    app: &'a App,
    /// What the calls are for, in words.
    doing: &'static str,
    meter: RefCell<Meter>,
}

impl<'a> Store<'a> {
    pub(crate) fn new(app: &'a App, doing: &'static str) -> Self {
        Self { app, doing, meter: RefCell::default() }
    }
}

impl Remote for Store<'_> {
    type Error = Failure;

    /// Uses the timeout of a change, since every call may be retried: an election must not end a long transfer.
    async fn call(&self, request: StoreRequest) -> Result<StoreResponse> {
        let call = async |channel, _| client::sessions(channel).use_store(request.clone()).await;
        self.app.client()?.mutate(self.doing, None, call).await
    }

    fn moved(&self, done: u64, total: u64) {
        self.meter
            .borrow_mut()
            .line(Instant::now(), self.doing, Unit::Bytes, done, total)
            .inspect(|line| view::tell(line));
    }
}

impl From<RemoteError> for Failure {
    fn from(problem: RemoteError) -> Self {
        cannot("transfer the session")(problem).next("stratavore doctor")
    }
}

/// Sends the person's own settings for this kind of agent, unless the project has them; the name of their object.
pub(crate) async fn upload_settings(app: &App, project: &str, kind: Kind, dir: &Path) -> Result<String> {
    // A launch from a runner gets that runner's settings from the node.
    if app.runner_access().is_some() {
        return Ok(String::new());
    }
    let home = Home::collect(kind, &variable, dir).map_err(cannot("read your own settings"))?;
    if !home.left_out.is_empty() {
        view::tell(&filter::one_line(&format!(
            "of your own settings not taken along: {}",
            home.left_out.join(", ")
        )));
    }
    let (store, content) = (Store::new(app, "send your settings"), home.to_bytes());
    let key = names::shared(project, &names::by_content(names::HOME, &content));
    if !remote::list(&store, &key).await?.iter().any(|stored| stored.length == content.len() as u64) {
        remote::put(&store, &key, &content).await?;
    }
    Ok(key.file)
}
