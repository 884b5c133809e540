//! Builds the arguments and configuration that make Claude Code start without a dialog and stay inside its runner.

use std::path::Path;

use serde_json::{Value, json};

use super::{Claude, GRAMMAR, LOGIN, status, stream::Stream};
use crate::adapter::{Adapter, Host, Launch};
use crate::home::json;
use crate::questions::hook;
use crate::said::Loose;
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
    let mut own = GRAMMAR.parse(&start.command);
    let mut launch = Launch::default();
    let is_driven = start.mode != Mode::Terminal && !own.has("--output-format --input-format");
    let hook = hook::handler(start).filter(|_| !is_driven);
    configure(start, host, own.take_value("--settings"), hook, &mut launch)?;
    own.take("-p --print");
    launch.add(["--settings", &files::shown(&start.dir, SETTINGS)]);
    match &host.resume {
        Some(id) => launch.add(["--resume", id]),
        // A file without a message can neither be resumed nor begun again: the program then makes up an id.
        None if host.transcripts.iter().any(|file| Claude.thread_of(file) == start.session) => {}
        None => launch.add(["--session-id", &start.session]),
    }
    // With a name it does not ask the model for a title.
    if !own.has("-n --name") && !start.name.is_empty() {
        launch.add(["--name", &start.name]);
    }
    if let Some(model) = start.model.as_ref().filter(|_| !own.has("--model")) {
        launch.add(["--model", model]);
    }
    if start.mode != Mode::Terminal {
        launch.add(["-p"]);
    }
    launch.add(own.typed());
    launch.env.push(("DISABLE_AUTOUPDATER", "1".into()));
    let message = host.first_message(own.words.first(), start);
    if !is_driven {
        launch.env.push(("CLAUDE_CODE_DIAGNOSTICS_FILE", files::shown(&start.dir, status::DIAGNOSTICS)));
        launch.no_stdin = start.mode != Mode::Terminal && message.is_some() && !own.has("--input-format");
        launch.add(message.iter().flat_map(|message| ["--", message]));
        return Ok(launch);
    }
    launch.add(["--input-format", "stream-json", "--output-format", "stream-json", "--verbose"]);
    if !own.has("--permission-prompt-tool --permission-prompts") {
        launch.add(["--permission-prompt-tool", "stdio"]);
    }
    launch.env.push(("CLAUDE_CODE_EMIT_SESSION_STATE_EVENTS", "1".into()));
    Ok(Launch { dialogue: Some(Box::new(Stream::default())), message, ..launch })
}

fn object(host: &Host, path: &Path) -> Value {
    (host.read)(path).and_then(|bytes| json::parse(&bytes)).unwrap_or_else(|| json!({}))
}

/// Any non-object along the path is replaced by an object.
fn set(mut target: &mut Value, path: &[&str], value: impl Into<Value>) {
    for key in path {
        if !target.is_object() {
            *target = json!({});
        }
        target = &mut target[key];
    }
    *target = value.into();
}

