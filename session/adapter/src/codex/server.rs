//! Runs the coding agent Codex as a chat, by speaking JSON-RPC with `codex app-server`. Unlike `codex exec`, the server can ask
//! the user questions. Codex calls a conversation a *thread*, and each message, command or edit in a thread an *item*.
//!
//! There is no I/O here: the methods return [`Effect`]s, which the caller carries out.

use serde_json::{Value, json};

use super::questions::ANSWER_PREFIX;
use super::transcript::{entry_for_completed_item, entry_for_started_item, error_text};
use crate::dialogue::{Dialogue, Effect, Part, PermissionAnswer, Question};
use crate::failure::Symptom;
use crate::images::Image;
use crate::transcript_text::{self, LenientJson};
use crate::{Activity, questions};

const MULTIPLE_CHOICE_METHOD: &str = "item/tool/requestUserInput";
const TERMINATE_METHOD: &str = "thread/backgroundTerminals/terminate";
const EXTRA_PERMISSIONS_METHOD: &str = "item/permissions/requestApproval";

/// The client's side of the exchange with `codex app-server`.
pub(super) struct AppServerDialogue {
    /// The parameters for starting or resuming the thread.
    thread_params: Value,
    thread_id: Option<String>,
    in_turn: bool,
    /// The id of the turn that started last.
    turn_id: Value,
    /// The item that started last. When Codex asks for approval of an edit, its request does not name the files, so they are
    /// taken from this item.
    last_started_item: Value,
    /// The process ids of this turn's commands that have not ended. An interrupt would leave them running.
    running: Vec<Value>,
}

impl AppServerDialogue {
    pub(super) fn new(thread_params: Value, thread_id: Option<String>) -> AppServerDialogue {
        AppServerDialogue {
            thread_params,
            thread_id,
            in_turn: false,
            turn_id: Value::Null,
            last_started_item: Value::Null,
            running: Vec::new(),
        }
    }

    fn open_thread(&self) -> Effect {
        let Some(id) = &self.thread_id else {
            return Effect::rpc_request("thread/start", &self.thread_params);
        };
        let mut thread_params = self.thread_params.clone();
        thread_params["threadId"] = id.as_str().into();
        // Codex need not list the thread's earlier turns in its response.
        thread_params["excludeTurns"] = true.into();
        Effect::rpc_request("thread/resume", &thread_params)
    }

    fn on_response(&mut self, line: &Value) -> Vec<Effect> {
        // Each request is sent with its method name as its id, so a response's id says which method it answers.
        match (line["id"].text(), error_text(&line["error"])) {
            ("initialize", None) => vec![Effect::send(&json!({"method": "initialized"})), self.open_thread()],
            ("thread/start" | "thread/resume", None) => {
                // `Effect::Ready` below means that Codex can take the next message. It holds the error if a turn has failed.
                self.thread_id = line["result"]["thread"]["id"].as_identifier();
                self.thread_id
                    .clone()
                    .map(Effect::SetConversationId)
                    .into_iter()
                    .chain([Effect::Ready(None)])
                    .collect()
            }
            // Other successful responses need no action. A failed interrupt is ignored too, because the turn might have ended
            // just before the interrupt arrived. A correction that is too late gets a turn of its own.
            (_, None) | ("turn/interrupt" | "turn/steer" | TERMINATE_METHOD, _) => Vec::new(),
            ("turn/start" | "thread/compact/start", error) => vec![Effect::Ready(error)],
            (_, Some(error)) => vec![Effect::Abort(format!("Codex cannot open the conversation: {error}"))],
        }
    }

