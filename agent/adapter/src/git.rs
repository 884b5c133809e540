//! Configures git for a session, which is one conversation of a coding agent such as Claude Code. Git gets the user's identity
//! (name and e-mail address), and the access token for git servers from `$GIT_TOKEN`. The settings are passed in an environment
//! variable, so that no file in the work tree or elsewhere on the machine changes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use crate::{Env, Start, files, run};

/// The file in the coding agent's home directory that holds the values of [`IDENTITY_KEYS`] as JSON. The values were read on the
/// user's own machine when the session was launched.
pub(crate) const IDENTITY_FILE: &str = "git-identity.json";
const IDENTITY_KEYS: [&str; 2] = ["user.name", "user.email"];
/// The environment variable that carries the settings. Git's other mechanism, `GIT_CONFIG_KEY_0` and so on, would not work: a
/// coding agent can be configured to remove every variable whose name contains KEY from its tools' environment, and git then
/// fails.
const CONFIG_VARIABLE: &str = "GIT_CONFIG_PARAMETERS";
/// A git credential helper that answers with `$GIT_TOKEN`.
const CREDENTIAL_HELPER: &str = r#"!f() { test "$1" != get || printf 'username=%s\npassword=%s\n' "${GIT_USERNAME:-x-access-token}" "$GIT_TOKEN"; }; f"#;

/// Runs `git_config`, which must be a `git config` command, and returns the settings whose keys match `pattern`. The result is
/// empty if git is not installed.
fn read_settings(git_config: &mut Command, pattern: &str) -> Vec<(String, String)> {
    let text = run::capture_stdout(git_config.args(["-z", "--get-regexp", pattern]))
        .ok()
        .flatten()
        .unwrap_or_default();
    let pairs = text.split('\0').filter_map(|entry| entry.split_once('\n'));
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

/// The name and e-mail address that git would use for a commit in `cwd`. `env` looks up an environment variable.
pub(crate) fn read_identity(env: Env, cwd: &Path) -> BTreeMap<String, String> {
    let inherited_variables =
        ["PATH", "HOME", "XDG_CONFIG_HOME", "GIT_CONFIG_GLOBAL", "GIT_CONFIG_SYSTEM", "GIT_CONFIG_NOSYSTEM"];
    let mut git = Command::new("git");
    git.env_clear()
        .envs(inherited_variables.iter().filter_map(|name| Some((name, env(name)?))))
        .current_dir(cwd)
        .arg("config");
    let from_environment = IDENTITY_KEYS.iter().zip(["GIT_AUTHOR_NAME", "GIT_AUTHOR_EMAIL"]);
    let from_environment =
        from_environment.filter_map(|(key, variable)| Some((key.to_string(), env(variable)?)));
    read_settings(&mut git, r"^user\.(name|email)$")
        .into_iter()
        .chain(from_environment)
        .filter(|(_, value)| !value.is_empty())
        .collect()
}

/// The name and value of the variable that configures git for the session, or `None` if there is neither an identity nor a
/// token. `start.dir` is the coding agent's home directory, and `start.tree` is the session's work tree.
pub(crate) fn config_env_var(start: &Start, env: Env) -> Option<(&'static str, String)> {
    let identity = files::read_limited(&start.dir.join(IDENTITY_FILE))
        .and_then(|bytes| serde_json::from_slice(&bytes).ok());
    let identity: BTreeMap<String, String> = identity.unwrap_or_default();
    let has_token = env("GIT_TOKEN").is_some();
    if identity.is_empty() && !has_token {
        return None;
    }
    let mut git = Command::new("git");
    git.current_dir(&start.tree).args(["-c", "safe.directory=*", "config", "--local"]);
    let repository_settings = read_settings(&mut git, r"^(user\.(name|email)|remote\..*\.(push)?url)$");
    // An identity that is set in the repository takes precedence over the one from `IDENTITY_FILE`, as it does on the
    // user's own machine.
    let is_unset_in_repository = |key: &String| {
        IDENTITY_KEYS.contains(&key.as_str()) && repository_settings.iter().all(|(other, _)| other != key)
    };
    let mut settings: Vec<_> = identity.into_iter().filter(|(key, _)| is_unset_in_repository(key)).collect();
    // The token is given only to the servers of the repository's remotes.
    let remotes = repository_settings.iter().filter(|(key, _)| has_token && key.starts_with("remote."));
    for server in remotes.filter_map(|(_, url)| server_url(url)).collect::<BTreeSet<_>>() {
        // The empty value disables the credential helpers that are configured on this machine, since they might store the
        // token.
        settings.extend(
            ["", CREDENTIAL_HELPER].map(|value| (format!("credential.{server}.helper"), value.to_owned())),
        );
    }
    let quoted = settings.iter().map(|(key, value)| format!("'{key}={}'", value.replace('\'', r"'\''")));
    Some((CONFIG_VARIABLE, env(CONFIG_VARIABLE).into_iter().chain(quoted).collect::<Vec<_>>().join(" ")))
}

/// Reduces a remote's URL to `scheme://host`, the server that is allowed to receive the token. An SSH remote gives the same
/// host with `https`. Returns `None` if the host is empty or contains a special character. Git would treat an empty host or `*`
/// as matching every host.
fn server_url(url: &str) -> Option<String> {
    let (scheme, host) = match url.split_once("://") {
        Some((scheme @ ("http" | "https"), rest)) => (scheme, rest.split(['/', '?', '#']).next()?),
        Some(("ssh", rest)) => ("https", rest.split(['/', ':']).next()?),
        Some(_) => return None,
        None => (
            "https",
            url.split_once(':').filter(|(host, rest)| !host.contains('/') && !rest.starts_with(':'))?.0,
        ),
    };
    let host = host.rsplit('@').next()?;
    let has_only_host_characters = host.chars().all(|c| c.is_ascii_alphanumeric() || ".-_:[]".contains(c));
    (has_only_host_characters && !host.is_empty() && !host.starts_with(':'))
        .then(|| format!("{scheme}://{host}"))
}
