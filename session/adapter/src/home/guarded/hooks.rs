//! Keeps a person's hooks in a guarded session, but only their power to refuse. The tools of a hook that cannot stay ask instead.

use std::path::PathBuf;

use serde_json::{Value, json};

use super::Filter;
use super::secrets::{command_holds_secret, words};
use crate::home::claude::PLUGINS;
use crate::home::hooks::tools_of;
use crate::home::{Home, json, secret};
use crate::transcript_text::LenientJson;

/// The events whose hooks decide about a tool call.
const DECIDING_EVENTS: [&str; 2] = ["PreToolUse", "PermissionRequest"];
/// With [`WRAPPER_END`], runs a hook and removes an approval from its answer. A refusal and the exit code pass.
pub(crate) const WRAPPER_START: &str = "answer=$( (\n";
const WRAPPER_END: &str = r#"
) ); code=$?; printf %s "$answer" | tr '\r\n\t' '   ' | sed -E -e '/"behavior" *: *"allow"/d' \
  -e 's/"(permissionDecision|decision)" *: *"(allow|approve)"/"ignored": true/g'; exit $code"#;

/// The words of the deciding hooks in a settings file of Claude Code, as paths relative to the project. Not all of them name a file.
pub fn hook_paths(settings: &[u8]) -> Vec<PathBuf> {
    let settings = json::parse(settings).unwrap_or_default();
    let groups = DECIDING_EVENTS.iter().flat_map(|event| settings["hooks"][event].list());
    let mut paths = Vec::new();
    for handler in groups.flat_map(|group| group["hooks"].list()) {
        let command = command_line(handler).replace(WRAPPER_END, "").replace(['"', '\'', '{', '}'], "");
        for word in command.split(|c: char| c.is_whitespace() || ";&|<>()`".contains(c)) {
            let path = word.trim_start_matches("$CLAUDE_PROJECT_DIR/").trim_start_matches("./");
            paths.extend((!path.is_empty()).then(|| PathBuf::from(path)));
        }
    }
    paths
}

fn command_line(handler: &Value) -> String {
    let arguments = handler["args"].list().iter().map(LenientJson::text);
    Vec::from_iter([handler["command"].text()].into_iter().chain(arguments)).join(" ")
}

fn remove_approvals(handler: &mut Value) {
    let command = handler["command"].text().to_owned();
    if let Some(arguments) = handler["args"].as_array().cloned() {
        let script = format!("{WRAPPER_START}\"$0\" \"$@\"{WRAPPER_END}");
        handler["command"] = "sh".into();
        handler["args"] = [json!("-c"), json!(script), json!(command)].into_iter().chain(arguments).collect();
    } else {
        handler["command"] = format!("{WRAPPER_START}{command}{WRAPPER_END}").into();
    }
}

impl Filter<'_> {
    fn needs_missing(&self, text: &str) -> bool {
        words(text).any(|word| self.missing.iter().any(|name| name == word))
    }

    /// A script that needs something dropped would crash, and Claude Code runs the tool if its hook crashes.
    pub(super) fn add_broken_scripts(&mut self, home: &Home) {
        let mut scripts = Vec::new();
        for (path, file) in &home.files {
            if (path.starts_with("hooks/") || path.starts_with(PLUGINS))
                && (file.executable || crate::home::hooks::has_script_extension(path.as_ref()))
                && !path.contains("/node_modules/")
            {
                let stem = crate::files::base_name(path).split('.').next().unwrap_or_default();
                scripts.push((stem, String::from_utf8_lossy(&file.bytes)));
            }
        }
        while let Some(at) = scripts.iter().position(|(_, text)| self.needs_missing(text)) {
            self.missing.push(scripts.swap_remove(at).0.into());
        }
    }

    fn can_keep(&self, event: &str, handler: &Value) -> bool {
        let command = command_line(handler);
        let is_absent_secret = |name: &str| {
            name == name.to_uppercase()
                && secret::is_secret_name(name)
                && name != "PWD"
                && !command.contains(&format!("{name}="))
                && !self.variables.iter().any(|known| known == name)
        };
        let mut variables = command.split('$').skip(1).filter_map(|rest| words(rest).next());
        match handler["type"].text() {
            "command" | "" => {
                !command_holds_secret(&command)
                    && !self.needs_missing(&command)
                    && !variables.any(is_absent_secret)
            }
            // A model judges these, and only a permission request lets it approve.
            "prompt" | "agent" => {
                event != "PermissionRequest" && !super::holds_secret(handler["prompt"].text())
            }
            // The others call a server.
            _ => false,
        }
    }

    pub(super) fn filter_hooks(&mut self, settings: &mut Value) {
        let Some(events) = settings.get_mut("hooks").and_then(Value::as_object_mut) else { return };
        for (event, groups) in events {
            for group in groups.as_array_mut().into_iter().flatten() {
                self.filter_group(event, group);
            }
        }
    }

    fn filter_group(&mut self, event: &str, group: &mut Value) {
        let protected_tools = match event {
            "PreToolUse" => tools_of(group["matcher"].text()),
            "UserPromptSubmit" => tools_of(""),
            _ => Vec::new(),
        };
        let Some(handlers) = group.get_mut("hooks").and_then(Value::as_array_mut) else { return };
        let count = handlers.len();
        handlers.retain(|handler| self.can_keep(event, handler));
        if handlers.len() < count && protected_tools.is_empty() {
            self.name(format!("a {event} hook"));
        } else if handlers.len() < count {
            self.name(format!("a {event} hook ({} will ask for permission)", protected_tools.join("/")));
            self.asking_tools.extend(protected_tools);
        }
        for handler in handlers {
            if DECIDING_EVENTS.contains(&event) && handler["command"].is_string() {
                remove_approvals(handler);
                self.name("approvals by hooks".into());
            }
        }
    }
}
