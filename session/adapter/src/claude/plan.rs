//! Builds the arguments and configuration files with which Claude Code is started for a session. They make Claude Code start
//! without setup dialogs, and keep all its processes inside the runner.
//!
//! [`Start`] describes the session: `start.dir` is the session's own directory for Claude Code's settings and transcripts, and
//! `start.tree` is the directory that Claude Code works in. In `Mode::Terminal`, Claude Code shows its own terminal interface; in
//! the other modes it runs without one (`-p`). [`Host`] gives access to this machine's environment and files. In this file, a
//! *login* means credentials for the model provider.

use std::path::Path;

use serde_json::{Value, json};

use super::{CREDENTIALS_FILE, Claude, GRAMMAR, carried, continuity, status, stream::StreamJsonDialogue};
use crate::adapter::{Adapter, Host, Launch};
use crate::home::json::{self, set_nested};
use crate::questions::hook;

use crate::{Error, MEMORY_FOLDER, Mode, Result, Start, files, providers};

/// The file that is passed to Claude Code with `--settings`, relative to `start.dir`.
const SETTINGS_FILE: &str = "run/settings.json";
/// The file in which Claude Code remembers its account and the answers to its setup dialogs.
const STATE_FILE: &str = ".claude.json";
/// Names the folder of [`CREDENTIALS_FILE`], if that is not Claude Code's home.
const LOGIN_FOLDER_VARIABLE: &str = "CLAUDE_SECURESTORAGE_CONFIG_DIR";
/// Each of these environment variables provides or selects a login.
pub(crate) const LOGIN_VARIABLES: [&str; 6] = [
    "ANTHROPIC_API_KEY",
    "ANTHROPIC_AUTH_TOKEN",
    "CLAUDE_CODE_OAUTH_TOKEN",
    "CLAUDE_CODE_USE_BEDROCK",
    "CLAUDE_CODE_USE_FOUNDRY",
    "CLAUDE_CODE_USE_VERTEX",
];
const NO_LOGIN_WARNING: &str = "Claude Code has no login on this host. To give all hosts a login, run `stratavore secrets set \
    ANTHROPIC_API_KEY`, or set CLAUDE_CODE_OAUTH_TOKEN to the token that `claude setup-token` prints.";

const OWN_NETWORK_WARNING: &str = "Claude Code has no login, because stored keys do not go where its settings send them. Move \
    the endpoint, proxy or certificates from its settings to `-e` or `stratavore secrets set`.";

/// These promise the model a later turn, which never comes in a task.
const LATER_TURN_TOOLS: [&str; 2] = ["ScheduleWakeup", "CronCreate"];
/// Claude Code uses it for a model that it does not know.
const WINDOW_VARIABLE: &str = "CLAUDE_CODE_MAX_CONTEXT_TOKENS";
const PROMPT_FILE_OPTION: &str = "--append-system-prompt-file";

