//! Runs Codex as a chat, by speaking JSON-RPC with `codex app-server`. Unlike `codex exec`, the server can ask questions. Codex
//! calls a conversation a thread, and each message, command or edit in it an item.

use serde_json::{Value, json};

use super::questions::ANSWER_PREFIX;
use super::transcript::{completed, error, started};
use crate::dialogue::{Dialogue, Effect, Part, PermissionAnswer, Question};
use crate::readable::{self, LenientJson};
use crate::{Activity, questions};

const CHOICE: &str = "item/tool/requestUserInput";
const PERMISSIONS: &str = "item/permissions/requestApproval";

pub(super) struct Server {
    /// The parameters for starting or resuming the thread.
    settings: Value,
    thread: Option<String>,
    in_turn: bool,
    /// The id of the last turn.
    turn: Value,
    /// The item that started last. A request to approve an edit does not name the files, so they are taken from here.
    last_item: Value,
}

impl Server {
    pub(super) fn new(settings: Value, thread: Option<String>) -> Server {
        Server { settings, thread, in_turn: false, turn: Value::Null, last_item: Value::Null }
    }

    fn open_thread(&self) -> Effect {
        let Some(id) = &self.thread else { return Effect::call("thread/start", &self.settings) };
        let mut settings = self.settings.clone();
        settings["threadId"] = id.as_str().into();
        settings["excludeTurns"] = true.into();
        Effect::call("thread/resume", &settings)
    }

    fn on_response(&mut self, line: &Value) -> Vec<Effect> {
        match (line["id"].text(), error(&line["error"])) {
            ("initialize", None) => vec![Effect::send(&json!({"method": "initialized"})), self.open_thread()],
            ("thread/start" | "thread/resume", None) => {
                self.thread = line["result"]["thread"]["id"].name();
                self.thread
                    .clone()
                    .map(Effect::SetConversationId)
                    .into_iter()
                    .chain([Effect::Ready(None)])
                    .collect()
            }
            // The turn may have ended just before it was interrupted.
            (_, None) | ("turn/interrupt", _) => Vec::new(),
            ("turn/start" | "thread/compact/start", error) => vec![Effect::Ready(error)],
            (_, Some(error)) => vec![Effect::Abort(format!("Codex cannot open the conversation: {error}"))],
        }
    }

    fn on_request(&self, line: &Value) -> Effect {
        let params = &line["params"];
        let part = |call: &str, tool, input: &Value| {
            vec![Part::permission(call, questions::Question::permission(tool, input, true))]
        };
        let parts = match line["method"].text() {
            "item/commandExecution/requestApproval" => {
                let command = params["command"].text();
                let mut input = json!({"command": script(command).as_deref().unwrap_or(command)});
                for key in ["cwd", "reason", "additionalPermissions", "networkApprovalContext"] {
                    input[key] = params[key].clone();
                }
                part(&readable::describe_call("Shell", params), "Bash", &input)
            }
            "item/fileChange/requestApproval" => {
                let changes = self.last_item["changes"].list();
                let joined = |key: &str| {
                    changes.iter().map(|change| change[key].text()).collect::<Vec<_>>().join("\n")
                };
                let moves = changes.iter().filter_map(|change| change["kind"]["move_path"].as_str());
                let paths = moves.fold(joined("path"), |paths, to| format!("{paths}\n{to}"));
                let call = started(&self.last_item).unwrap_or_default().text;
                part(&call, "Edit", &json!({"path": paths, "diff": joined("diff")}))
            }
            PERMISSIONS => part(
                &readable::describe_call("Access", &params["permissions"]),
                "Access",
                &params["permissions"],
            ),
            CHOICE => params["questions"].list().iter().map(Part::choice).collect(),
            _ => return Effect::unknown_method(line),
        };
        Effect::Ask(Question { id: line["id"].clone(), request: line.clone(), parts })
    }

