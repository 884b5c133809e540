//! Selects the cluster and the identity that a command uses. Both come from a *context*, which is a saved login: the nodes'
//! addresses (endpoints), the cluster's CA, and the user's certificate and key.
//!
//! The user's contexts are kept by name in the *contexts file*. That file is read once, and only by commands that need it. A
//! context can also come from a standalone file, such as the `admin.yaml` that a node writes for the cluster's admin.
//!
//! [`Globals`] holds the flags that all commands accept, such as `--config`, `--context` and `--cluster`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use stratavore_certs::{Credentials, tls};
use stratavore_settings::context::{self, Context, ContextError};
use stratavore_settings::dirs;
use stratavore_settings::format_error_chain;

use crate::args::Globals;
use crate::client::Dialer;
use crate::errors::{Exit, Failure, Result};

/// The name of the context for the local cluster that `stratavore up` starts.
pub(crate) const LOCAL: &str = "local";

/// The selected cluster, with the user's identity in it.
#[derive(Debug)]
pub(crate) struct Target {
    /// The name of the context.
    pub(crate) name: String,
    /// The file that the context was read from.
    pub(crate) file: PathBuf,
    pub(crate) context: Context,
    /// The node addresses to connect to: those given with `--cluster`, or else the context's.
    pub(crate) endpoints: Vec<String>,
}

impl Target {
    /// Creates a target from a context that has already been read.
    pub(crate) fn new(name: String, file: PathBuf, context: Context) -> Self {
        let endpoints = context.endpoints.clone();
        Self { name, file, context, endpoints }
    }

    /// Parses the user's certificate and key, and the CA to trust.
    ///
    /// # Errors
    /// Fails when the context's certificates do not parse or do not belong together.
    pub(crate) fn credentials(&self) -> Result<Credentials> {
        let Context { ca, certificate, key, .. } = &self.context;
        Credentials::from_pem(ca, certificate, key).map_err(|error| {
            Failure::new(Exit::Permission, format!("cannot use context {}", self.name))
                .cause(format!("{error} (in {})", self.file.display()))
                .advise("run `stratavore login` with a new join token, or run `stratavore context add`")
        })
    }