    fn on_request(&self, line: &Value) -> Effect {
        let params = &line["params"];
        // A question consists of parts that the user answers one by one. A request for permission has a single part.
        let permission_parts = |description: &str, tool, input: &Value| {
            // Offer the answer "always" in addition to "allow" and "deny".
            let offers_always = true;
            vec![Part::permission(description, questions::Question::permission(tool, input, offers_always))]
        };
        let parts = match line["method"].text() {
            "item/commandExecution/requestApproval" => {
                let command = params["command"].text();
                let mut input = json!({"command": extract_script(command).as_deref().unwrap_or(command)});
                for key in ["cwd", "reason", "additionalPermissions", "networkApprovalContext"] {
                    input[key] = params[key].clone();
                }
                // "Shell" is the name that the user sees. `Bash` is the name that rules for automatic approval match. It is the
                // same for every coding agent, so that one rule covers them all.
                permission_parts(&transcript_text::describe_call("Shell", params), "Bash", &input)
            }
            "item/fileChange/requestApproval" => {
                let changes = self.last_started_item["changes"].list();
                let join_field = |key: &str| {
                    changes.iter().map(|change| change[key].text()).collect::<Vec<_>>().join("\n")
                };
                let move_targets = changes.iter().filter_map(|change| change["kind"]["move_path"].as_str());
                let paths = move_targets.fold(join_field("path"), |paths, to| format!("{paths}\n{to}"));
                let description = entry_for_started_item(&self.last_started_item).unwrap_or_default().text;
                permission_parts(&description, "Edit", &json!({"path": paths, "diff": join_field("diff")}))
            }
            EXTRA_PERMISSIONS_METHOD => permission_parts(
                &transcript_text::describe_call("Access", &params["permissions"]),
                "Access",
                &params["permissions"],
            ),
            MULTIPLE_CHOICE_METHOD => params["questions"].list().iter().map(Part::choice).collect(),
            _ => return Effect::unknown_method(line),
        };
        Effect::Ask(Question { id: line["id"].clone(), request: line.clone(), parts })
    }

    fn on_notification(&mut self, method: &str, params: &Value) -> Vec<Effect> {
        // Any other thread belongs to a sub-agent, a helper that Codex has started.
        let is_main_thread = params["threadId"].as_str() == self.thread_id.as_deref();
        let item = &params["item"];
        match (method, item["clientId"].as_str()) {
            ("item/completed", Some(id)) if item["type"] == "userMessage" => {
                return vec![Effect::Heard(id.into())];
            }
            ("item/completed", _) => self.running.retain(|id| *id != item["processId"]),
            ("item/started", _) if item["processId"].is_string() => {
                self.running.push(item["processId"].clone())
            }
            ("turn/started", _) if is_main_thread => self.running.clear(),
            _ => {}
        }
        let entry = match method {
            // Codex no longer needs the answer to a question that it asked.
            "serverRequest/resolved" => return vec![Effect::Withdraw(params["requestId"].clone())],
            "turn/completed" if is_main_thread => {
                self.in_turn = false;
                let error = &params["turn"]["error"];
                return vec![Effect::Diagnose(Symptom::from_codex(error)), Effect::Ready(error_text(error))];
            }
            "error" if is_main_thread && params["willRetry"] == true => {
                let text = ["message", "additionalDetails"].map(|key| params["error"][key].text()).join(" ");
                return vec![Effect::note(&text), Effect::Busy(Activity::Throttled { until_ms: None })];
            }
            "turn/started" if is_main_thread => {
                (self.in_turn, self.turn_id) = (true, params["turn"]["id"].clone());
                None
            }
            "item/started" => entry_for_started_item(&params["item"])
                .inspect(|_| self.last_started_item.clone_from(&params["item"])),
            // The user's messages (role `person`) were already shown when they were sent. The exception is a message that starts
            // with `ANSWER_PREFIX`. Nobody typed it into this chat: it delivers an answer that the user gave elsewhere to one of
            // Codex's questions.
            "item/completed" => entry_for_completed_item(&params["item"])
                .filter(|entry| entry.role != "person" || entry.text.starts_with(ANSWER_PREFIX)),
            _ => return Vec::new(),
        };
        let show_effect = entry
            .map(|entry| Effect::Show(if is_main_thread { entry } else { entry.into_sub_agent_entry() }));
        // Report `Working` only during a turn, because a background command can complete after its turn has ended.
        show_effect
            .into_iter()
            .chain((is_main_thread && self.in_turn).then_some(Effect::Busy(Activity::Working)))
            .collect()
    }
}

