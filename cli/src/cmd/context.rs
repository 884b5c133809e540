//! The `context` command, which lists, selects and imports contexts.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde::Serialize;
use stratavore_settings::context::{Context, Contexts};

use crate::app::App;
use crate::complete;
use crate::context::{context_error_to_failure, contexts_file, read_context_from_file};
use crate::errors::{Exit, Failure, OK, Result};
use crate::view;
use crate::view::style::GOOD;
use crate::view::table::{Cell, Table};

#[derive(Debug, Clone, Args)]
pub(crate) struct ContextArgs {
    #[command(subcommand)]
    pub(crate) command: Option<ContextCommand>,
}

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum ContextCommand {
    /// Show the contexts.
    #[command(after_help = "Example:\n  stratavore context list")]
    List,
    /// Select the context that later commands use.
    #[command(after_help = "Example:\n  stratavore context use local")]
    Use {
        /// The context's name, as shown by `stratavore context list`.
        #[arg(add = complete::contexts())]
        name: String,
    },
    /// Print the cluster's CA certificate, for curl and other clients of the REST API.
    #[command(after_help = "Example:\n  stratavore context ca > ca.pem")]
    Ca,
    /// Import a context from a file, such as the admin.yaml of a node.
    #[command(after_help = "Example:\n  stratavore context add office --from admin.yaml")]
    Add {
        /// Name for the imported context.
        name: String,
        /// The context file.
        #[arg(long, value_name = "FILE")]
        from: PathBuf,
        /// Replace a context of that name.
        #[arg(long)]
        replace: bool,
        /// Do not make the imported context the current one.
        #[arg(long)]
        keep_current: bool,
    },
}

/// A context as `context list` prints it, without its certificates and key.
#[derive(Debug, Serialize)]
struct ContextJson {
    name: String,
    current: bool,
    cluster_id: String,
    user: String,
    endpoints: Vec<String>,
}

#[derive(Debug, Serialize)]
struct CaJson<'a> {
    pem: &'a str,
}

/// Runs a subcommand of `context`.
///
/// # Errors
/// Fails when a file cannot be read, or when the context's name is unknown or already taken.
pub(crate) fn run(app: &App, args: ContextArgs) -> Result<ExitCode> {
    let file = contexts_file(&app.globals)?;
    match args.command {
        None | Some(ContextCommand::List) => list(app, &file)?,
        Some(ContextCommand::Use { name }) => {
            Contexts::edit(&file, |contexts| contexts.use_context(&name))
                .map_err(|error| context_error_to_failure(&error))?;
            view::print_message(&format!("{name} is the current context"));
        }
        Some(ContextCommand::Ca) => {
            // `target()` holds the context that was selected for this run of the program.
            let ca = &app.target()?.context.ca;
            match app.output() {
                crate::args::Output::Table => view::print(ca)?,
                crate::args::Output::Json => {
                    view::json::print(&view::json::Object::new("Ca", CaJson { pem: ca }))?
                }
            }
        }
        Some(ContextCommand::Add { name, from, replace, keep_current }) => {
            let context = read_context_from_file(&from)?;
            let make_current = !keep_current;
            add(&file, &name, context, replace, make_current)?;
            view::print_message(&format!("added context {name}"));
        }
    }
    OK
}

fn list(app: &App, file: &Path) -> Result<()> {
    let contexts = Contexts::load(file).map_err(|error| context_error_to_failure(&error))?;
    let current = contexts.current_context.clone();
    let items: Vec<ContextJson> = contexts
        .contexts
        .iter()
        .map(|(name, context)| ContextJson {
            name: name.clone(),
            current: current.as_deref() == Some(name),
            cluster_id: context.cluster_id.clone(),
            user: context.user.clone(),
            endpoints: context.endpoints.clone(),
        })
        .collect();
    let mut table = Table::new(&["", "CONTEXT", "CLUSTER", "USER", "ENDPOINTS"]);
    for item in &items {
        let mark = if item.current { Cell::styled(GOOD, "*") } else { "".into() };
        let (name, cluster) = (item.name.as_str().into(), item.cluster_id.as_str().into());
        table.add_row(vec![mark, name, cluster, item.user.as_str().into(), item.endpoints.join(",").into()]);
    }
    if items.is_empty() {
        view::print_message("there are no contexts yet; run `stratavore up` or `stratavore login`");
    }
    view::print_list(app.output(), "ContextList", items, || table)
}

/// Adds a context to the contexts file.
///
/// # Errors
/// Fails when the name exists and `replace` is not set, or when the file cannot be written.
pub(crate) fn add(
    file: &Path,
    name: &str,
    context: Context,
    replace: bool,
    make_current: bool,
) -> Result<()> {
    let mut exists = false;
    Contexts::edit(file, |contexts| {
        exists = contexts.contexts.contains_key(name);
        if exists && !replace { Ok(()) } else { contexts.put(name, context, make_current) }
    })
    .map_err(|error| context_error_to_failure(&error))?;
    if exists && !replace {
        return Err(Failure::new(Exit::Conflict, format!("there is a context {name} already"))
            .cause("a context holds a private key, so it is overwritten only on request")
            .advise("choose another name, or repeat with --replace"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPLACE: bool = true;
    const NO_REPLACE: bool = false;
    const MAKE_CURRENT: bool = true;
    const KEEP_CURRENT: bool = false;

    fn context_for_user(user: &str) -> Context {
        Context {
            cluster_id: "0123456789abcdef".to_owned(),
            user: user.to_owned(),
            endpoints: vec!["a:1".to_owned()],
            ca: String::new(),
            certificate: String::new(),
            key: String::new(),
        }
    }

    #[test]
    fn a_context_is_overwritten_only_with_replace() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("contexts.yaml");
        add(&file, "a", context_for_user("x"), NO_REPLACE, KEEP_CURRENT).unwrap();
        assert_eq!(
            add(&file, "a", context_for_user("y"), NO_REPLACE, MAKE_CURRENT).unwrap_err().exit_status(),
            Exit::Conflict
        );
        assert_eq!(Contexts::load(&file).unwrap().contexts["a"].user, "x");
        add(&file, "a", context_for_user("y"), REPLACE, MAKE_CURRENT).unwrap();
        assert_eq!(Contexts::load(&file).unwrap().contexts["a"].user, "y");
    }

    #[test]
    fn bad_names_and_missing_files_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("contexts.yaml");
        assert_eq!(
            add(&file, "A b", context_for_user("x"), NO_REPLACE, MAKE_CURRENT).unwrap_err().exit_status(),
            Exit::Usage
        );
        assert_eq!(
            read_context_from_file(&dir.path().join("none")).unwrap_err().exit_status(),
            Exit::NotFound
        );
    }
}
