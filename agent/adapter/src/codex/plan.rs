//! Builds the command line that starts Codex in one of three modes: with its own screen (terminal), as `codex exec` (task), or as
//! `codex app-server` (chat). All settings are passed with `-c`, so the user's `config.toml` stays unchanged.

use serde_json::{Value, json};

use super::{EXEC, GRAMMAR, configuration, exec::Exec, provider, server::Server, status};
use crate::adapter::{Host, Launch};
use crate::arguments::Arguments;
use crate::questions::{digest, hook};
use crate::{Mode, Start, files};

const EXEC_ONLY: &str = "--skip-git-repo-check --trust --color --json --experimental-json -o --output-last-message --output-schema";
const TERMINAL_ONLY: &str = "--no-alt-screen --no-daemon";

pub(super) fn plan(start: &Start, host: &Host) -> Launch {
    let mut user_args = GRAMMAR.parse(&start.command);
    let typed =
        user_args.words.get(usize::from(user_args.has_subcommand(0, EXEC))).filter(|prompt| *prompt != "-");
    let mut launch = Launch { message: host.first_message(typed, start), ..Launch::default() };
    if host.has_conversation {
        // The images belong to the first prompt, which an earlier run has sent.
        user_args.take("-i --image");
    }
    user_args.take(if start.mode == Mode::Terminal { EXEC_ONLY } else { TERMINAL_ONLY });
    match start.mode {
        Mode::Terminal => launch.add(host.resume.as_ref().map(|_| "resume")),
        Mode::Task => {
            launch.arguments = user_args.take("-a --ask-for-approval --search");
            launch.add(["exec"]);
        }
        Mode::Chat => launch.add(["app-server"]),
    }
    configure(start, host, &user_args, &mut launch);
    match start.mode {
        Mode::Terminal => {
            launch.add(user_args.typed().chain(["--"]).chain(host.resume.as_deref()));
            launch.arguments.extend(launch.message.take());
        }
        Mode::Task => task(host, user_args, &mut launch),
        Mode::Chat => chat(host, user_args, &mut launch),
    }
    launch
}

fn task(host: &Host, mut user_args: Arguments, launch: &mut Launch) {
    let wants_json_output = !user_args.take("--json --experimental-json").is_empty();
    user_args.take("--skip-git-repo-check");
    // Without `-C`, a resumed conversation would work in the directory that it had on its last host.
    if !user_args.has("-C --cd") {
        launch.add(["-C", "."]);
    }
    launch.add(user_args.typed().chain(["--skip-git-repo-check", "--json"]));
    match &host.resume {
        Some(id) => launch.add(["resume", "--", id]),
        None => launch.add(["--"]),
    }
    let argument = launch.message.take_if(|_| wants_json_output);
    launch.no_stdin = argument.is_some();
    launch.add([argument.as_deref().unwrap_or("-")]);
    if !wants_json_output {
        launch.dialogue = Some(Box::new(Exec));
    }
}

/// `codex app-server` takes as parameters of the conversation (which Codex calls a thread) what the other modes take as options.
fn chat(host: &Host, mut user_args: Arguments, launch: &mut Launch) {
    let mut thread = json!({
        "cwd": user_args.take_value("-C --cd").as_ref().or_else(|| host.trusted.first()),
        "model": user_args.take_value("-m --model"),
        "sandbox": user_args.take_value("-s --sandbox"),
        "approvalPolicy": user_args.take_value("-a --ask-for-approval"),
    });
    if !user_args.take("--dangerously-bypass-approvals-and-sandbox --yolo").is_empty() {
        thread["sandbox"] = "danger-full-access".into();
        thread["approvalPolicy"] = "never".into();
    }
    if !user_args.take("--approve-for-me").is_empty() {
        thread["approvalsReviewer"] = "auto_review".into();
    }
    if !user_args.take("--search").is_empty() {
        launch.add(["-c", "web_search=live"]);
    }
    user_args.take("--skip-git-repo-check");
    launch.arguments.extend(user_args.take("-c --config --enable --disable --strict-config"));
    for option in user_args.options {
        launch
            .notes
            .push(format!("a chat with Codex ignores {}. Use `-c KEY=VALUE`, or a terminal.", option.name));
    }
    launch.dialogue = Some(Box::new(Server::new(thread, host.resume.clone())));
}

/// Quotes text for a `-c` setting. A JSON string is also a valid TOML string.
pub(super) fn quoted(text: &str) -> Value {
    text.into()
}

fn configure(start: &Start, host: &Host, user_args: &Arguments, launch: &mut Launch) {
    let user_config = configuration(&start.dir, host.read);
    let trusted: Vec<_> =
        host.trusted.iter().map(|it| format!("{}={{trust_level=\"trusted\"}}", quoted(it))).collect();
    let mut settings = vec![
        // Codex's daemon would run the session outside the runner, where Stratavore could not stop it.
        "features.daemon_auto_start=false".to_owned(),
        "check_for_update_on_startup=false".to_owned(),
        "tui.resume_cwd=current".to_owned(),
        format!("projects={{{}}}", trusted.join(",")),
    ];
    settings.extend(start.model.as_ref().map(|model| format!("model={}", quoted(model))));
    let mentioned = |key| user_args.typed().any(|word| word.contains(key));
    if start.mode == Mode::Terminal {
        let filter = (host.env)("RUST_LOG");
        settings.push(format!("log_dir={}", quoted(&files::path_string(&start.dir, crate::status::FOLDER))));
        launch.env.push(("RUST_LOG", format!("{},{}", filter.as_deref().unwrap_or("error"), status::FILTER)));
        // The commands that Codex runs must not inherit this log filter.
        if filter.is_none()
            && !user_config.contains("shell_environment_policy")
            && !mentioned("shell_environment_policy")
        {
            settings.push("shell_environment_policy.exclude=[\"RUST_LOG\"]".to_owned());
        }
    }
    settings
        .extend(hook::handler(start).map(|handler| hook_settings(&handler, start.mode)).unwrap_or_default());
    settings.extend(provider::settings(start, host, user_args, &user_config, launch));
    launch.add(settings.iter().flat_map(|setting| ["-c", setting]));
}

/// A hook through which a request of Codex reaches the inbox, the cluster's list of everything that waits for a person.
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
