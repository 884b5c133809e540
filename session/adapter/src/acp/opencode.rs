//! What the coding agent OpenCode needs, beyond the Agent Client Protocol (ACP), to resume a conversation on another host.
//!
//! OpenCode stores its conversation in a local SQLite database. This module copies each message into the transcript, which
//! follows the session to other hosts. Each time OpenCode starts, this module imports those messages into a new database.
//!
//! The messages are read from the HTTP server that `opencode acp` runs anyway, because `opencode export` takes two seconds
//! each time. That server also reports retries, and the model tokens of all requests in a turn. ACP reports only the tokens
//! of a turn's last request.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use super::client::{Client, PROMPT_METHOD, model_of, record, record_and_show};
use super::{TRANSCRIPT_PATH, opencode_model};
use crate::adapter::{Host, Launch};
use crate::arguments::Grammar;
use crate::dialogue::{Dialogue, Effect};
use crate::failure::Symptom;
use crate::images::Image;
use crate::reader::{Tokens, add_increase};
use crate::transcript_text::LenientJson;
use crate::{Activity, Error, Result, Start, files, run};

/// OpenCode summarises the conversation when a request is too long. It never stops if its own prompt is too long.
const FUTILE_SUMMARIES_MAX: u32 = 3;
const CONTEXT_TOO_SMALL: &str = "The model's context window is too small for OpenCode, even after summarising the conversation. Raise it on the server, or choose another model.";

/// Talks to one OpenCode process. Its [`Dialogue`] methods return *effects*: actions for the caller to carry out, such as
/// sending a line to OpenCode or appending one to the transcript.
pub(super) struct OpenCode {
    /// The generic ACP client that this type wraps.
    client: Client,
    port: u16,
    /// The HTTP Basic credentials for OpenCode's server, in base64.
    authorization: String,
    /// The id of the last message that the transcript has.
    last_copied_id: Value,
    /// The input, output and cache tokens that OpenCode had used at the last poll, or `None` before the first poll.
    counted_tokens: Option<Tokens>,
    /// How many more calls of `tick` will poll for new messages. One poll is not enough, because OpenCode stores a message a
    /// moment after announcing it.
    polls_left: u8,
    /// How often OpenCode has summarised the conversation since the model last answered.
    futile_summaries: u32,
    /// The ids and texts of the corrections that have not been copied yet.
    corrections: Vec<(String, String)>,
    /// How many prompts have no response yet. A correction is one more prompt, which OpenCode adds to the running turn.
    open_prompts: u32,
    /// The first error among the responses of this turn.
    error: Value,
}

/// Begins the JSON-RPC id of a correction.
const CORRECTION_PREFIX: &str = "correction-";

fn hear((id, text): (String, String)) -> [Effect; 2] {
    [record(json!({"type": "person", "text": text})), Effect::Heard(id)]
}

