//! The `down` command. It stops the local cluster that `stratavore up` started on this machine, including the user commands that
//! the cluster is running.

use std::process::ExitCode;

use crate::app::App;
use crate::args::DownArgs;
use crate::errors::{OK, Result};
use crate::local::record::LocalClusterRecord;
use crate::local::{Layout, stop};
use crate::view;

/// Stops the local cluster. With `--purge` it also deletes the cluster's data and its context.
///
/// # Errors
/// Fails when a process cannot be stopped or a file cannot be removed.
pub(crate) async fn run(app: &App, args: DownArgs) -> Result<ExitCode> {
    // `Layout` gives the paths of the local cluster's files. `LocalClusterRecord` is the contents of one of them,
    // `processes.json`, which lists the cluster's processes.
    let layout = Layout::for_current_user()?;
    if !layout.root().exists() {
        if args.purge {
            stop::purge(&app.globals, &layout)?;
        }
        view::print_message("there is no local cluster");
        return OK;
    }
    let lock = layout.lock()?;
    match LocalClusterRecord::load(&layout) {
        Ok(Some(mut record)) => {
            // `stop_all` spares the supervisor (the process that restarts the others) if its pid is `spared_pid`. No process has
            // pid 0, so the supervisor is stopped too.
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
        view::print_message("the local cluster's data and its context (the saved login) have been removed");
    }
    drop(lock);
    OK
}
