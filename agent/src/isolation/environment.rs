//! The environment variables inside a sandbox, and their way there.
//!
//! A launch's variables pass through processes outside, where one such as `LD_PRELOAD` would run the session's code. So they travel
//! under other names.

use std::collections::BTreeMap;
use std::path::Path;

use stratavore_proto::{GIT_TOKEN, v1};

use super::sandbox::{EGRESS_PORT, HOME, MODEL_PORT, SHOWN, Sandbox};
use crate::config::AgentSection;

const PREFIX: &str = "STRATAVORE_INSIDE_";
const GIT_TOKEN_PLACEHOLDER: &str = "stratavore-placeholder";
/// What the host agent's environment says about the container runtime and the way to the internet.
const HOST_VARIABLES: [&str; 8] = [
    "CONTAINERS_",
    "DOCKER_",
    "REGISTRY_AUTH_FILE",
    "XDG_",
    "TMPDIR",
    "HTTPS_PROXY",
    "HTTP_PROXY",
    "NO_PROXY",
];
/// Where the host agent's environment has its trusted certificates. Many tools ignore the system's without these.
const CERTIFICATE_VARIABLES: [&str; 7] = [
    "CARGO_HTTP_CAINFO",
    "CURL_CA_BUNDLE",
    "NODE_EXTRA_CA_CERTS",
    "PIP_CERT",
    "REQUESTS_CA_BUNDLE",
    "SSL_CERT_DIR",
    "SSL_CERT_FILE",
];
/// Every runner has these. The last two fit only the host's own programs.
const BASE_VARIABLES: [&str; 7] =
    ["TERM", "COLORTERM", "STRATAVORE_RUNNER_ID", "STRATAVORE_EPOCH", "STRATAVORE_PROJECT", "LANG", "SHELL"];
/// Coding agents would otherwise contact their makers, and each such host would become a question.
const QUIET_VARIABLES: [&str; 4] = [
    "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC",
    "CLAUDE_CODE_DISABLE_OFFICIAL_MARKETPLACE_AUTOINSTALL",
    "OPENCODE_DISABLE_MODELS_FETCH",
    "OPENCODE_DISABLE_LSP_DOWNLOAD",
];

/// Holds the names of a devcontainer's services, separated by commas. Requests to them do not go to the proxy.
pub(super) const DIRECT_NAMES: &str = "SANDBOX_SERVICES";

pub(super) type Variables = BTreeMap<String, String>;

/// The environment of a process outside that passes `env` to a program inside.
pub(crate) fn for_outside(env: Vec<v1::EnvVar>, config: &AgentSection) -> Vec<v1::EnvVar> {
    let is_passed = |name: &str| {
        super::toolchains::is_variable(name)
            || CERTIFICATE_VARIABLES.contains(&name)
            || HOST_VARIABLES.iter().any(|prefix| name.to_uppercase().starts_with(prefix))
    };
    let own =
        std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let proxy = Some(config.http_proxy.0.trim()).filter(|url| !matches!(*url, "" | "none"));
    let proxies = proxy
        .into_iter()
        .flat_map(|url| ["https_proxy", "HTTPS_PROXY"].map(|name| (name.into(), url.into())));
    let renamed = env.into_iter().map(|var| (format!("{PREFIX}{}", var.name), var.value));
    let all = own.filter(|(name, _)| is_passed(name)).chain(proxies).chain(renamed);
    all.map(|(name, value)| v1::EnvVar { name, value }).collect()
}

pub(super) fn of_this_process() -> Variables {
    std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
        .collect()
}

/// The value that the launch has given to a variable.
pub(super) fn given(name: &str) -> Option<String> {
    std::env::var(format!("{PREFIX}{name}")).ok().filter(|value| !value.is_empty())
}

/// Keeps the launch's variables from a program that runs outside.
pub(super) fn remove_given(command: &mut std::process::Command) {
    for (name, _) in
        std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(PREFIX.as_bytes()))
    {
        command.env_remove(name);
    }
}

/// The user name and the token for git servers.
pub(super) fn git_login() -> Option<(String, String)> {
    Some((
        given("GIT_USERNAME").unwrap_or_else(|| crate::egress::git::DEFAULT_USER.into()),
        given(GIT_TOKEN)?.trim().into(),
    ))
}

/// The variables that point programs at the egress proxy.
pub(super) fn proxy_variables() -> impl Iterator<Item = (String, String)> {
    let url = format!("http://127.0.0.1:{EGRESS_PORT}");
    let values =
        [("http_proxy", url.clone()), ("https_proxy", url), ("no_proxy", "localhost,127.0.0.1,::1".into())];
    values.into_iter().flat_map(|(name, value)| [(name.to_uppercase(), value.clone()), (name.into(), value)])
}

/// Those whose file is there inside too. With a missing file, a tool would trust nobody.
fn certificate_variables(outside: &Variables, sandbox: &Sandbox) -> Variables {
    let is_inside = |path: &Path| {
        sandbox.runtime.is_none()
            && sandbox.bubblewrap.shows(path)
            && path.canonicalize().is_ok_and(|target| sandbox.bubblewrap.shows(&target))
    };
    let known = CERTIFICATE_VARIABLES.into_iter().filter_map(|name| outside.get_key_value(name));
    known
        .filter(|(_, path)| is_inside(Path::new(path)))
        .map(|(name, path)| (name.clone(), path.clone()))
        .collect()
}

