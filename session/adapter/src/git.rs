//! Configures git for a session. Git gets the user's identity (name and e-mail address), and the access token for git servers
//! from `$GIT_TOKEN`. The settings are passed in an environment variable, so that neither a person's own repository nor the
//! machine's configuration changes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use crate::{Env, Project, Start, files, run};

/// The file in the coding agent's home directory that holds the values of [`IDENTITY_KEYS`] as JSON. The values were read on the
/// user's own machine when the session was launched.
pub(crate) const IDENTITY_FILE: &str = "git-identity.json";
const IDENTITY_KEYS: [&str; 2] = ["user.name", "user.email"];
/// The identity file also has this setting, if it names a directory of the repository.
pub(crate) const HOOKS_KEY: &str = "core.hookspath";
/// The configuration that applies only to the session's own repository, in the private home.
const REPOSITORY_CONFIG: &str = "run/git-config";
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

/// `git config` as the person would run it in `cwd`.
fn persons_config(env: Env, cwd: &Path) -> Command {
    let inherited_variables =
        ["PATH", "HOME", "XDG_CONFIG_HOME", "GIT_CONFIG_GLOBAL", "GIT_CONFIG_SYSTEM", "GIT_CONFIG_NOSYSTEM"];
    let mut git = Command::new("git");
    git.env_clear()
        .envs(inherited_variables.iter().filter_map(|name| Some((name, env(name)?))))
        .current_dir(cwd)
        .arg("config");
    git
}

/// The setting for a hooks directory inside the repository. Hooks and signatures that stay on this machine are added to `left_out`.
pub(crate) fn read_hooks(
    env: Env,
    project: &Project,
    left_out: &mut Vec<String>,
) -> Option<(String, String)> {
    let settings =
        read_settings(&mut persons_config(env, &project.dir), r"^(core\.hookspath|commit\.gpgsign)$");
    let value = |key: &str| settings.iter().rfind(|(other, _)| other == key).map(|(_, value)| value.as_str());
    let root = project.root();
    let inside =
        value(HOOKS_KEY).map(|dir| Path::new(dir).strip_prefix(root).unwrap_or_else(|_| Path::new(dir)));
    let inside = inside.filter(|dir| {
        dir.is_relative() && !dir.starts_with("~") && !dir.starts_with("..") && !dir.starts_with(".git")
    });

    if project.uploaded.as_deref() == Some(root) && root.join(".git").exists() {
        if value("commit.gpgsign")
            .is_some_and(|value| ["true", "yes", "on", "1"].contains(&&*value.to_lowercase()))
        {
            left_out.push("commit.gpgsign (your key stays here, so commits are not signed)".into());
        }
        let mut own = files::list_names(&root.join(".git/hooks"));
        own.retain(|name| !name.contains('.') && value(HOOKS_KEY).is_none());
        if let Some(hooks) = value(HOOKS_KEY)
            .filter(|_| inside.is_none())
            .map(str::to_owned)
            .or_else(|| (!own.is_empty()).then(|| own.join(", ")))
        {
            left_out.push(format!(
                "git hooks: {hooks} (only a committed directory, named by core.hooksPath, is sent)"
            ));
        }
    }
    Some((HOOKS_KEY.into(), inside?.to_str()?.into()))
}

/// The name and e-mail address that git would use for a commit in `cwd`.
pub(crate) fn read_identity(env: Env, cwd: &Path) -> BTreeMap<String, String> {
    let mut git = persons_config(env, cwd);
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
    let repository_settings =
        read_settings(&mut git, r"^(user\.(name|email)|core\.hookspath|remote\..*\.(push)?url)$");
    let is_unset = |key: &str| repository_settings.iter().all(|(other, _)| other != key);

    let hooks =
        identity.get(HOOKS_KEY).filter(|_| is_unset(HOOKS_KEY)).and_then(|dir| hooks_settings(start, dir));
    // A copy of a repository can have another person's name in it. Only the name in a project's own directory counts.
    let is_copy = start.tree.parent() == start.dir.parent();
    let names = identity
        .into_iter()
        .filter(|(key, _)| IDENTITY_KEYS.contains(&key.as_str()) && (is_copy || is_unset(key)));
    let mut settings: Vec<_> = names.collect();
    // Claude Code runs its own git commands without the variable.
    for (key, value) in settings.iter().filter(|setting| {
        is_copy && start.tree.join(".git").is_dir() && !repository_settings.contains(setting)
    }) {
        run::capture_stdout(
            Command::new("git").current_dir(&start.tree).args(["config", "--local", "--", key, value]),
        )
        .ok();
    }
    settings.extend(hooks.into_iter().flatten());
    if has_token && !has_ssh_identity(env) {
        settings.extend(
            repository_settings
                .iter()
                .filter(|(key, _)| key.starts_with("remote."))
                .filter_map(|(_, url)| https_in_place_of_ssh(url)),
        );
    }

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

/// Sets the hooks directory for the session's repository and its worktrees, but not for others that the coding agent clones.
fn hooks_settings(start: &Start, dir: &str) -> Option<[(String, String); 2]> {
    let config = format!("[core]\nhooksPath = {}\n", serde_json::Value::from(dir));
    files::write_atomically(&start.dir, REPOSITORY_CONFIG, config.as_bytes(), 0o600).ok()?;
    let tree =
        start.tree.canonicalize().ok()?.to_str().filter(|tree| !tree.contains(['=', '\'']))?.to_owned();
    Some([".git", ".git/worktrees/"].map(|git_dir| {
        (
            format!("includeIf.gitdir:{tree}/{git_dir}.path"),
            files::join_to_string(&start.dir, REPOSITORY_CONFIG),
        )
    }))
}

fn has_ssh_identity(env: Env) -> bool {
    let names = env("HOME").map(|home| files::list_names(&Path::new(&home).join(".ssh"))).unwrap_or_default();
    ["SSH_AUTH_SOCK", "GIT_SSH", "GIT_SSH_COMMAND"].iter().any(|name| env(name).is_some())
        || names.iter().any(|name| name.starts_with("id_") || name == "config")
}

/// The setting with which git reaches the server of an ssh remote over https, where the token serves.
fn https_in_place_of_ssh(url: &str) -> Option<(String, String)> {
    let prefix_end = match url.strip_prefix("ssh://") {
        Some(rest) => "ssh://".len() + rest.find('/')?,
        None => url.find(':').filter(|_| !url.contains("://"))?,
    };
    Some((format!("url.{}/.insteadOf", server_url(url)?), url[..=prefix_end].into()))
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