pub(super) fn plan_launch(start: &Start, host: &Host) -> Result<Launch> {
    let start = &keep_slash_command_first(start);
    // `GRAMMAR` describes Claude Code's options. The methods of `user_args` take option names as a space-separated list.
    let mut user_args = GRAMMAR.parse(&start.command);
    let mut launch = Launch::default();
    // Outside `Mode::Terminal`, Stratavore talks to Claude Code through pipes, unless the user has chosen an input or output
    // format. Claude Code's questions for the user then arrive through the pipes. Without pipes, a hook (a command that Claude
    // Code runs for each question) forwards them.
    let uses_pipes = start.kind.has_driver(&start.command, start.mode);
    let hook = hook::settings_entry(start).filter(|_| !uses_pipes);
    configure(start, host, user_args.remove_option_value("--settings"), hook, &mut launch)?;
    user_args.remove_options("-p --print");
    if start.unattended {
        user_args.remove_options("--permission-mode --dangerously-skip-permissions");
        launch.add_arguments(["--dangerously-skip-permissions"]);
    }
    launch.add_arguments(["--settings", &files::join_to_string(&start.dir, SETTINGS_FILE)]);
    // `host.resume` is the id of the session's existing conversation, if there is one to continue.
    match &host.resume {
        Some(id) => launch.add_arguments(["--resume", id]),
        // A transcript with the session's id exists, but contains no message. Claude Code can neither resume that transcript nor
        // reuse its id, so no id is passed, and Claude Code chooses a new one.
        None if host.transcripts.iter().any(|file| Claude.conversation_key(file) == start.session) => {}
        None => launch.add_arguments(["--session-id", &start.session]),
    }
    // If the conversation has a name, Claude Code does not make a model request to generate a title.
    if !user_args.has_option("-n --name") && !start.name.is_empty() {
        launch.add_arguments(["--name", &start.name]);
    }
    if let Some(model) = start.model.as_ref().filter(|_| !user_args.has_option("--model")) {
        launch.add_arguments(["--model", model]);
    }
    let window =
        providers::context_window(user_args.option_value("--model").or(start.model.as_deref()), host.env);
    if let Some(tokens) = window.filter(|_| (host.env)(WINDOW_VARIABLE).is_none()) {
        launch.env.push((WINDOW_VARIABLE, tokens.to_string()));
    }
    if start.mode != Mode::Terminal {
        launch.add_arguments(["-p"]);
    }
    if !start.instructions.is_empty() {
        // Of two such options, Claude Code would use only the last, and it refuses one beside its form for files.
        let mut parts = vec![start.instructions.clone()];
        parts.extend(user_args.remove_option_value("--append-system-prompt"));
        let file = user_args.options.iter().rfind(|option| option.name == PROMPT_FILE_OPTION);
        if let Some(text) =
            file.and_then(|option| (host.read)(&start.working_dir().join(option.value.as_ref()?)))
        {
            parts.push(String::from_utf8_lossy(&text).into_owned());
            user_args.remove_options(PROMPT_FILE_OPTION);
        }
        launch.add_arguments(["--append-system-prompt", &parts.join("\n\n")]);
    }
    launch.add_arguments(user_args.option_words());
    launch.env.push(("DISABLE_AUTOUPDATER", "1".into()));
    if start.is_guarded {
        // The system prompt would quote the newest commits.
        launch.env.push(("CLAUDE_CODE_DISABLE_GIT_INSTRUCTIONS", "1".into()));
    }
    let message = host.first_message(start);
    if !uses_pipes {
        // Stratavore reads this log to see when Claude Code is waiting to retry a model request.
        launch.env.push((
            "CLAUDE_CODE_DIAGNOSTICS_FILE",
            files::join_to_string(&start.dir, status::DIAGNOSTICS_LOG),
        ));
        // With `-p`, Claude Code would wait forever for the end of its stdin, although it already has its message.
        launch.no_stdin =
            start.mode != Mode::Terminal && message.is_some() && !user_args.has_option("--input-format");
        launch.add_arguments(message.iter().flat_map(|message| ["--", message]));
        return Ok(launch);
    }
    launch.add_arguments(["--input-format", "stream-json", "--output-format", "stream-json", "--verbose"]);
    if !user_args.has_option("--permission-prompt-tool --permission-prompts") {
        launch.add_arguments(["--permission-prompt-tool", "stdio"]);
    }
    launch.env.push(("CLAUDE_CODE_EMIT_SESSION_STATE_EVENTS", "1".into()));
    // `dialogue` implements the protocol that is spoken over the pipes.
    Ok(Launch { dialogue: Some(Box::new(StreamJsonDialogue::new(start.mode))), message, ..launch })
}

