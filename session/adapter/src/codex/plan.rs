//! Builds the command line that starts the coding agent Codex in one of three modes: with its interactive interface (terminal),
//! as `codex exec` (task), or as `codex app-server` (chat).
//!
//! All settings are passed with `-c`, so the user's `config.toml` stays unchanged.
//!
//! The user's own command line is parsed into [`Arguments`]. Its methods take option names as one string, separated by spaces,
//! and the `remove_*` methods return what they have removed. The result of the planning is a [`Launch`].

use serde_json::{Value, json};

use super::{
    EXEC_SUBCOMMANDS, GRAMMAR, exec::ExecDialogue, provider, read_config_toml, server::AppServerDialogue,
    status,
};
use crate::adapter::{Host, Launch};
use crate::arguments::{Arguments, ParsedOption, is_in_list};
use crate::home::toml;
use crate::questions::{hook, sha256_hex};
use crate::{Mode, Start, files};

const EXEC_ONLY_OPTIONS: &str = "--skip-git-repo-check --trust --color --json --experimental-json -o --output-last-message --output-schema";
const INSTRUCTIONS_KEY: &str = "developer_instructions";
const NO_APPROVALS: &str = "--dangerously-bypass-approvals-and-sandbox";
const TERMINAL_ONLY_OPTIONS: &str = "--no-alt-screen --no-daemon";

/// Decides how to start Codex. `start` is what the user asked for. `host` describes this machine and any earlier conversation:
/// `host.resume` is the id of the conversation to resume, if there is one.
pub(super) fn plan_launch(start: &Start, host: &Host) -> Launch {
    let mut user_args = GRAMMAR.parse(&start.command);
    // `codex exec` cannot ask, so a woken chat or terminal speaks the protocol of a chat.
    let asks = start.is_woken && !user_args.has_subcommand(0, EXEC_SUBCOMMANDS);
    let start = &Start { mode: if asks { Mode::Chat } else { start.mode }, ..start.clone() };
    if start.unattended {
        user_args.remove_options("-a --ask-for-approval -s --sandbox --full-auto --approve-for-me --yolo");
        user_args.remove_options(NO_APPROVALS);
        user_args.options.extend(GRAMMAR.parse(&["codex".into(), NO_APPROVALS.into()]).options);
    }
    // `message` is the first message that Codex is to receive after this start.
    let mut launch = Launch { message: host.first_message(start), ..Launch::default() };
    if host.has_conversation {
        // Images given with `-i` are attached to the first prompt, which an earlier run has already sent.
        user_args.remove_options("-i --image");
    }
    user_args.remove_options(if start.mode == Mode::Terminal {
        EXEC_ONLY_OPTIONS
    } else {
        TERMINAL_ONLY_OPTIONS
    });
    match start.mode {
        Mode::Terminal => launch.add_arguments(host.resume.as_ref().map(|_| "resume")),
        Mode::Task => {
            // These options are moved in front of the subcommand.
            launch.arguments = user_args.remove_options("-a --ask-for-approval --search");
            launch.add_arguments(["exec"]);
        }
        Mode::Chat => launch.add_arguments(["app-server"]),
    }
    add_settings(start, host, &mut user_args, &mut launch);
    match start.mode {
        Mode::Terminal => {
            launch.add_arguments(user_args.option_words().chain(["--"]).chain(host.resume.as_deref()));
            launch.arguments.extend(launch.message.take());
        }
        Mode::Task => add_task_arguments(start, host, user_args, &mut launch),
        Mode::Chat => add_chat_arguments(host, user_args, &mut launch),
    }
    launch
}

fn add_task_arguments(start: &Start, host: &Host, mut user_args: Arguments, launch: &mut Launch) {
    let wants_json_output = !user_args.remove_options("--json --experimental-json").is_empty();
    user_args.remove_options("--skip-git-repo-check");
    // A conversation can be resumed on another machine. Without `-C`, Codex would then use the working directory that it had on
    // the previous machine.
    if !user_args.has_option("-C --cd") {
        launch.add_arguments(["-C", "."]);
    }
    launch.add_arguments(user_args.option_words().chain(["--skip-git-repo-check", "--json"]));
    let images = crate::images::load_all(&start.dir, launch.message.as_deref().unwrap_or_default());
    let images = Vec::from_iter(images.into_iter().map(|image| image.path));
    launch.add_arguments(host.resume.as_ref().map(|_| "resume"));
    launch.arguments.extend(images.iter().map(|path| format!("--image={}", path.display())));
    launch.add_arguments(["--"].into_iter().chain(host.resume.as_deref()));
    // If the user asked for JSON, Codex's output is passed through unchanged, and the prompt must be an argument. Otherwise the
    // `dialogue` (the code that talks to Codex) sends the prompt on stdin (`-`) and reads the JSON events.
    let prompt_argument = launch.message.take_if(|_| wants_json_output);
    launch.no_stdin = prompt_argument.is_some();
    launch.add_arguments([prompt_argument.as_deref().unwrap_or("-")]);
    if !wants_json_output {
        let corrections = super::corrections::Corrections::new(&start.dir);
        launch.dialogue = Some(Box::new(ExecDialogue { images, corrections }));
    }
}

