//! Builds the arguments and configuration files for Claude Code, so that it starts without asking anything and keeps all its
//! processes inside the runner. `start.dir` is the session's own directory for Claude Code's settings and transcripts.

use std::path::Path;

use serde_json::{Value, json};

use super::{Claude, GRAMMAR, LOGIN, status, stream::Stream};
use crate::adapter::{Adapter, Host, Launch};
use crate::home::json;
use crate::questions::hook;
use crate::readable::LenientJson;
use crate::{Error, MEMORY, Mode, Result, Start, files};

const SETTINGS: &str = "run/settings.json";
const STATE: &str = ".claude.json";
const LOGIN_VARIABLES: [&str; 6] = [
    "ANTHROPIC_API_KEY",
    "ANTHROPIC_AUTH_TOKEN",
    "CLAUDE_CODE_OAUTH_TOKEN",
    "CLAUDE_CODE_USE_BEDROCK",
    "CLAUDE_CODE_USE_FOUNDRY",
    "CLAUDE_CODE_USE_VERTEX",
];
const NO_LOGIN: &str = "Claude Code has no login on this host. Give all hosts one with `stratavore secrets set \
    ANTHROPIC_API_KEY`, or set CLAUDE_CODE_OAUTH_TOKEN to what `claude setup-token` prints.";

pub(super) fn plan(start: &Start, host: &Host) -> Result<Launch> {
    let mut user_args = GRAMMAR.parse(&start.command);
    let mut launch = Launch::default();
    // In a task or chat, Stratavore talks to Claude Code through pipes, unless the user has chosen a format. Questions then arrive
    // there, and need no hook.
    let uses_pipes = start.mode != Mode::Terminal && !user_args.has("--output-format --input-format");
    let hook = hook::handler(start).filter(|_| !uses_pipes);
    configure(start, host, user_args.take_value("--settings"), hook, &mut launch)?;
    user_args.take("-p --print");
    launch.add(["--settings", &files::path_string(&start.dir, SETTINGS)]);
    match &host.resume {
        Some(id) => launch.add(["--resume", id]),
        // The session's id has a transcript without a message. Claude Code can neither resume it nor reuse its id, so it is left to
        // choose a new id.
        None if host.transcripts.iter().any(|file| Claude.thread_of(file) == start.session) => {}
        None => launch.add(["--session-id", &start.session]),
    }
    // If the conversation has a name, Claude Code does not spend a request on a title.
    if !user_args.has("-n --name") && !start.name.is_empty() {
        launch.add(["--name", &start.name]);
    }
    if let Some(model) = start.model.as_ref().filter(|_| !user_args.has("--model")) {
        launch.add(["--model", model]);
    }
    if start.mode != Mode::Terminal {
        launch.add(["-p"]);
    }
    launch.add(user_args.typed());
    launch.env.push(("DISABLE_AUTOUPDATER", "1".into()));
    let message = host.first_message(user_args.words.first(), start);
    if !uses_pipes {
        launch
            .env
            .push(("CLAUDE_CODE_DIAGNOSTICS_FILE", files::path_string(&start.dir, status::DIAGNOSTICS)));
        launch.no_stdin =
            start.mode != Mode::Terminal && message.is_some() && !user_args.has("--input-format");
        launch.add(message.iter().flat_map(|message| ["--", message]));
        return Ok(launch);
    }
    launch.add(["--input-format", "stream-json", "--output-format", "stream-json", "--verbose"]);
    if !user_args.has("--permission-prompt-tool --permission-prompts") {
        launch.add(["--permission-prompt-tool", "stdio"]);
    }
    launch.env.push(("CLAUDE_CODE_EMIT_SESSION_STATE_EVENTS", "1".into()));
    Ok(Launch { dialogue: Some(Box::new(Stream::default())), message, ..launch })
}

/// Reads a JSON object from a file. It is empty if the file is missing or invalid.
fn read_object(host: &Host, path: &Path) -> Value {
    (host.read)(path).and_then(|bytes| json::parse(&bytes)).unwrap_or_else(|| json!({}))
}

/// Sets a nested value. Any value along the path that is not an object is replaced by an object.
fn set(mut target: &mut Value, path: &[&str], value: impl Into<Value>) {
    for key in path {
        if !target.is_object() {
            *target = json!({});
        }
        target = &mut target[key];
    }
    *target = value.into();
}