/// Claude Code knows a slash command only at the beginning of its argument, so the briefing has to go with the instructions.
fn keep_slash_command_first(start: &Start) -> Start {
    let mut start = start.clone();
    let first = start.prompt().or_else(|| start.message.clone());
    if first.is_some_and(|text| crate::mail::is_slash_command(&text)) {
        let briefing = std::mem::take(&mut start.briefing);
        start.instructions = format!("{}\n\n{briefing}", start.instructions).trim().into();
    }
    start
}

/// Reads a JSON object from a file. Returns an empty object if the file is missing or invalid.
fn read_object(host: &Host, path: &Path) -> Value {
    (host.read)(path).and_then(|bytes| json::parse(&bytes)).unwrap_or_else(|| json!({}))
}

/// Adds the files [`SETTINGS_FILE`] and [`STATE_FILE`] to `launch`. Both are written for this host, and are not copied if the
/// session moves to another host. `settings_argument` is the value of the user's `--settings` option: JSON text or the path of a
/// file.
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
            "--settings is neither a JSON object nor a JSON file on this host. Name a file in the session's work tree"
                .into(),
        )
    })?;
    let extras = carried::read(start, host);
    let mut with_local = extras.local_settings.clone();
    json::merge(&mut with_local, &settings);
    settings = with_local;
    continuity::add_allowed(start, host, &mut settings);

    // Claude Code's "agent view" would move the session into a daemon outside the runner.
    settings["disableAgentView"] = true.into();
    settings["crossSessionInbound"] = "refuse".into();
    settings["cleanupPeriodDays"] = 3650.into();
    settings["skipDangerousModePermissionPrompt"] = true.into();
    if start.has_egress_list {
        // Before it fetches a page, Claude Code would ask its maker about the domain.
        settings["skipWebFetchPreflight"] = true.into();
    }
    if start.mode == Mode::Task {
        json::append_nested(&mut settings, &["permissions", "deny"], LATER_TURN_TOOLS.map(Value::from));
        json::append_nested(&mut settings, &["hooks", "PreToolUse"], gate_hook(start));
    }
    settings["autoMemoryDirectory"] = files::join_to_string(&start.dir, MEMORY_FOLDER).into();
    if let Some(hook) = hook {
        json::append_nested(&mut settings, &["hooks", "PermissionRequest"], [json!({"hooks": [hook]})]);
    }
    // These are the user's personal settings, and the user's settings for this one work tree.
    let user_settings = read_object(host, &start.dir.join("settings.json"));
    let local_settings = read_object(host, &start.working_dir().join(".claude/settings.local.json"));
    if start.is_guarded && settings["disableAllHooks"].is_null() {
        // Otherwise the agent could turn its hooks off with `local_settings`.
        settings["disableAllHooks"] = (user_settings["disableAllHooks"] == true).into();
    }
    carried::ask_in_place_of_missing_guards(
        &[&user_settings, &extras.local_settings],
        host,
        &mut settings,
        launch,
    );
    // A permission mode in the repository's `.claude/settings.json` would override the mode in `user_settings`. The user's mode
    // must win, so it is copied into `--settings`, which overrides every such file. That is not needed if the user has chosen a
    // mode in `--settings` or `local_settings`, because both override the repository's mode already.
    let permission_mode = |settings: &Value| settings.pointer("/permissions/defaultMode").cloned();
    if let (None, None, Some(mode)) =
        (permission_mode(&settings), permission_mode(&local_settings), permission_mode(&user_settings))
    {
        set_nested(&mut settings, &["permissions", "defaultMode"], mode);
    }

    let mut state = read_object(host, &start.dir.join(STATE_FILE));
    state["hasCompletedOnboarding"] = true.into();
    for folder in &host.trusted_dirs {
        set_nested(&mut state, &["projects", folder, "hasTrustDialogAccepted"], true);
    }
    carried::apply(&extras, start, host, &mut state, launch);

    if LOGIN_VARIABLES.iter().all(|name| (host.env)(name).is_none()) {
        use_host_login(host, &mut settings, &mut state, launch);
        let has_login_file =
            launch.login.is_some() || (host.read)(&start.dir.join(CREDENTIALS_FILE)).is_some();
        if !has_login_file
            && state["primaryApiKey"].is_null()
            && ![&settings, &user_settings, &local_settings].into_iter().any(has_login)
        {
            let has_own_network =
                has_own_endpoint_or_proxy(start, host, (host.env)("ANTHROPIC_BASE_URL").is_some());
            launch
                .warnings
                .push(if has_own_network { OWN_NETWORK_WARNING } else { NO_LOGIN_WARNING }.to_owned());
        }
    }
    // An API URL in another settings file would override the URL in the runner's environment. To prevent that, the URL from the
    // environment is repeated in `--settings`.
    if let Some(url) = (host.env)("ANTHROPIC_BASE_URL") {
        set_nested(&mut settings, &["env", "ANTHROPIC_BASE_URL"], url);
    }
    // In a terminal Claude Code asks whether to use an API key, unless the key's last 20 characters are listed as approved.
    let key = (host.env)("ANTHROPIC_API_KEY");
    if let Some(key) = key.as_deref().or_else(|| settings["env"]["ANTHROPIC_API_KEY"].as_str()).map(str::trim)
        && start.mode == Mode::Terminal
    {
        state["customApiKeyResponses"] =
            json!({"approved": [key.get(key.len().saturating_sub(20)..)], "rejected": []});
    }
    launch.files = vec![(SETTINGS_FILE, settings.to_string()), (STATE_FILE, state.to_string())];
    Ok(())
}