    fn on_notification(&mut self, method: &str, params: &Value) -> Vec<Effect> {
        let is_main_thread = params["threadId"].as_str() == self.thread.as_deref();
        let entry = match method {
            "serverRequest/resolved" => return vec![Effect::Withdraw(params["requestId"].clone())],
            "turn/completed" if is_main_thread => {
                self.in_turn = false;
                return vec![Effect::Ready(error(&params["turn"]["error"]))];
            }
            "error" if is_main_thread && params["willRetry"] == true => {
                let text = ["message", "additionalDetails"].map(|key| params["error"][key].text()).join(" ");
                return vec![Effect::note(&text), Effect::Busy(Activity::Throttled { until_ms: None })];
            }
            "turn/started" if is_main_thread => {
                (self.in_turn, self.turn) = (true, params["turn"]["id"].clone());
                None
            }
            "item/started" => {
                started(&params["item"]).inspect(|_| self.last_item.clone_from(&params["item"]))
            }
            "item/completed" => completed(&params["item"])
                .filter(|entry| entry.role != "person" || entry.text.starts_with(ANSWER_PREFIX)),
            _ => return Vec::new(),
        };
        let shown =
            entry.map(|entry| Effect::Show(if is_main_thread { entry } else { entry.of_sub_agent() }));
        // A command in the background may end after its turn.
        shown
            .into_iter()
            .chain((is_main_thread && self.in_turn).then_some(Effect::Busy(Activity::Working)))
            .collect()
    }
}

/// Extracts the script from `/bin/bash -c SCRIPT`, the form in which Codex reports every command. Returns `None` for any other
/// form.
fn script(command: &str) -> Option<String> {
    let (shell, word) =
        command.strip_prefix("/usr").unwrap_or(command).strip_prefix("/bin/")?.split_once(' ')?;
    let word = word.strip_prefix("-c ").or_else(|| word.strip_prefix("-lc "))?;
    let (mut script, mut quote, mut rest) = (String::new(), None, word.chars());
    while let Some(c) = rest.next() {
        match (quote, c) {
            (None, '\'' | '"') => quote = Some(c),
            (Some(open), _) if open == c => quote = None,
            (None, _) if c.is_whitespace() => return None,
            (None, '\\') => script.push(rest.next()?),
            (Some('"'), '\\') if rest.as_str().starts_with(['"', '\\', '$', '`']) => {
                script.push(rest.next()?)
            }
            _ => script.push(c),
        }
    }
    (quote.is_none() && ["bash", "sh", "zsh"].contains(&shell)).then_some(script)
}

impl Dialogue for Server {
    fn begin(&mut self) -> Vec<Effect> {
        vec![Effect::call(
            "initialize",
            &json!({"clientInfo": {"name": "stratavore", "version": env!("CARGO_PKG_VERSION")}}),
        )]
    }

    fn send_message(&mut self, message: &str) -> Vec<Effect> {
        match message {
            "/compact" => vec![Effect::call("thread/compact/start", &json!({"threadId": self.thread}))],
            "/clear" | "/new" => {
                self.thread = None;
                vec![Effect::note("A new conversation begins."), self.open_thread()]
            }
            text => vec![Effect::call(
                "turn/start",
                &json!({"threadId": self.thread, "input": [{"type": "text", "text": text}]}),
            )],
        }
    }

    fn interrupt(&mut self) -> Vec<Effect> {
        let params = json!({"threadId": self.thread, "turnId": self.turn});
        Vec::from_iter(self.in_turn.then(|| Effect::call("turn/interrupt", &params)))
    }

    fn on_output(&mut self, line: &Value) -> Vec<Effect> {
        match (line["method"].as_str(), line.get("id")) {
            (None, _) => self.on_response(line),
            (Some(_), Some(_)) => vec![self.on_request(line)],
            (Some(method), None) => self.on_notification(method, &line["params"]),
        }
    }

    fn answer(&mut self, request: &Value, answers: &[String]) -> Vec<Effect> {
        let params = &request["params"];
        let result = match (request["method"].text(), PermissionAnswer::of(answers)) {
            (CHOICE, _) => {
                let pairs = params["questions"].list().iter().zip(answers);
                json!({"answers": pairs.map(|(it, answer)| (it["id"].text(), json!({"answers": [answer]}))).collect::<Value>()})
            }
            (PERMISSIONS, PermissionAnswer::Once) => {
                json!({"permissions": params["permissions"], "scope": "turn"})
            }
            (PERMISSIONS, PermissionAnswer::Always) => {
                json!({"permissions": params["permissions"], "scope": "session"})
            }
            (PERMISSIONS, PermissionAnswer::No) => json!({"permissions": {}, "scope": "turn"}),
            (_, PermissionAnswer::Once) => json!({"decision": "accept"}),
            (_, PermissionAnswer::Always) => json!({"decision": "acceptForSession"}),
            (_, PermissionAnswer::No) => json!({"decision": "decline"}),
        };
        vec![Effect::reply(request, &result)]
    }
}