/// Neither of the two files is copied to other hosts.
fn configure(
    start: &Start,
    host: &Host,
    own: Option<String>,
    hook: Option<Value>,
    launch: &mut Launch,
) -> Result<()> {
    // The program takes one `--settings` only, so ours are added to the person's.
    let own = own.unwrap_or_else(|| "{}".to_owned());
    let settings = json::parse(own.as_bytes()).or_else(|| json::parse(&(host.read)(Path::new(&own))?));
    let mut settings = settings.ok_or_else(|| {
        Error::Invalid(
            "--settings is neither a JSON object nor a file with one on this host. Name a file of the tree"
                .into(),
        )
    })?;
    // The agent view would move the session into a daemon outside of the runner.
    settings["disableAgentView"] = true.into();
    settings["crossSessionInbound"] = "refuse".into();
    settings["cleanupPeriodDays"] = 3650.into();
    settings["skipDangerousModePermissionPrompt"] = true.into();
    settings["autoMemoryDirectory"] = files::shown(&start.dir, MEMORY).into();
    if let Some(hook) = hook {
        let mut all = settings["hooks"]["PermissionRequest"].list().to_vec();
        all.push(json!({"hooks": [hook]}));
        set(&mut settings, &["hooks", "PermissionRequest"], all);
    }
    let personal = object(host, &start.dir.join("settings.json"));
    let local = object(host, &start.tree.join(".claude/settings.local.json"));
    // The user's mode takes precedence over the repository's; on its own the program ranks them the other way round.
    let mode = |of: &Value| of.pointer("/permissions/defaultMode").cloned();
    if let (None, None, Some(mode)) = (mode(&settings), mode(&local), mode(&personal)) {
        set(&mut settings, &["permissions", "defaultMode"], mode);
    }

    let mut state = object(host, &start.dir.join(STATE));
    state["hasCompletedOnboarding"] = true.into();
    for folder in &host.trusted {
        set(&mut state, &["projects", folder, "hasTrustDialogAccepted"], true);
    }
    if LOGIN_VARIABLES.iter().all(|name| (host.env)(name).is_none()) {
        borrow_login(host, &mut settings, &mut state, launch);
        let kept = launch.login.is_some() || (host.read)(&start.dir.join(LOGIN)).is_some();
        if !kept
            && state["primaryApiKey"].is_null()
            && ![&settings, &personal, &local].into_iter().any(has_login)
        {
            launch.notes.push(NO_LOGIN.to_owned());
        }
    }
    // Settings would win over the runner's environment.
    if let Some(url) = (host.env)("ANTHROPIC_BASE_URL") {
        set(&mut settings, &["env", "ANTHROPIC_BASE_URL"], url);
    }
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

/// The login of the host's user, from the three places where it can be.
fn borrow_login(host: &Host, settings: &mut Value, state: &mut Value, launch: &mut Launch) {
    let Some(home) = Claude.facts().usual_home(host.env).filter(|_| !has_login(settings)) else { return };
    launch.login = Some(home.join(LOGIN)).filter(|file| (host.read)(file).is_some());
    let moved = (host.env)("CLAUDE_CONFIG_DIR").is_some();
    let theirs = object(host, &if moved { home.join(STATE) } else { home.with_file_name(STATE) });
    for key in ["oauthAccount", "primaryApiKey"] {
        if let Some(value) = theirs.get(key) {
            state[key] = value.clone();
        }
    }
    let theirs = object(host, &home.join("settings.json"));
    if let Some(command) = theirs.get("apiKeyHelper") {
        settings["apiKeyHelper"] = command.clone();
    }
    // All of them: region and endpoint belong to such a login.
    for (name, value) in theirs["env"].as_object().filter(|_| has_login(&theirs)).into_iter().flatten() {
        set(settings, &["env", name], value.clone());
    }
}

pub(super) fn has_own_route(start: &Start, host: &Host, has_url: bool) -> bool {
    const URL: &str = "ANTHROPIC_BASE_URL";
    const CERTIFICATE: &str = "CLAUDE_CODE_CLIENT_CERT";
    let network =
        ["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy", "NODE_EXTRA_CA_CERTS", CERTIFICATE];
    let sets = |settings: &Value, name: &str| !settings["env"][name].is_null();
    let own = GRAMMAR.parse(&start.command).take_value("--settings").unwrap_or_default();
    let home = Claude
        .facts()
        .usual_home(host.env)
        .filter(|_| LOGIN_VARIABLES.iter().all(|name| (host.env)(name).is_none()));
    let borrowed = home.map(|home| object(host, &home.join("settings.json"))).filter(has_login);
    let files = [
        start.dir.join("settings.json"),
        start.tree.join(".claude/settings.json"),
        start.tree.join(".claude/settings.local.json"),
        start.tree.join(&own),
    ];
    let managed = object(host, Path::new("/etc/claude-code/managed-settings.json"));
    let all = files.iter().map(|path| object(host, path)).chain(json::parse(own.as_bytes())).chain(borrowed);
    // The proxy knows and honours the settings that are also in the environment.
    let leads_past = |it: &Value| network.iter().any(|name| sets(it, name) && (host.env)(name).is_none());
    (host.env)(CERTIFICATE).is_some()
        || sets(&managed, URL)
        || all.chain([managed]).any(|it| (!has_url && sets(&it, URL)) || leads_past(&it))
}