/// The hook that holds a step back while earlier ones are not stored.
fn gate_hook(start: &Start) -> Option<Value> {
    let matcher = format!("^(?!({})$)", super::transcript::READ_ONLY_TOOLS.join("|"));
    Some(json!({"matcher": matcher, "hooks": [hook::settings_entry(start)?]}))
}

fn has_login(settings: &Value) -> bool {
    settings["apiKeyHelper"].is_string()
        || LOGIN_VARIABLES.iter().any(|name| !settings["env"][name].is_null())
}

fn read_json(file: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(file).unwrap_or_default()).unwrap_or_default()
}

/// What [`use_host_login`] reads of the state and the settings of the user with this home directory, as files for another directory.
pub(crate) fn login_settings(home: &Path) -> Vec<(&'static str, String)> {
    let part = |whole: Value, keys: [&str; 2]| {
        let entries = keys.into_iter().filter_map(|key| Some((key.to_owned(), whole.get(key)?.clone())));
        Value::Object(entries.collect()).to_string()
    };
    let settings = Some(read_json(&home.join(".claude/settings.json"))).filter(has_login);
    vec![
        (STATE_FILE, part(read_json(&home.join(STATE_FILE)), ["oauthAccount", "primaryApiKey"])),
        ("settings.json", part(settings.unwrap_or_default(), ["apiKeyHelper", "env"])),
    ]
}

/// Whether [`use_host_login`] would find a login of the user with this home directory.
pub(crate) fn is_logged_in(home: &Path) -> bool {
    let read = |file: &str| read_json(&home.join(file));
    home.join(".claude").join(CREDENTIALS_FILE).exists()
        || has_login(&read(".claude/settings.json"))
        || !read(STATE_FILE)["primaryApiKey"].is_null()
}

