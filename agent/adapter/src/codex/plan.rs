//! Builds Codex's command lines. We set everything with `-c`, so the user's `config.toml` stays unchanged.

use serde_json::{Value, json};

use super::{EXEC, GRAMMAR, configuration, exec::Exec, provider, server::Server, status};
use crate::adapter::{Host, Launch};
use crate::arguments::Arguments;
use crate::questions::{digest, hook};
use crate::{Mode, Start, files};

const EXEC_ONLY: &str = "--skip-git-repo-check --trust --color --json --experimental-json -o --output-last-message --output-schema";
const TERMINAL_ONLY: &str = "--no-alt-screen --no-daemon";

pub(super) fn plan(start: &Start, host: &Host) -> Launch {
    let mut own = GRAMMAR.parse(&start.command);
    let typed = own.words.get(usize::from(own.calls(0, EXEC))).filter(|prompt| *prompt != "-");
    let mut launch = Launch { message: host.first_message(typed, start), ..Launch::default() };
    if host.begun {
        // They belong to the first prompt.
        own.take("-i --image");
    }
    own.take(if start.mode == Mode::Terminal { EXEC_ONLY } else { TERMINAL_ONLY });
    match start.mode {
        Mode::Terminal => launch.add(host.resume.as_ref().map(|_| "resume")),
        Mode::Task => {
            launch.arguments = own.take("-a --ask-for-approval --search");
            launch.add(["exec"]);
        }
        Mode::Chat => launch.add(["app-server"]),
    }
    configure(start, host, &own, &mut launch);
    match start.mode {
        Mode::Terminal => {
            launch.add(own.typed().chain(["--"]).chain(host.resume.as_deref()));
            launch.arguments.extend(launch.message.take());
        }
        Mode::Task => task(host, own, &mut launch),
        Mode::Chat => chat(host, own, &mut launch),
    }
    launch
}

fn task(host: &Host, mut own: Arguments, launch: &mut Launch) {
    let raw = !own.take("--json --experimental-json").is_empty();
    own.take("--skip-git-repo-check");
    // Else a resumed thread works in the directory that it had on its last host.
    if !own.has("-C --cd") {
        launch.add(["-C", "."]);
    }
    launch.add(own.typed().chain(["--skip-git-repo-check", "--json"]));
    match &host.resume {
        Some(id) => launch.add(["resume", "--", id]),
        None => launch.add(["--"]),
    }
    let argument = launch.message.take_if(|_| raw);
    launch.no_stdin = argument.is_some();
    launch.add([argument.as_deref().unwrap_or("-")]);
    if !raw {
        launch.dialogue = Some(Box::new(Exec));
    }
}

/// The server takes as thread parameters what the other modes take as options.
fn chat(host: &Host, mut own: Arguments, launch: &mut Launch) {
    let mut thread = json!({
        "cwd": own.take_value("-C --cd").as_ref().or_else(|| host.trusted.first()),
        "model": own.take_value("-m --model"),
        "sandbox": own.take_value("-s --sandbox"),
        "approvalPolicy": own.take_value("-a --ask-for-approval"),
    });
    if !own.take("--dangerously-bypass-approvals-and-sandbox --yolo").is_empty() {
        thread["sandbox"] = "danger-full-access".into();
        thread["approvalPolicy"] = "never".into();
    }
    if !own.take("--approve-for-me").is_empty() {
        thread["approvalsReviewer"] = "auto_review".into();
    }
    if !own.take("--search").is_empty() {
        launch.add(["-c", "web_search=live"]);
    }
    own.take("--skip-git-repo-check");
    launch.arguments.extend(own.take("-c --config --enable --disable --strict-config"));
    for option in own.options {
        launch
            .notes
            .push(format!("a chat with Codex ignores {}. Use `-c KEY=VALUE`, or a terminal.", option.name));
    }
    launch.dialogue = Some(Box::new(Server::new(thread, host.resume.clone())));
}

/// A JSON string is also a valid TOML string.
pub(super) fn quoted(text: &str) -> Value {
    text.into()
}

