//! A chat with Codex: JSON-RPC with `codex app-server`, which can ask questions.

use serde_json::{Value, json};

use super::transcript::{completed, error, started};
use crate::Activity;
use crate::dialogue::{Dialogue, Effect, Part, Question, Verdict};
use crate::said::{self, Loose};

const CHOICE: &str = "item/tool/requestUserInput";
const PERMISSIONS: &str = "item/permissions/requestApproval";

pub(super) struct Server {
    settings: Value,
    thread: Option<String>,
    in_turn: bool,
    /// The id of the last turn.
    turn: Value,
    /// A question about an edit does not repeat its files.
    last_tool: String,
}

impl Server {
    pub(super) fn new(settings: Value, thread: Option<String>) -> Server {
        Server { settings, thread, in_turn: false, turn: Value::Null, last_tool: String::new() }
    }

    fn open(&self) -> Effect {
        let Some(id) = &self.thread else { return Effect::call("thread/start", &self.settings) };
        let mut settings = self.settings.clone();
        settings["threadId"] = id.as_str().into();
        settings["excludeTurns"] = true.into();
        Effect::call("thread/resume", &settings)
    }

    fn response(&mut self, line: &Value) -> Vec<Effect> {
        match (line["id"].text(), error(&line["error"])) {
            ("initialize", None) => vec![Effect::send(&json!({"method": "initialized"})), self.open()],
            ("thread/start" | "thread/resume", None) => {
                self.thread = line["result"]["thread"]["id"].name();
                self.thread.clone().map(Effect::Identify).into_iter().chain([Effect::Ready(None)]).collect()
            }
            // The turn may have ended just before it was interrupted.
            (_, None) | ("turn/interrupt", _) => Vec::new(),
            ("turn/start" | "thread/compact/start", error) => vec![Effect::Ready(error)],
            (_, Some(error)) => vec![Effect::GiveUp(format!("Codex cannot open the conversation: {error}"))],
        }
    }

    fn request(&self, line: &Value) -> Effect {
        let params = &line["params"];
        let parts = match line["method"].text() {
            "item/commandExecution/requestApproval" => vec![Part::permission(&said::call("Shell", params))],
            "item/fileChange/requestApproval" => vec![Part::permission(&self.last_tool)],
            PERMISSIONS => vec![Part::permission(&said::call("Access", &params["permissions"]))],
            CHOICE => params["questions"].list().iter().map(Part::choice).collect(),
            _ => return Effect::unknown_method(line),
        };
        Effect::Ask(Question { id: line["id"].clone(), request: line.clone(), parts })
    }

    fn notification(&mut self, method: &str, params: &Value) -> Vec<Effect> {
        let main = params["threadId"].as_str() == self.thread.as_deref();
        let said = match method {
            "serverRequest/resolved" => return vec![Effect::Withdraw(params["requestId"].clone())],
            "turn/completed" if main => {
                self.in_turn = false;
                return vec![Effect::Ready(error(&params["turn"]["error"]))];
            }
            "error" if main && params["willRetry"] == true => {
                let text = ["message", "additionalDetails"].map(|key| params["error"][key].text()).join(" ");
                return vec![Effect::note(&text), Effect::Busy(Activity::Throttled { until_ms: None })];
            }
            "turn/started" if main => {
                (self.in_turn, self.turn) = (true, params["turn"]["id"].clone());
                None
            }
            "item/started" => started(&params["item"]).inspect(|said| self.last_tool.clone_from(&said.text)),
            "item/completed" => completed(&params["item"]).filter(|said| said.role != "person"),
            _ => return Vec::new(),
        };
        let shown = said.map(|said| Effect::Show(if main { said } else { said.of_sub_agent() }));
        // A command in the background may end after its turn.
        shown.into_iter().chain((main && self.in_turn).then_some(Effect::Busy(Activity::Working))).collect()
    }
}

impl Dialogue for Server {
    fn begin(&mut self) -> Vec<Effect> {
        vec![Effect::call(
            "initialize",
            &json!({"clientInfo": {"name": "stratavore", "version": env!("CARGO_PKG_VERSION")}}),
        )]
    }

    fn tell(&mut self, message: &str) -> Vec<Effect> {
        match message {
            "/compact" => vec![Effect::call("thread/compact/start", &json!({"threadId": self.thread}))],
            "/clear" | "/new" => {
                self.thread = None;
                vec![Effect::note("A new conversation begins."), self.open()]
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

    fn hear(&mut self, line: &Value) -> Vec<Effect> {
        match (line["method"].as_str(), line.get("id")) {
            (None, _) => self.response(line),
            (Some(_), Some(_)) => vec![self.request(line)],
            (Some(method), None) => self.notification(method, &line["params"]),
        }
    }

    fn answer(&mut self, request: &Value, answers: &[String]) -> Vec<Effect> {
        let params = &request["params"];
        let result = match (request["method"].text(), Verdict::of(answers)) {
            (CHOICE, _) => {
                let pairs = params["questions"].list().iter().zip(answers);
                json!({"answers": pairs.map(|(it, answer)| (it["id"].text(), json!({"answers": [answer]}))).collect::<Value>()})
            }
            (PERMISSIONS, Verdict::Once) => json!({"permissions": params["permissions"], "scope": "turn"}),
            (PERMISSIONS, Verdict::Always) => {
                json!({"permissions": params["permissions"], "scope": "session"})
            }
            (PERMISSIONS, Verdict::No) => json!({"permissions": {}, "scope": "turn"}),
            (_, Verdict::Once) => json!({"decision": "accept"}),
            (_, Verdict::Always) => json!({"decision": "acceptForSession"}),
            (_, Verdict::No) => json!({"decision": "decline"}),
        };
        vec![Effect::reply(request, &result)]
    }
}