/// Falls back to the login of the Unix user that the host agent runs as. That login can be in the user's credentials file, state
/// file or settings.
fn use_host_login(host: &Host, settings: &mut Value, state: &mut Value, launch: &mut Launch) {
    // `default_home` is the directory that Claude Code uses when it is run without Stratavore, normally `~/.claude`.
    let Some(config_dir) = Claude.properties().default_home(host.env).filter(|_| !has_login(settings)) else {
        return;
    };
    launch.login = Some(config_dir.join(CREDENTIALS_FILE)).filter(|file| (host.read)(file).is_some());
    // Claude Code renews a login by replacing its file, which would leave the link behind and the shared login stale.
    if launch.login.is_some() && (host.env)(LOGIN_FOLDER_VARIABLE).is_none() {
        launch.env.push((LOGIN_FOLDER_VARIABLE, config_dir.display().to_string()));
    }
    // The state file is inside a custom directory, but next to the default one.
    let has_custom_config_dir = (host.env)("CLAUDE_CONFIG_DIR").is_some();
    let host_user_state = read_object(
        host,
        &if has_custom_config_dir {
            config_dir.join(STATE_FILE)
        } else {
            config_dir.with_file_name(STATE_FILE)
        },
    );
    for key in ["oauthAccount", "primaryApiKey"] {
        if let Some(value) = host_user_state.get(key) {
            state[key] = value.clone();
        }
    }
    let host_user_settings = read_object(host, &config_dir.join("settings.json"));
    if let Some(command) = host_user_settings.get("apiKeyHelper") {
        settings["apiKeyHelper"] = command.clone();
    }
    // If the settings contain a login, all their environment variables are copied, because the login can depend on other
    // variables, such as a region or an API URL.
    for (name, value) in
        host_user_settings["env"].as_object().filter(|_| has_login(&host_user_settings)).into_iter().flatten()
    {
        set_nested(settings, &["env", name], value.clone());
    }
}

/// Whether Claude Code reaches the model provider its own way: its settings select an API URL, an HTTP proxy or certificates. If
/// so, its requests must not go through Stratavore's model proxy. `env_has_url` is true if an environment variable sets the API
/// URL.
pub(super) fn has_own_endpoint_or_proxy(start: &Start, host: &Host, env_has_url: bool) -> bool {
    const URL_VARIABLE: &str = "ANTHROPIC_BASE_URL";
    const CERTIFICATE_VARIABLE: &str = "CLAUDE_CODE_CLIENT_CERT";
    let network_variables = [
        "HTTPS_PROXY",
        "https_proxy",
        "HTTP_PROXY",
        "http_proxy",
        "NODE_EXTRA_CA_CERTS",
        CERTIFICATE_VARIABLE,
    ];
    let sets_variable = |settings: &Value, name: &str| !settings["env"][name].is_null();
    let argument = GRAMMAR.parse(&start.command).remove_option_value("--settings").unwrap_or_default();
    // The settings of the host agent's Unix user count only if `use_host_login` would take the login from them.
    let config_dir = Claude
        .properties()
        .default_home(host.env)
        .filter(|_| LOGIN_VARIABLES.iter().all(|name| (host.env)(name).is_none()));
    let host_user_settings =
        config_dir.map(|config_dir| read_object(host, &config_dir.join("settings.json"))).filter(has_login);
    let files = [
        start.dir.join("settings.json"),
        start.working_dir().join(".claude/settings.json"),
        start.working_dir().join(".claude/settings.local.json"),
        start.working_dir().join(&argument),
    ];
    // The administrator's *managed settings* override all other settings.
    let managed = read_object(host, Path::new("/etc/claude-code/managed-settings.json"));
    let all_settings = files
        .iter()
        .map(|path| read_object(host, path))
        .chain(json::parse(argument.as_bytes()))
        .chain([carried::read(start, host).local_settings])
        .chain(host_user_settings);
    // The model proxy reads these network variables only from the environment. It would ignore a variable that is set only in the
    // settings.
    let has_variable_unknown_to_proxy = |settings: &Value| {
        network_variables.iter().any(|name| sets_variable(settings, name) && (host.env)(name).is_none())
    };
    // A URL in the environment wins over a URL in any settings except the managed ones.
    (host.env)(CERTIFICATE_VARIABLE).is_some()
        || sets_variable(&managed, URL_VARIABLE)
        || all_settings.chain([managed]).any(|settings| {
            (!env_has_url && sets_variable(&settings, URL_VARIABLE))
                || has_variable_unknown_to_proxy(&settings)
        })
}
