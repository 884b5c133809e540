//! Gives git inside a session the user's name, e-mail address and token. They are passed in an environment variable, so that no
//! file in the work tree or on the host changes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use crate::{Env, Start, files, run};

/// The file in the agent program's home directory that holds the values of [`KEYS`] as JSON.
pub(crate) const IDENTITY: &str = "git-identity.json";
const KEYS: [&str; 2] = ["user.name", "user.email"];
/// `GIT_CONFIG_KEY_0` would not work: agent programs can be set to hide variables with KEY in their name from their tools, and git
/// then fails.
const VARIABLE: &str = "GIT_CONFIG_PARAMETERS";
/// A git credential helper that answers with `$GIT_TOKEN`.
const CREDENTIAL_HELPER: &str = r#"!f() { test "$1" != get || printf 'username=%s\npassword=%s\n' "${GIT_USERNAME:-x-access-token}" "$GIT_TOKEN"; }; f"#;

/// Runs the `git config` command, and returns the settings whose keys match `pattern`. The result is empty if git is not installed.
fn configuration(git: &mut Command, pattern: &str) -> Vec<(String, String)> {
    let text = run::output(git.args(["-z", "--get-regexp", pattern])).ok().flatten().unwrap_or_default();
    let pairs = text.split('\0').filter_map(|entry| entry.split_once('\n'));
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

/// The name and e-mail address that git would use for a commit in `cwd`.
pub(crate) fn identity(env: Env, cwd: &Path) -> BTreeMap<String, String> {
    let passed =
        ["PATH", "HOME", "XDG_CONFIG_HOME", "GIT_CONFIG_GLOBAL", "GIT_CONFIG_SYSTEM", "GIT_CONFIG_NOSYSTEM"];
    let mut git = Command::new("git");
    git.env_clear()
        .envs(passed.iter().filter_map(|name| Some((name, env(name)?))))
        .current_dir(cwd)
        .arg("config");
    let from_environment = KEYS.iter().zip(["GIT_AUTHOR_NAME", "GIT_AUTHOR_EMAIL"]);
    let from_environment =
        from_environment.filter_map(|(key, variable)| Some((key.to_string(), env(variable)?)));
    configuration(&mut git, r"^user\.(name|email)$")
        .into_iter()
        .chain(from_environment)
        .filter(|(_, it)| !it.is_empty())
        .collect()
}

/// The variable that configures git for the session, or `None` if there is neither an identity nor a token.
pub(crate) fn environment(start: &Start, env: Env) -> Option<(&'static str, String)> {
    let identity =
        files::read(&start.dir.join(IDENTITY)).and_then(|bytes| serde_json::from_slice(&bytes).ok());
    let identity: BTreeMap<String, String> = identity.unwrap_or_default();
    let has_token = env("GIT_TOKEN").is_some();
    if identity.is_empty() && !has_token {
        return None;
    }
    let mut git = Command::new("git");
    git.current_dir(&start.tree).args(["-c", "safe.directory=*", "config", "--local"]);
    let local = configuration(&mut git, r"^(user\.(name|email)|remote\..*\.(push)?url)$");
    // As on the user's own machine, the repository's settings take precedence over the user's global ones.
    let is_unset_in_repository =
        |key: &String| KEYS.contains(&key.as_str()) && local.iter().all(|(other, _)| other != key);
    let mut settings: Vec<_> = identity.into_iter().filter(|(key, _)| is_unset_in_repository(key)).collect();
    let remotes = local.iter().filter(|(key, _)| has_token && key.starts_with("remote."));
    for server in remotes.filter_map(|(_, url)| server(url)).collect::<BTreeSet<_>>() {
        // The empty value switches the host's own helpers off, one of which might store the token.
        settings.extend(
            ["", CREDENTIAL_HELPER].map(|value| (format!("credential.{server}.helper"), value.to_owned())),
        );
    }
    let quoted = settings.iter().map(|(key, value)| format!("'{key}={}'", value.replace('\'', r"'\''")));
    Some((VARIABLE, env(VARIABLE).into_iter().chain(quoted).collect::<Vec<_>>().join(" ")))
}

/// The server of a remote URL, as `scheme://host`, to which the token may be sent. An empty host and `*` are rejected, because git
/// would match them with every host.
fn server(url: &str) -> Option<String> {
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
    let is_plain = host.chars().all(|c| c.is_ascii_alphanumeric() || ".-_:[]".contains(c));
    (is_plain && !host.is_empty() && !host.starts_with(':')).then(|| format!("{scheme}://{host}"))
}