fn configure(start: &Start, host: &Host, own: &Arguments, launch: &mut Launch) {
    let personal = configuration(&start.dir, host.read);
    let trusted: Vec<_> =
        host.trusted.iter().map(|it| format!("{}={{trust_level=\"trusted\"}}", quoted(it))).collect();
    let mut settings = vec![
        // The daemon would carry the session out of the runner.
        "features.daemon_auto_start=false".to_owned(),
        "check_for_update_on_startup=false".to_owned(),
        "tui.resume_cwd=current".to_owned(),
        format!("projects={{{}}}", trusted.join(",")),
    ];
    settings.extend(start.model.as_ref().map(|model| format!("model={}", quoted(model))));
    let mentioned = |key| own.typed().any(|word| word.contains(key));
    if start.mode == Mode::Terminal {
        let filter = (host.env)("RUST_LOG");
        settings.push(format!("log_dir={}", quoted(&files::shown(&start.dir, crate::status::FOLDER))));
        launch.env.push(("RUST_LOG", format!("{},{}", filter.as_deref().unwrap_or("error"), status::FILTER)));
        // Our filter is not meant for the programs that the agent runs.
        if filter.is_none()
            && !personal.contains("shell_environment_policy")
            && !mentioned("shell_environment_policy")
        {
            settings.push("shell_environment_policy.exclude=[\"RUST_LOG\"]".to_owned());
        }
    }
    settings
        .extend(hook::handler(start).map(|handler| hook_settings(&handler, start.mode)).unwrap_or_default());
    settings.extend(provider::settings(start, host, own, &personal, launch));
    launch.add(settings.iter().flat_map(|setting| ["-c", setting]));
}

/// A hook through which a request of Codex reaches the inbox.
struct Hook {
    event: &'static str,
    /// The event as Codex spells it in its list of trusted hooks.
    trust_key: &'static str,
    /// The only tool that triggers the hook.
    tool: Option<&'static str>,
    /// Codex does not wait for the hook.
    in_background: bool,
    modes: &'static [Mode],
}

/// In a chat, the requests that Codex waits for come as JSON-RPC calls, and need no hook.
const HOOKS: [Hook; 4] = [
    Hook {
        event: "PermissionRequest",
        trust_key: "permission_request",
        tool: None,
        in_background: false,
        modes: &[Mode::Terminal, Mode::Task],
    },
    Hook {
        event: "PreToolUse",
        trust_key: "pre_tool_use",
        tool: Some("request_user_input"),
        in_background: false,
        modes: &[Mode::Terminal],
    },
    Hook {
        event: "PostToolUse",
        trust_key: "post_tool_use",
        tool: Some("request_user_input_async"),
        in_background: true,
        modes: &[Mode::Terminal, Mode::Chat],
    },
    Hook { event: "Stop", trust_key: "stop", tool: None, in_background: true, modes: &[Mode::Terminal] },
];

/// The settings that define the hooks of a mode and mark them as trusted. Codex runs a hook only if its settings have the hash of the
/// hook's definition. Codex's option that trusts all hooks would run those of the repository, too.
fn hook_settings(handler: &Value, mode: Mode) -> Vec<String> {
    let (mut settings, mut trusted) = (Vec::new(), Vec::new());
    for Hook { event, trust_key, tool, in_background, .. } in
        HOOKS.iter().filter(|hook| hook.modes.contains(&mode))
    {
        let mut handler = handler.clone();
        handler["statusMessage"] = "waits for an answer in `stratavore inbox`".into();
        handler["async"] = (*in_background).into();
        let fields = handler.as_object().into_iter().flatten().map(|(key, value)| format!("{key}={value}"));
        let mut group = format!("hooks=[{{{}}}]", fields.collect::<Vec<_>>().join(","));
        let mut definition = json!({"event_name": trust_key, "hooks": [handler]});
        if let Some(tool) = tool {
            definition["matcher"] = format!("^{tool}$").into();
            group += &format!(",matcher={}", definition["matcher"]);
        }
        definition.sort_all_objects();
        let hash = digest(definition.to_string());
        settings.push(format!("hooks.{event}=[{{{group}}}]"));
        trusted.push(format!(
            "\"/<session-flags>/config.toml:{trust_key}:0:0\"={{trusted_hash=\"sha256:{hash}\"}}"
        ));
    }
    settings.push(format!("hooks.state={{{}}}", trusted.join(",")));
    settings
}