/// Adds the files [`SETTINGS`] and [`STATE`] to `launch`. Neither is copied to other hosts. `settings_argument` is the value of the user's
/// `--settings`.
fn configure(
    start: &Start,
    host: &Host,
    settings_argument: Option<String>,
    hook: Option<Value>,
    launch: &mut Launch,
) -> Result<()> {
    // Claude Code takes only one `--settings`, so Stratavore's settings are added to the user's.
    let argument = settings_argument.unwrap_or_else(|| "{}".to_owned());
    let settings =
        json::parse(argument.as_bytes()).or_else(|| json::parse(&(host.read)(Path::new(&argument))?));
    let mut settings = settings.ok_or_else(|| {
        Error::Invalid(
            "--settings is neither a JSON object nor a file with one on this host. Name a file in the tree"
                .into(),
        )
    })?;
    // Claude Code's "agent view" would move the session into a daemon outside the runner.
    settings["disableAgentView"] = true.into();
    settings["crossSessionInbound"] = "refuse".into();
    settings["cleanupPeriodDays"] = 3650.into();
    settings["skipDangerousModePermissionPrompt"] = true.into();
    settings["autoMemoryDirectory"] = files::path_string(&start.dir, MEMORY).into();
    if let Some(hook) = hook {
        let mut all = settings["hooks"]["PermissionRequest"].list().to_vec();
        all.push(json!({"hooks": [hook]}));
        set(&mut settings, &["hooks", "PermissionRequest"], all);
    }
    let user_settings = read_object(host, &start.dir.join("settings.json"));
    let local = read_object(host, &start.tree.join(".claude/settings.local.json"));
    // The user's permission mode must take precedence over the repository's. Claude Code itself ranks them the other way round.
    let mode = |settings: &Value| settings.pointer("/permissions/defaultMode").cloned();
    if let (None, None, Some(mode)) = (mode(&settings), mode(&local), mode(&user_settings)) {
        set(&mut settings, &["permissions", "defaultMode"], mode);
    }

    let mut state = read_object(host, &start.dir.join(STATE));
    state["hasCompletedOnboarding"] = true.into();
    for folder in &host.trusted {
        set(&mut state, &["projects", folder, "hasTrustDialogAccepted"], true);
    }
    if LOGIN_VARIABLES.iter().all(|name| (host.env)(name).is_none()) {
        use_host_login(host, &mut settings, &mut state, launch);
        let has_login_file = launch.login.is_some() || (host.read)(&start.dir.join(LOGIN)).is_some();
        if !has_login_file
            && state["primaryApiKey"].is_null()
            && ![&settings, &user_settings, &local].into_iter().any(has_login)
        {
            launch.notes.push(NO_LOGIN.to_owned());
        }
    }
    // An endpoint in another settings file would override the runner's environment, so the environment's value is set here too.
    if let Some(url) = (host.env)("ANTHROPIC_BASE_URL") {
        set(&mut settings, &["env", "ANTHROPIC_BASE_URL"], url);
    }
    // In a terminal Claude Code asks whether to use an API key, unless the key's last 20 characters are listed as approved.
    let key = (host.env)("ANTHROPIC_API_KEY");
    if let Some(key) = key.as_deref().or_else(|| settings["env"]["ANTHROPIC_API_KEY"].as_str()).map(str::trim)
        && start.mode == Mode::Terminal
    {
        state["customApiKeyResponses"] =
            json!({"approved": [key.get(key.len().saturating_sub(20)..)], "rejected": []});
    }
    launch.files = vec![(SETTINGS, settings.to_string()), (STATE, state.to_string())];
    Ok(())
}

fn has_login(settings: &Value) -> bool {
    settings["apiKeyHelper"].is_string()
        || LOGIN_VARIABLES.iter().any(|name| !settings["env"][name].is_null())
}

/// Uses the login of the Unix user that the host's agent runs as. It can be in that user's credentials file, state file or
/// settings.
fn use_host_login(host: &Host, settings: &mut Value, state: &mut Value, launch: &mut Launch) {
    let Some(home) = Claude.properties().default_home(host.env).filter(|_| !has_login(settings)) else {
        return;
    };
    launch.login = Some(home.join(LOGIN)).filter(|file| (host.read)(file).is_some());
    let has_custom_home = (host.env)("CLAUDE_CONFIG_DIR").is_some();
    let of_host_user =
        read_object(host, &if has_custom_home { home.join(STATE) } else { home.with_file_name(STATE) });
    for key in ["oauthAccount", "primaryApiKey"] {
        if let Some(value) = of_host_user.get(key) {
            state[key] = value.clone();
        }
    }
    let of_host_user = read_object(host, &home.join("settings.json"));
    if let Some(command) = of_host_user.get("apiKeyHelper") {
        settings["apiKeyHelper"] = command.clone();
    }
    // All variables are copied, because such a login also needs its region and endpoint.
    for (name, value) in
        of_host_user["env"].as_object().filter(|_| has_login(&of_host_user)).into_iter().flatten()
    {
        set(settings, &["env", name], value.clone());
    }
}

/// Whether Claude Code's settings select an endpoint, an HTTP proxy or certificates, so that Stratavore's model proxy must not be
/// used. `has_url` is true if the environment names an endpoint.
pub(super) fn has_own_route(start: &Start, host: &Host, has_url: bool) -> bool {
    const URL: &str = "ANTHROPIC_BASE_URL";
    const CERTIFICATE: &str = "CLAUDE_CODE_CLIENT_CERT";
    let network =
        ["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy", "NODE_EXTRA_CA_CERTS", CERTIFICATE];
    let sets = |settings: &Value, name: &str| !settings["env"][name].is_null();
    let argument = GRAMMAR.parse(&start.command).take_value("--settings").unwrap_or_default();
    let home = Claude
        .properties()
        .default_home(host.env)
        .filter(|_| LOGIN_VARIABLES.iter().all(|name| (host.env)(name).is_none()));
    let host_user_settings =
        home.map(|home| read_object(host, &home.join("settings.json"))).filter(has_login);
    let files = [
        start.dir.join("settings.json"),
        start.tree.join(".claude/settings.json"),
        start.tree.join(".claude/settings.local.json"),
        start.tree.join(&argument),
    ];
    let managed = read_object(host, Path::new("/etc/claude-code/managed-settings.json"));
    let all = files
        .iter()
        .map(|path| read_object(host, path))
        .chain(json::parse(argument.as_bytes()))
        .chain(host_user_settings);
    // Stratavore's model proxy honours these network settings if they are also in the environment.
    let bypasses_proxy = |it: &Value| network.iter().any(|name| sets(it, name) && (host.env)(name).is_none());
    (host.env)(CERTIFICATE).is_some()
        || sets(&managed, URL)
        || all.chain([managed]).any(|it| (!has_url && sets(&it, URL)) || bypasses_proxy(&it))
}