/// Adds the server's port and password to `launch`, which holds the arguments and environment that OpenCode will be started
/// with. Also imports the conversation so far. `start` has the command line as the user gave it.
pub(super) fn prepare(
    start: &Start,
    host: &Host,
    launch: &mut Launch,
    mut client: Client,
) -> Result<OpenCode> {
    let program = start.command.first().cloned().unwrap_or_default();
    let program_error = |why| Error::Program { program: program.clone(), why };
    let mut random = [0; 16];
    getrandom::fill(&mut random).map_err(|error| program_error(io::Error::other(error.to_string())))?;
    // Without a password the server would accept requests from any user on the host.
    let password =
        (host.env)("OPENCODE_SERVER_PASSWORD").unwrap_or_else(|| data_encoding::HEXLOWER.encode(&random));
    let user = (host.env)("OPENCODE_SERVER_USERNAME").unwrap_or_else(|| "opencode".into());
    let authorization = data_encoding::BASE64.encode(format!("{user}:{password}").as_bytes());
    launch.env.extend([
        ("OPENCODE_SERVER_PASSWORD", password),
        ("OPENCODE_DB", files::join_to_string(&start.dir, "run/opencode.db")),
        ("OPENCODE_DISABLE_AUTOUPDATE", "1".into()),
    ]);
    // Only `--port` and `--model` matter here, so the parser (`Grammar`) needs no lists of OpenCode's other options.
    let mut user_args = Grammar { switches: "", texts: "", lists: "" }.parse(&start.command);
    let port = match user_args.remove_option_value("--port").and_then(|port| port.parse().ok()) {
        Some(port @ 1..) => port,
        _ => TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .and_then(|free| free.local_addr())
            .map_err(program_error)?
            .port(),
    };
    let model = user_args.remove_option_value("--model -m");
    launch.env.extend(
        opencode_model::configuration(model.as_deref(), host.env)?
            .map(|config| (opencode_model::CONFIG_VARIABLE, config.to_string())),
    );
    launch.arguments = user_args.positionals.clone();
    launch.add_arguments(user_args.option_words().chain(["--port", &port.to_string()]));

    let file = start.dir.join("run/opencode.json");
    let last_copied_id = write_export(&start.dir, client.conversation_id.as_deref(), &file)
        .map_err(files::io_error("write", &file))?;
    if !last_copied_id.is_null() {
        let mut import = Command::new(&program);
        import.arg("import").arg(&file).envs(launch.env.clone());
        // If the import fails, the start fails too. Continuing with an empty conversation would replace the old one, which a
        // later attempt or another host might still be able to load.
        run::capture_stdout(&mut import).map_err(program_error)?.ok_or_else(|| {
            Error::Invalid(format!(
                "OpenCode cannot load the conversation. Run `opencode import {}` on this host to see why",
                file.display()
            ))
        })?;
        client.can_load_conversation = true;
    }
    std::fs::remove_file(&file).ok();
    Ok(OpenCode {
        client,
        port,
        authorization,
        last_copied_id,
        counted_tokens: None,
        polls_left: 0,
        futile_summaries: 0,
        corrections: Vec::new(),
        open_prompts: 0,
        error: Value::Null,
    })
}

/// Writes the conversation `id` from the transcript in `dir` to `file`, in the format of `opencode export`. Returns the id of the
/// last message, or null if there is none.
fn write_export(dir: &Path, id: Option<&str>, file: &Path) -> io::Result<Value> {
    let mut out = BufWriter::new(File::create(file)?);
    // In a transcript line, `info` describes the conversation, and `message.info` describes the message.
    let (mut info, mut last_id) = (Value::Null, Value::Null);
    write!(out, "{{\"messages\":[")?;
    let is_of_conversation = |line: &Value| line["type"] == "opencode" && line["info"]["id"].as_str() == id;
    for mut line in files::json_lines(&dir.join(TRANSCRIPT_PATH)).filter(is_of_conversation) {
        write!(out, "{}{}", if info.is_null() { "" } else { "," }, line["message"])?;
        (info, last_id) = (line["info"].take(), line["message"]["info"]["id"].clone());
    }
    write!(out, "],\"info\":{info}}}")?;
    out.flush().map(|()| last_id)
}

impl OpenCode {
    fn get(&self, path: &str) -> io::Result<Value> {
        self.request(&format!("session/{path}"))
    }