/// `codex app-server` lacks most command-line options of the other modes. This function turns the user's options into parameters
/// of the conversation, which Codex calls a thread.
fn add_chat_arguments(host: &Host, mut user_args: Arguments, launch: &mut Launch) {
    // `trusted_dirs` are the directories in which the user asked Codex to work.
    let mut thread = json!({
        "cwd": user_args.remove_option_value("-C --cd").as_ref().or_else(|| host.trusted_dirs.first()),
        "model": user_args.remove_option_value("-m --model"),
        "sandbox": user_args.remove_option_value("-s --sandbox"),
        "approvalPolicy": user_args.remove_option_value("-a --ask-for-approval"),
    });
    if !user_args.remove_options("--dangerously-bypass-approvals-and-sandbox --yolo").is_empty() {
        thread["sandbox"] = "danger-full-access".into();
        thread["approvalPolicy"] = "never".into();
    }
    if !user_args.remove_options("--approve-for-me").is_empty() {
        thread["approvalsReviewer"] = "auto_review".into();
    }
    if !user_args.remove_options("--search").is_empty() {
        launch.add_arguments(["-c", "web_search=live"]);
    }
    user_args.remove_options("--skip-git-repo-check");
    launch.arguments.extend(user_args.remove_options("-c --config --enable --disable --strict-config"));
    for option in user_args.options {
        launch
            .warnings
            .push(format!("a chat with Codex ignores {}. Use `-c KEY=VALUE`, or a terminal.", option.name));
    }
    launch.dialogue = Some(Box::new(AppServerDialogue::new(thread, host.resume.clone())));
}

/// Quotes text for a `-c` setting. A JSON string is also a valid TOML string.
pub(super) fn toml_string(text: &str) -> Value {
    text.into()
}

/// The person's own instructions. Codex uses only one value of that setting, so ours has to include theirs.
fn take_own_instructions(
    start: &Start,
    host: &Host,
    user_args: &mut Arguments,
    user_config: &str,
) -> Option<String> {
    let value_in = |config: &str| toml::string_value(config, INSTRUCTIONS_KEY);
    let typed_value = |option: &ParsedOption| {
        let setting = option.value.as_deref().filter(|_| is_in_list("-c --config", &option.name))?;
        let (_, value) = setting.split_once('=').filter(|(key, _)| key.trim() == INSTRUCTIONS_KEY)?;
        // Codex takes a value that is no TOML as it is.
        Some(value_in(setting).unwrap_or_else(|| value.to_owned()))
    };
    let typed = user_args.options.iter().rev().find_map(typed_value);
    user_args.options.retain(|option| typed_value(option).is_none());
    typed
        .or_else(|| value_in(&provider::profile_config(start, host, user_args)?))
        .or_else(|| value_in(user_config))
}

/// Adds all `-c` settings to `launch`.
fn add_settings(start: &Start, host: &Host, user_args: &mut Arguments, launch: &mut Launch) {
    // `start.dir` is Codex's home directory for this conversation. `host.read` is a function that reads a file.
    let user_config = read_config_toml(&start.dir, host.read);
    // Marking the working directories as trusted keeps Codex from asking the user about them.
    let trusted_directories: Vec<_> = host
        .trusted_dirs
        .iter()
        .map(|dir| format!("{}={{trust_level=\"trusted\"}}", toml_string(dir)))
        .collect();
    let mut settings = vec![
        // Codex's daemon would run Codex's work outside the process tree that Stratavore controls, so Stratavore could not stop
        // it.
        "features.daemon_auto_start=false".to_owned(),
        "check_for_update_on_startup=false".to_owned(),
        "tui.resume_cwd=current".to_owned(),
        format!("projects={{{}}}", trusted_directories.join(",")),
    ];
    // Codex would offer the tool in every request, and fetch its plugins and send statistics at every start.
    settings.extend(start.lacks_web_tools.then(|| "web_search=\"disabled\"".to_owned()));
    settings.extend(
        ["features.plugins=false", "analytics.enabled=false"]
            .into_iter()
            .filter(|_| start.has_egress_list)
            .map(String::from),
    );
    if !start.instructions.is_empty() {
        let own = take_own_instructions(start, host, user_args, &user_config).unwrap_or_default();
        let both = format!("{}\n\n{own}", start.instructions);
        settings.push(format!("{INSTRUCTIONS_KEY}={}", toml_string(both.trim_end())));
    }
    settings.extend(start.model.as_ref().map(|model| format!("model={}", toml_string(model))));
    let user_args_mention = |key| user_args.option_words().any(|word| word.contains(key));
    let model = user_args.option_value("-m --model").or(start.model.as_deref());
    let has_own_window =
        user_config.contains("model_context_window") || user_args_mention("model_context_window");
    let window = crate::providers::context_window(model, host.env).filter(|_| !has_own_window);
    settings.extend(window.map(|tokens| format!("model_context_window={tokens}")));
    // In a terminal, Stratavore reads Codex's log file to learn whether Codex waits for a person or for a retry.
    // `status::LOG_FILTER` makes Codex log those events.
    if start.mode == Mode::Terminal {
        let user_log_filter = (host.env)("RUST_LOG");
        settings.push(format!(
            "log_dir={}",
            toml_string(&files::join_to_string(&start.dir, crate::status::RUN_FOLDER))
        ));
        launch.env.push((
            "RUST_LOG",
            format!("{},{}", user_log_filter.as_deref().unwrap_or("error"), status::LOG_FILTER),
        ));
        // The commands that Codex runs should not inherit this `RUST_LOG`. However, if the user has set `RUST_LOG` or Codex's
        // `shell_environment_policy`, excluding the variable would override the user's choice.
        if user_log_filter.is_none()
            && !user_config.contains("shell_environment_policy")
            && !user_args_mention("shell_environment_policy")
        {
            settings.push("shell_environment_policy.exclude=[\"RUST_LOG\"]".to_owned());
        }
    }
    settings.extend(
        hook::settings_entry(start).map(|handler| hook_settings(&handler, start)).unwrap_or_default(),
    );
    // These settings select the provider of the language model.
    settings.extend(provider::configure_provider(start, host, user_args, &user_config, launch));
    launch.add_arguments(settings.iter().flat_map(|setting| ["-c", setting]));
}

