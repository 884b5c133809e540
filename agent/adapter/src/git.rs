//! Passes the user's git name and token through the environment, so no file in the tree or on the host changes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use crate::{Env, Start, files, run};

/// In the private home: the values of [`KEYS`] as JSON.
pub(crate) const IDENTITY: &str = "git-identity.json";
const KEYS: [&str; 2] = ["user.name", "user.email"];
/// Not `GIT_CONFIG_KEY_0`: programs can be set to hide variables with KEY in their name from tools, and git then fails.
const VARIABLE: &str = "GIT_CONFIG_PARAMETERS";
const ANSWER: &str = r#"!f() { test "$1" != get || printf 'username=%s\npassword=%s\n' "${GIT_USERNAME:-x-access-token}" "$GIT_TOKEN"; }; f"#;

/// Empty without git.
fn configuration(git: &mut Command, pattern: &str) -> Vec<(String, String)> {
    let text = run::output(git.args(["-z", "--get-regexp", pattern])).ok().flatten().unwrap_or_default();
    let pairs = text.split('\0').filter_map(|entry| entry.split_once('\n'));
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

/// Who a commit in `cwd` would be from.
pub(crate) fn identity(env: Env, cwd: &Path) -> BTreeMap<String, String> {
    let passed =
        ["PATH", "HOME", "XDG_CONFIG_HOME", "GIT_CONFIG_GLOBAL", "GIT_CONFIG_SYSTEM", "GIT_CONFIG_NOSYSTEM"];
    let mut git = Command::new("git");
    git.env_clear()
        .envs(passed.iter().filter_map(|name| Some((name, env(name)?))))
        .current_dir(cwd)
        .arg("config");
    let given = KEYS.iter().zip(["GIT_AUTHOR_NAME", "GIT_AUTHOR_EMAIL"]);
    let given = given.filter_map(|(key, variable)| Some((key.to_string(), env(variable)?)));
    configuration(&mut git, r"^user\.(name|email)$")
        .into_iter()
        .chain(given)
        .filter(|(_, it)| !it.is_empty())
        .collect()
}

pub(crate) fn environment(start: &Start, env: Env) -> Option<(&'static str, String)> {
    let identity =
        files::read(&start.dir.join(IDENTITY)).and_then(|bytes| serde_json::from_slice(&bytes).ok());
    let identity: BTreeMap<String, String> = identity.unwrap_or_default();
    let token = env("GIT_TOKEN").is_some();
    if identity.is_empty() && !token {
        return None;
    }
    let mut git = Command::new("git");
    git.current_dir(&start.tree).args(["-c", "safe.directory=*", "config", "--local"]);
    let local = configuration(&mut git, r"^(user\.(name|email)|remote\..*\.(push)?url)$");
    // As on the laptop, what the repository says wins over the person's general name.
    let open = |key: &String| KEYS.contains(&key.as_str()) && local.iter().all(|(other, _)| other != key);
    let mut settings: Vec<_> = identity.into_iter().filter(|(key, _)| open(key)).collect();
    let remotes = local.iter().filter(|(key, _)| token && key.starts_with("remote."));
    for server in remotes.filter_map(|(_, url)| server(url)).collect::<BTreeSet<_>>() {
        // The empty value switches the host's own helpers off, one of which might store the token.
        settings.extend(["", ANSWER].map(|value| (format!("credential.{server}.helper"), value.to_owned())));
    }
    let quoted = settings.iter().map(|(key, value)| format!("'{key}={}'", value.replace('\'', r"'\''")));
    Some((VARIABLE, env(VARIABLE).into_iter().chain(quoted).collect::<Vec<_>>().join(" ")))
}

/// Where a remote takes a token. Git would read an empty host or a `*` as any.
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
    let plain = host.chars().all(|c| c.is_ascii_alphanumeric() || ".-_:[]".contains(c));
    (plain && !host.is_empty() && !host.starts_with(':')).then(|| format!("{scheme}://{host}"))
}