    fn request(&self, path: &str) -> io::Result<Value> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port))?;
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        // HTTP/1.0 is used because it has no chunked encoding, so the body can be parsed directly.
        let header = format!("GET /{path} HTTP/1.0\r\nhost: 127.0.0.1:{}", self.port);
        stream.write_all(
            format!("{header}\r\nauthorization: Basic {}\r\n\r\n", self.authorization).as_bytes(),
        )?;
        let mut answer = BufReader::new(stream);
        let mut lines = (&mut answer).lines();
        let status = lines.next().transpose()?.unwrap_or_default();
        if status.split(' ').nth(1) != Some("200") {
            return Err(io::Error::other(format!("its HTTP server answered {status:?}")));
        }
        while lines.next().transpose()?.is_some_and(|line| !line.is_empty()) {}
        Ok(serde::Deserialize::deserialize(&mut serde_json::Deserializer::from_reader(answer))?)
    }

    /// Returns the effects that record the new messages and tokens. During a turn, it leaves out a message that might still
    /// change.
    fn copy_new_messages(&mut self, in_turn: bool) -> io::Result<Vec<Effect>> {
        let id = self.client.conversation_id.clone().unwrap_or_default();
        // Fetch more and more of the newest messages, until they include the last copied message or the whole conversation.
        let mut limit = 3;
        let (messages, first_new) = loop {
            let messages = self.get(&format!("{id}/message?limit={limit}"))?;
            let last_copied =
                messages.list().iter().position(|message| message["info"]["id"] == self.last_copied_id);
            if last_copied.is_some() || messages.list().len() < limit {
                break (messages, last_copied.map_or(0, |at| at + 1));
            }
            limit *= 4;
        };
        let mut new = &messages.list()[first_new..];
        if let Some((last, earlier)) = new.split_last().filter(|_| in_turn)
            && last["info"]["time"]["completed"].is_null()
        {
            new = earlier;
        }
        // A correction is stored behind the response whose tool is still running.
        let is_open = |message: &Value| {
            message["info"]["role"] == "assistant" && message["info"]["time"]["completed"].is_null()
        };
        if let Some(at) = new.iter().position(is_open).filter(|_| in_turn) {
            new = &new[..at];
        }
        if in_turn && new.is_empty() {
            return Ok(Vec::new());
        }
        // `children` are the conversations of sub-agents, whose tokens count too.
        let (info, children) = (self.get(&id)?, self.get(&format!("{id}/children"))?);
        let total = children.list().iter().chain([&info]).fold([0; 4], |sum, session| {
            let tokens_at = |path| session["tokens"].pointer(path).map_or(0, LenientJson::as_count);
            // The increase from zero is the whole amount, so this adds the numbers to `sum`.
            add_increase(
                sum,
                [0; 4],
                [
                    tokens_at("/input"),
                    tokens_at("/output") + tokens_at("/reasoning"),
                    tokens_at("/cache/read") + tokens_at("/cache/write"),
                    tokens_at("/cache/write"),
                ],
            )
        });
        let mut effects = Vec::new();
        for message in new {
            let has_content =
                message["parts"].list().iter().any(|part| matches!(part["type"].text(), "text" | "tool"));
            if message["info"]["summary"] == true {
                self.futile_summaries += 1;
            } else if message["info"]["role"] == "assistant" && has_content {
                self.futile_summaries = 0;
            }
            self.last_copied_id = message["info"]["id"].clone();
            effects.extend(message["info"].get("error").map(Symptom::from_opencode).map(Effect::Diagnose));
            effects.push(record(json!({"type": "opencode", "info": info, "message": message})));
            let is_this = |(_, text): &(String, String)| {
                message["info"]["role"] == "user"
                    && message["parts"].list().iter().any(|part| part["text"].text().trim() == text.trim())
            };
            if let Some(at) = self.corrections.iter().position(is_this) {
                effects.extend(hear(self.corrections.remove(at)));
            }
        }
        if let Some(before) = self.counted_tokens.replace(total).filter(|before| *before != total) {
            effects.push(record(json!({"type": "usage", "tokens": add_increase([0; 4], before, total)})));
        }
        Ok(effects)
    }
}

impl Dialogue for OpenCode {
    fn begin(&mut self) -> Vec<Effect> {
        self.client.begin()
    }

    fn send_message(&mut self, message: &str, images: &[Image]) -> Vec<Effect> {
        // Before the first prompt, poll once to learn the token total from which to count.
        let mut effects = if self.counted_tokens.is_none() {
            self.copy_new_messages(false).unwrap_or_default()
        } else {
            Vec::new()
        };
        self.polls_left = 30;
        self.futile_summaries = 0;
        self.open_prompts = 1;
        effects.extend(self.client.send_message(message, images));
        effects
    }