/// A command that Codex runs when a certain event occurs. Through these hooks, Codex's questions and permission requests reach
/// the inbox.
struct Hook {
    event: &'static str,
    /// The event as Codex spells it in its list of trusted hooks.
    trust_key: &'static str,
    /// If set, only this tool triggers the hook.
    tool: Option<&'static str>,
    /// Whether Codex continues without waiting for the hook.
    in_background: bool,
    modes: &'static [Mode],
}

/// The hooks that Stratavore installs. `Stop` is the event at the end of Codex's reply.
///
/// A chat needs no hooks for questions that block Codex, because `codex app-server` sends those as JSON-RPC calls.
const HOOKS: [Hook; 5] = [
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
    // For corrections.
    Hook {
        event: "PostToolUse",
        trust_key: "post_tool_use",
        tool: None,
        in_background: false,
        modes: &[Mode::Task],
    },
    Hook { event: "Stop", trust_key: "stop", tool: None, in_background: true, modes: &[Mode::Terminal] },
];

/// Holds a task's step back while earlier ones are not stored.
const GATE_HOOK: Hook = Hook {
    event: "PreToolUse",
    trust_key: "pre_tool_use",
    tool: None,
    in_background: false,
    modes: &[Mode::Task],
};

/// Returns the settings that define the hooks of a mode and mark them as trusted. `handler` describes the command that every hook
/// runs.
///
/// Codex trusts a hook only if the setting `hooks.state` contains the hash of the hook's definition. Codex also has an option to
/// trust all hooks. That option is not used, because Codex would then also run hooks that the repository defines.
fn hook_settings(handler: &Value, start: &Start) -> Vec<String> {
    // A woken task can have the mode of a chat here.
    let gate = (start.is_woken || GATE_HOOK.modes.contains(&start.mode)).then_some(&GATE_HOOK);
    let (mut settings, mut trusted_hashes) = (Vec::new(), Vec::new());
    for Hook { event, trust_key, tool, in_background, .. } in
        HOOKS.iter().filter(|hook| hook.modes.contains(&start.mode)).chain(gate)
    {
        let mut handler = handler.clone();
        handler["statusMessage"] = "waits for an answer in `stratavore inbox`".into();
        handler["async"] = (*in_background).into();
        let fields = handler.as_object().into_iter().flatten().map(|(key, value)| format!("{key}={value}"));
        let mut definition_toml = format!("hooks=[{{{}}}]", fields.collect::<Vec<_>>().join(","));
        let mut definition = json!({"event_name": trust_key, "hooks": [handler]});
        if let Some(tool) = tool {
            definition["matcher"] = format!("^{tool}$").into();
            definition_toml += &format!(",matcher={}", definition["matcher"]);
        }
        definition.sort_all_objects();
        let hash = sha256_hex(definition.to_string());
        settings.push(format!("hooks.{event}=[{{{definition_toml}}}]"));
        // Codex identifies a hook by where it is defined. `/<session-flags>/config.toml` stands for the `-c` options, and `0:0`
        // is the hook's position among those of its event.
        trusted_hashes.push(format!(
            "\"/<session-flags>/config.toml:{trust_key}:0:0\"={{trusted_hash=\"sha256:{hash}\"}}"
        ));
    }
    settings.push(format!("hooks.state={{{}}}", trusted_hashes.join(",")));
    settings
}