/// Extracts the script from `/bin/bash -c SCRIPT`, the form in which Codex reports commands, and removes its shell quoting.
/// Returns `None` for any other form.
fn extract_script(command: &str) -> Option<String> {
    let (shell, arguments) =
        command.strip_prefix("/usr").unwrap_or(command).strip_prefix("/bin/")?.split_once(' ')?;
    let quoted_script = arguments.strip_prefix("-c ").or_else(|| arguments.strip_prefix("-lc "))?;
    let (mut script, mut quote, mut rest) = (String::new(), None, quoted_script.chars());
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

fn input_of(text: &str, images: &[Image]) -> Value {
    let images =
        images.iter().map(|image| json!({"type": "localImage", "path": image.path.to_string_lossy()}));
    Value::from_iter(images.chain([json!({"type": "text", "text": text})]))
}

impl Dialogue for AppServerDialogue {
    fn begin(&mut self) -> Vec<Effect> {
        vec![Effect::rpc_request(
            "initialize",
            &json!({
                "clientInfo": {"name": "stratavore", "version": env!("CARGO_PKG_VERSION")},
                // For `TERMINATE_METHOD`.
                "capabilities": {"experimentalApi": true},
            }),
        )]
    }

    fn send_message(&mut self, message: &str, images: &[Image]) -> Vec<Effect> {
        match message {
            "/compact" => {
                vec![Effect::rpc_request("thread/compact/start", &json!({"threadId": self.thread_id}))]
            }
            "/clear" | "/new" => {
                self.thread_id = None;
                vec![Effect::note("A new conversation begins."), self.open_thread()]
            }
            text => {
                let input = input_of(text, images);
                vec![Effect::rpc_request("turn/start", &json!({"threadId": self.thread_id, "input": input}))]
            }
        }
    }

    fn correct(&mut self, id: &str, message: &str, images: &[Image]) -> Option<Vec<Effect>> {
        let params = json!({
            "threadId": self.thread_id, "expectedTurnId": self.turn_id,
            "clientUserMessageId": id, "input": input_of(message, images),
        });
        self.in_turn.then(|| vec![Effect::rpc_request("turn/steer", &params)])
    }

    fn interrupt(&mut self) -> Vec<Effect> {
        if !self.in_turn {
            return Vec::new();
        }
        let params = json!({"threadId": self.thread_id, "turnId": self.turn_id});
        let mut effects = vec![Effect::rpc_request("turn/interrupt", &params)];
        for id in self.running.drain(..) {
            effects.push(Effect::rpc_request(
                TERMINATE_METHOD,
                &json!({"threadId": self.thread_id, "processId": id}),
            ));
        }
        effects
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
        let result = match (request["method"].text(), PermissionAnswer::parse(answers)) {
            (MULTIPLE_CHOICE_METHOD, _) => {
                let pairs = params["questions"].list().iter().zip(answers);
                let answers_by_id =
                    pairs.map(|(question, answer)| (question["id"].text(), json!({"answers": [answer]})));
                json!({"answers": answers_by_id.collect::<Value>()})
            }
            (EXTRA_PERMISSIONS_METHOD, PermissionAnswer::AllowOnce) => {
                json!({"permissions": params["permissions"], "scope": "turn"})
            }
            (EXTRA_PERMISSIONS_METHOD, PermissionAnswer::AllowAlways) => {
                json!({"permissions": params["permissions"], "scope": "session"})
            }
            (EXTRA_PERMISSIONS_METHOD, PermissionAnswer::Deny) => json!({"permissions": {}, "scope": "turn"}),
            (_, PermissionAnswer::AllowOnce) => json!({"decision": "accept"}),
            (_, PermissionAnswer::AllowAlways) => json!({"decision": "acceptForSession"}),
            (_, PermissionAnswer::Deny) => json!({"decision": "decline"}),
        };
        vec![Effect::rpc_reply(request, &result)]
    }
}
