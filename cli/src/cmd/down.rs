//! The `down` command, which stops the cluster that `up` started on this machine, with all its runners.

use std::process::ExitCode;

use super::OK;
use crate::app::App;
use crate::args::DownArgs;
use crate::errors::Result;
use crate::local::record::Record;
use crate::local::{Layout, stop};
use crate::view;

/// Stops the local cluster. With `--purge` it also deletes the cluster's data and the saved login to it.
///
/// # Errors
/// Fails when a process cannot be stopped or a file cannot be removed.
pub(crate) async fn run(app: &App, args: DownArgs) -> Result<ExitCode> {
    // The layout holds the paths of the cluster's files. The record, `processes.json`, lists its processes.
    let layout = Layout::of_user()?;
    if !layout.root().exists() {
        if args.purge {
            stop::purge(&app.globals, &layout)?;
        }
        view::print_message("there is no local cluster");
        return OK;
    }
    let lock = layout.lock()?;
    match Record::load(&layout) {
        Ok(Some(mut record)) => {
            // `stop_all` spares a supervisor with this pid. No process has pid 0, so none is spared.
            let spared_pid = 0;
            stop::stop_all(&app.globals, &layout, &mut record, spared_pid).await?;
            view::print_message("the local cluster is down");
        }
        Ok(None) => view::print_message("the local cluster is not running"),
        // An unreadable `processes.json` must not prevent the purge.
        Err(failure) if args.purge => view::print_message(failure.render().trim_end()),
        Err(failure) => return Err(failure),
    }
    if args.purge {
        stop::purge(&app.globals, &layout)?;
        view::print_message("its data and its context are removed");
    }
    drop(lock);
    OK
}