    fn correct(&mut self, id: &str, message: &str, images: &[Image]) -> Option<Vec<Effect>> {
        self.corrections.push((id.into(), message.into()));
        self.open_prompts += 1;
        let (id, params) = (format!("{CORRECTION_PREFIX}{id}"), self.client.prompt(message, images));
        Some(vec![Effect::send(
            &json!({"jsonrpc": "2.0", "id": id, "method": PROMPT_METHOD, "params": params}),
        )])
    }

    fn takes(&self, image: &Image) -> bool {
        self.client.takes(image)
    }

    fn interrupt(&mut self) -> Vec<Effect> {
        self.client.interrupt()
    }

    fn on_output(&mut self, line: &Value) -> Vec<Effect> {
        if matches!(line["id"].text(), "session/new" | "session/load")
            && let Some(model) = model_of(&line["result"]).as_str()
// A loaded conversation keeps the model that it had.
&& (line["id"] == "session/new" || model.starts_with(opencode_model::HOSTED_PREFIX))
            && let Some(objection) =
                opencode_model::objection(model, &self.request("config").unwrap_or_default())
        {
            return vec![Effect::Abort(objection)];
        }
        // Any output might announce a new message.
        self.polls_left = self.polls_left.max(4);
        // The client uses each request's method name as its id. So a line with the id `PROMPT_METHOD` is the response to the
        // prompt, which ends the turn. All other lines are simply passed to the client.
        if line["id"] != PROMPT_METHOD && !line["id"].text().starts_with(CORRECTION_PREFIX) {
            return self.client.on_output(line);
        }
        if self.error.is_null() {
            self.error = line["error"].clone();
        }
        self.open_prompts = self.open_prompts.saturating_sub(1);
        if self.open_prompts > 0 {
            return Vec::new();
        }
        // The messages are copied before this line is passed on, because the end of a turn causes the session to be saved.
        let mut effects = self.copy_new_messages(false).unwrap_or_else(|error| {
            let note = format!(
                "OpenCode did not export this turn: {error}. Until another turn ends, a resume will omit it."
            );
            self.corrections.drain(..).flat_map(hear).chain(record_and_show("note", &note)).collect()
        });
        self.corrections.clear();
        let error = self.error.take();
        // Only the stop reason is passed on. ACP's token counts are left out, because the tokens have been recorded above.
        let result = json!({"stopReason": line["result"]["stopReason"]});
        let error = if self.futile_summaries >= FUTILE_SUMMARIES_MAX {
            json!({"message": CONTEXT_TOO_SMALL})
        } else {
            error
        };
        effects
            .extend(self.client.on_output(&json!({"id": PROMPT_METHOD, "result": result, "error": error})));
        effects
    }

    fn answer(&mut self, request: &Value, answers: &[String]) -> Vec<Effect> {
        self.client.answer(request, answers)
    }

    /// Called about twice a second during a turn. Errors are ignored here, because the copy is repeated at the end of the turn.
    fn tick(&mut self) -> Vec<Effect> {
        let mut effects = self.client.tick();
        let Some(id) = self.client.conversation_id.clone().filter(|_| self.client.is_conversation_open)
        else {
            return effects;
        };
        if self.polls_left > 0 {
            self.polls_left -= 1;
            effects.extend(self.copy_new_messages(true).unwrap_or_default());
        }
        if self.futile_summaries >= FUTILE_SUMMARIES_MAX {
            effects.extend(self.client.interrupt());
        }
        let status = &self.get("status").unwrap_or_default()[id];
        // If a model request has failed and OpenCode waits to retry it, `next` is the time of the retry.
        let until_ms = status.get("next").map(LenientJson::as_count);
        effects.push(Effect::Busy(if status["type"] == "retry" {
            Activity::Throttled { until_ms }
        } else {
            Activity::Working
        }));
        effects
    }
}