    /// Returns a dialer that connects to the cluster's nodes.
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::credentials`], and when an endpoint is invalid.
    pub(crate) fn dialer(&self) -> Result<Dialer> {
        if self.endpoints.is_empty() {
            return Err(Failure::usage(format!("context {} names no endpoint", self.name))
                .cause(format!("the list is empty in {}", self.file.display()))
                .advise("give --cluster HOST:PORT"));
        }
        for endpoint in &self.endpoints {
            check_endpoint(endpoint)?;
        }
        let tls = tls::grpc_client(&self.credentials()?).map_err(|error| {
            Failure::new(Exit::Permission, format!("cannot use context {}", self.name))
                .cause(error.to_string())
        })?;
        Ok(Dialer::new(self.endpoints.clone(), Arc::clone(&tls)))
    }
}

/// Returns the path of the contexts file: `--config` if given, else the user's default.
///
/// # Errors
/// Fails when there is no home directory to look in.
pub(crate) fn contexts_file(globals: &Globals) -> Result<PathBuf> {
    match &globals.config {
        Some(file) => Ok(file.clone()),
        None => dirs::contexts_file().map_err(|error| {
            Failure::new(Exit::Generic, "cannot tell where contexts are kept")
                .cause(error.to_string())
                .advise("set HOME or XDG_CONFIG_HOME, or give --config FILE")
        }),
    }
}

/// Returns the cluster that the global flags select.
///
/// # Errors
/// Fails when there is no such context, or its file cannot be read.
pub(crate) fn resolve(globals: &Globals) -> Result<Target> {
    let file = contexts_file(globals)?;
    let resolved = context::resolve(globals.context.as_deref(), &file)
        .map_err(|error| explain_resolve_error(globals, &error))?;
    let mut target = Target::new(resolved.name, resolved.path, resolved.context);
    if !globals.cluster.is_empty() {
        target.endpoints.clone_from(&globals.cluster);
    }
    Ok(target)
}

/// Adds the addresses of nodes that have joined since the login to the contexts file. A login that knows none of `addresses` reaches the
/// cluster some other way, as through a tunnel, and stays as it is.
pub(crate) fn learn_endpoints<'a>(app: &crate::app::App, addresses: impl Iterator<Item = &'a String>) {
    let is_saved_login = |target: &&Target| {
        target.name != LOCAL && contexts_file(&app.globals).is_ok_and(|file| file == target.file)
    };
    let Some(target) = app.target().ok().filter(is_saved_login) else { return };
    let (known, new): (Vec<_>, Vec<_>) = addresses
        .filter(|address| check_endpoint(address).is_ok())
        .cloned()
        .partition(|address| target.context.endpoints.contains(address));
    if !known.is_empty() && !new.is_empty() {
        // A file that cannot be written still works.
        context::Contexts::edit(&target.file, |contexts| {
            // The file can have changed since this command read it.
            if let Some(saved) = contexts.contexts.get_mut(&target.name)
                && known.iter().any(|address| saved.endpoints.contains(address))
            {
                saved.endpoints.retain(|address| !new.contains(address));
                saved.endpoints.extend(new.iter().cloned());
            }
            Ok(())
        })
        .ok();
    }
}

/// Explains why no context could be selected.
fn explain_resolve_error(globals: &Globals, error: &ContextError) -> Failure {
    let headline = globals.context.as_ref().map(|name| format!("cannot use context {name}"));
    let build_failure = |exit, next_step: String| {
        let headline = headline.clone().unwrap_or_else(|| "cannot use the contexts file".to_owned());
        Failure::new(exit, headline).cause(format_error_chain(error)).advise(next_step)
    };
    match error {
        // The user has named the configuration file of a node or of a host's daemon, instead of a file with contexts.
        ContextError::Configuration { .. } => {
            return build_failure(
                Exit::Usage,
                "omit the option that names this file, or pass a file such as admin.yaml to --context".into(),
            );
        }
        ContextError::Io { .. } => {
            return build_failure(
                Exit::NotFound,
                "check the file and its permissions, or run `stratavore login` to get a context of your own"
                    .into(),
            );
        }
        // Other users have access to the file, which holds a private key.
        ContextError::Exposed { path, .. } => {
            return build_failure(Exit::Permission, format!("chmod 600 {}", path.display()));
        }
        ContextError::Malformed { path, .. } | ContextError::TooLarge { path } => {
            return build_failure(
                Exit::Usage,
                format!("correct {}, or run `stratavore login` again", path.display()),
            );
        }
        _ => {}
    }
    let failure = Failure::no_context(headline.unwrap_or_else(|| "no cluster is chosen".to_owned()));
    let next_step = match &globals.context {
        Some(_) => "stratavore context list",
        None => {
            "run `stratavore up` to start a cluster on this machine, or `stratavore login` to join a cluster"
        }
    };
    failure.cause(format_error_chain(error)).advise(next_step)
}

/// Checks that an endpoint has the form HOST:PORT, where HOST is an address or a name.
///
/// # Errors
/// Returns a usage failure that names the endpoint.
pub(crate) fn check_endpoint(endpoint: &str) -> Result<()> {
    let port =
        endpoint.rsplit_once(':').filter(|(host, _)| !host.is_empty()).map(|(_, port)| port.parse::<u16>());
    match port {
        Some(Ok(port)) if port > 0 && !endpoint.contains(['/', ' ']) => Ok(()),
        _ => Err(Failure::usage(format!("\"{endpoint}\" is not an endpoint"))
            .cause("an endpoint is HOST:PORT, for example 127.0.0.1:50051")
            .advise("give --cluster HOST:PORT")),
    }
}

/// Reads the context from a standalone file.
///
/// # Errors
/// Fails when the file has no context, or has several and none is marked as current.
pub(crate) fn read_context_from_file(file: &Path) -> Result<Context> {
    // `context::resolve` might take a bare file name for the name of a context. An absolute path has a slash, so it always counts
    // as a file.
    let path = std::path::absolute(file)?;
    let resolved =
        context::resolve(path.to_str(), &path).map_err(|error| context_error_to_failure(&error))?;
    // Check now that the certificates belong together, instead of failing at the first call.
    Target::new(resolved.name, resolved.path, resolved.context.clone()).credentials()?;
    Ok(resolved.context)
}

/// Converts an error from reading or editing contexts into a failure that suggests a next step.
pub(crate) fn context_error_to_failure(error: &ContextError) -> Failure {
    let (exit, next_step) = match error {
        ContextError::Unknown { .. } | ContextError::MissingFile { .. } => {
            (Exit::NotFound, "stratavore context list")
        }
        ContextError::None | ContextError::NoCurrent { .. } => {
            (Exit::NotFound, "run `stratavore up` or `stratavore login`")
        }
        ContextError::Configuration { .. } => (Exit::Usage, "name a context file, such as admin.yaml"),
        ContextError::Name { .. } => (Exit::Usage, "choose another name"),
        // The error's own text, which is printed above the next step, contains the `chmod` command.
        ContextError::Exposed { .. } => (Exit::Permission, "run the chmod above"),
        _ => (Exit::Generic, "repair or remove the file"),
    };
    Failure::new(exit, "cannot use the contexts").cause(format_error_chain(error)).advise(next_step)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_host_and_port() {
        for good in ["127.0.0.1:50051", "[::1]:1", "node.example:50051"] {
            assert!(check_endpoint(good).is_ok(), "{good}");
        }
        for bad in ["", "localhost", ":1", "a:0", "a:x", "a:70000"] {
            assert_eq!(check_endpoint(bad).unwrap_err().exit_status(), Exit::Usage, "{bad}");
        }
    }

    fn globals(dir: &Path, context: Option<&str>, cluster: &[&str]) -> Globals {
        Globals {
            config: Some(dir.join("contexts.yaml")),
            context: context.map(str::to_owned),
            cluster: cluster.iter().map(|c| (*c).to_owned()).collect(),
            ..Default::default()
        }
    }

    fn write_two_contexts(dir: &Path) {
        let mut contexts = context::Contexts::load(&dir.join("contexts.yaml")).unwrap();
        for name in ["a", "b"] {
            let context = Context {
                cluster_id: "0123456789abcdef".to_owned(),
                user: "u".to_owned(),
                endpoints: vec![format!("{name}:1")],
                ca: String::new(),
                certificate: String::new(),
                key: String::new(),
            };
            let make_current = name == "a";
            contexts.put(name, context, make_current).unwrap();
        }
        contexts.save(&dir.join("contexts.yaml")).unwrap();
    }

    #[test]
    fn flags_override_the_current_context_and_its_endpoints() {
        let dir = tempfile::tempdir().unwrap();
        write_two_contexts(dir.path());
        assert_eq!(resolve(&globals(dir.path(), None, &[])).unwrap().endpoints, ["a:1"]);
        assert_eq!(resolve(&globals(dir.path(), Some("b"), &[])).unwrap().endpoints, ["b:1"]);
        let overridden = resolve(&globals(dir.path(), Some("b"), &["x:2", "y:3"])).unwrap();
        assert_eq!(
            (overridden.name.as_str(), overridden.endpoints.as_slice()),
            ("b", &["x:2".to_owned(), "y:3".to_owned()][..])
        );
    }

    #[test]
    fn an_unknown_or_missing_context_is_reported_with_a_next_step() {
        let dir = tempfile::tempdir().unwrap();
        let missing = resolve(&globals(dir.path(), None, &[])).unwrap_err();
        assert!(missing.is_no_context());
        assert!(missing.render().contains("next: run `stratavore up`"), "{}", missing.render());
        write_two_contexts(dir.path());
        let unknown = resolve(&globals(dir.path(), Some("c"), &[])).unwrap_err();
        assert_eq!(unknown.exit_status(), Exit::NotFound);
        assert!(unknown.render().contains("context c"), "{}", unknown.render());
    }
}