/// The environment inside a build: nothing of the runner, and of the launch only `given`.
pub(super) fn for_build(given: Variables, defaults: Variables, sandbox: &Sandbox) -> Variables {
    let own = ["LANG", "SHELL", "STRATAVORE_PROJECT"]
        .into_iter()
        .chain(CERTIFICATE_VARIABLES)
        .filter_map(|name| Some((name.into(), std::env::var(name).ok()?)));
    let renamed = given.into_iter().map(|(name, value)| (format!("{PREFIX}{name}"), value));
    for_inside(&own.chain(renamed).collect(), defaults, sandbox)
}

/// The environment inside. `outside` is what [`for_outside`] has made, with the variables that every runner has, and `defaults` is
/// what a `devcontainer.json` sets.
pub(super) fn for_inside(outside: &Variables, defaults: Variables, sandbox: &Sandbox) -> Variables {
    let is_container = sandbox.runtime.is_some();
    let given: Variables = outside
        .iter()
        .filter_map(|(name, value)| Some((name.strip_prefix(PREFIX)?.into(), value.clone())))
        .collect();
    let base = BASE_VARIABLES[..BASE_VARIABLES.len() - if is_container { 2 } else { 0 }].iter();
    let base = base.filter(|name| **name != "COLORTERM" || !given.contains_key("TERM"));
    let mut env: Variables =
        base.filter_map(|name| Some(((*name).into(), outside.get(*name)?.clone()))).collect();
    let fixed = [("HOME", HOME), ("IS_SANDBOX", "1"), ("NODE_USE_ENV_PROXY", "1")];
    let user = ("USER", if is_container { "root" } else { "agent" });
    let quiet = QUIET_VARIABLES.into_iter().filter(|_| !sandbox.is_network_open).map(|name| (name, "1"));
    env.extend(fixed.into_iter().chain([user]).chain(quiet).map(|(name, value)| (name.into(), value.into())));
    env.insert("GIT_CONFIG_SYSTEM".into(), format!("{SHOWN}/gitconfig"));
    if !sandbox.listed_remotes.is_empty() {
        // Cargo's own git does not read those settings.
        env.insert("CARGO_NET_GIT_FETCH_WITH_CLI".into(), "true".into());
    }
    // rustup looks for its toolchains below `HOME`.
    let rustup = sandbox.bubblewrap.listed.iter().find(|dir| !is_container && dir.ends_with(".rustup"));
    env.extend(rustup.map(|dir| ("RUSTUP_HOME".into(), dir.display().to_string())));
    if sandbox.has_host_login() {
        // Where the adapters look for a login. They give the program a home of its own.
        env.extend(
            [("CLAUDE_CONFIG_DIR", ".claude"), ("CODEX_HOME", ".codex")]
                .map(|(name, dir)| (name.into(), format!("{SHOWN}/logins/{dir}"))),
        );
    }
    env.extend(certificate_variables(outside, sandbox));
    env.extend(defaults);
    env.extend(given);
    env.retain(|name, _| !name.eq_ignore_ascii_case("all_proxy"));
    env.extend(proxy_variables());
    if let Some(names) = env.remove(DIRECT_NAMES) {
        for name in ["no_proxy", "NO_PROXY"] {
            env.entry(name.into()).and_modify(|list| *list += &format!(",{names}"));
        }
    }
    env.entry(GIT_TOKEN.into()).and_modify(|token| *token = GIT_TOKEN_PLACEHOLDER.into());
    for (_, url) in env.iter_mut().filter(|(name, _)| name.ends_with("_BASE_URL")) {
        let route = url.strip_prefix("http://127.0.0.1:").and_then(|rest| rest.split_once("/r/"));
        if let Some((_, route)) = route.filter(|(port, _)| port.parse::<u16>().is_ok()) {
            *url = format!("http://127.0.0.1:{MODEL_PORT}/r/{route}");
        }
    }
    env
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hosts_certificates_are_named_inside_only_if_they_are_there() {
        let hidden = tempfile::NamedTempFile::new().unwrap();
        for (path, is_named) in [
            ("/etc/passwd", true),
            ("/etc/missing.pem", false),
            (hidden.path().to_str().unwrap(), false),
            ("", false),
        ] {
            let outside = Variables::from([("SSL_CERT_FILE".into(), path.into())]);
            let inside = for_inside(&outside, Variables::new(), &Sandbox::default());
            assert_eq!(inside.get("SSL_CERT_FILE").map(String::as_str), is_named.then_some(path));
        }
    }

    #[test]
    fn a_launchs_variables_act_only_inside_and_the_hosts_only_outside() {
        let launch = [
            ("LD_PRELOAD", "/workspace/x.so"),
            ("GIT_TOKEN", "real"),
            ("ANTHROPIC_BASE_URL", "http://127.0.0.1:4/r/x_y/anthropic"),
        ];
        let config = AgentSection {
            http_proxy: crate::config::ProxyUrl("http://me:pw@company:3128".into()),
            ..Default::default()
        };
        let outside = for_outside(
            launch.map(|(name, value)| v1::EnvVar { name: name.into(), value: value.into() }).into(),
            &config,
        );
        let outside: Variables = outside.into_iter().map(|var| (var.name, var.value)).collect();
        assert!(!outside.contains_key("LD_PRELOAD") && outside["HTTPS_PROXY"].contains("company"));

        let inside = for_inside(&outside, Variables::new(), &Sandbox::default());
        assert_eq!(inside["LD_PRELOAD"], "/workspace/x.so");
        assert_eq!(inside["ANTHROPIC_BASE_URL"], "http://127.0.0.1:19129/r/x_y/anthropic");
        assert!(inside.values().all(|value| value != "real" && !value.contains("company")), "{inside:?}");
    }
}
