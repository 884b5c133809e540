//! What OpenCode needs beyond the Agent Client Protocol (ACP) to resume a conversation on another host.
//!
//! OpenCode stores its conversation in SQLite. So this file copies each message into Stratavore's transcript, and imports the
//! messages into a new database at each start. It reads them from the HTTP server that `opencode acp` runs anyway, because
//! `opencode export` takes two seconds each time. That server also reports retries, and the tokens of all requests in a turn,
//! whereas ACP reports only those of the last.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use super::TRANSCRIPT;
use super::client::{Client, PROMPT, record, say};
use crate::adapter::{Host, Launch};
use crate::arguments::Grammar;
use crate::dialogue::{Dialogue, Effect};
use crate::readable::LenientJson;
use crate::reader::{Tokens, add_increase};
use crate::{Activity, Error, Result, Start, files, run};

pub(super) struct OpenCode {
    client: Client,
    port: u16,
    authorization: String,
    /// The id of the last message that the transcript has.
    last_copied_id: Value,
    /// OpenCode's total of tokens at the last poll, or `None` before the first.
    counted_tokens: Option<Tokens>,
    /// How many more ticks poll for new messages. OpenCode stores a message a moment after announcing it.
    polls_left: u8,
}

/// Adds the server's port and password to `launch`, and imports the conversation so far.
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
        ("OPENCODE_DB", files::path_string(&start.dir, "run/opencode.db")),
        ("OPENCODE_DISABLE_AUTOUPDATE", "1".into()),
    ]);
    let mut user_args = Grammar { switches: "", texts: "", lists: "" }.parse(&start.command);
    let port = match user_args.take_value("--port").and_then(|port| port.parse().ok()) {
        Some(port @ 1..) => port,
        _ => TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .and_then(|free| free.local_addr())
            .map_err(program_error)?
            .port(),
    };
    launch.arguments = user_args.words.clone();
    launch.add(user_args.typed().chain(["--port", &port.to_string()]));

    let file = start.dir.join("run/opencode.json");
    let last_copied_id =
        write_export(&start.dir, client.id.as_deref(), &file).map_err(files::io_error("write", &file))?;
    if !last_copied_id.is_null() {
        let mut import = Command::new(&program);
        import.arg("import").arg(&file).envs(launch.env.clone());
        // A failure ends the start. A new conversation would replace one that another attempt or host may be able to load.
        run::output(&mut import).map_err(program_error)?.ok_or_else(|| {
            Error::Invalid(format!(
                "OpenCode cannot load the conversation. `opencode import {}` on this host says why",
                file.display()
            ))
        })?;
        client.may_load = true;
    }
    std::fs::remove_file(&file).ok();
    Ok(OpenCode { client, port, authorization, last_copied_id, counted_tokens: None, polls_left: 0 })
}

/// Writes the conversation to `file` in the format of `opencode export`, and returns the id of the last message.
fn write_export(dir: &Path, id: Option<&str>, file: &Path) -> io::Result<Value> {
    let mut out = BufWriter::new(File::create(file)?);
    let (mut info, mut last) = (Value::Null, Value::Null);
    write!(out, "{{\"messages\":[")?;
    let is_of_conversation = |line: &Value| line["type"] == "opencode" && line["info"]["id"].as_str() == id;
    for mut line in files::json_lines(&dir.join(TRANSCRIPT)).filter(is_of_conversation) {
        write!(out, "{}{}", if info.is_null() { "" } else { "," }, line["message"])?;
        (info, last) = (line["info"].take(), line["message"]["info"]["id"].clone());
    }
    write!(out, "],\"info\":{info}}}")?;
    out.flush().map(|()| last)
}

impl OpenCode {
    fn get(&self, path: &str) -> io::Result<Value> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port))?;
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        // HTTP/1.0 has no chunked encoding.
        let header = format!("GET /session/{path} HTTP/1.0\r\nhost: 127.0.0.1:{}", self.port);
        stream.write_all(
            format!("{header}\r\nauthorization: Basic {}\r\n\r\n", self.authorization).as_bytes(),
        )?;
        let mut answer = BufReader::new(stream);
        let mut lines = (&mut answer).lines();
        let status = lines.next().transpose()?.unwrap_or_default();
        if status.split(' ').nth(1) != Some("200") {
            return Err(io::Error::other(format!("its server answers {status:?}")));
        }
        while lines.next().transpose()?.is_some_and(|line| !line.is_empty()) {}
        Ok(serde::Deserialize::deserialize(&mut serde_json::Deserializer::from_reader(answer))?)
    }

    /// Returns the effects that record the new messages and tokens. During a turn, it leaves out a message that may still change.
    fn copy_new_messages(&mut self, in_turn: bool) -> io::Result<Vec<Effect>> {
        let id = self.client.id.clone().unwrap_or_default();
        let mut limit = 3;
        let (messages, known) = loop {
            let messages = self.get(&format!("{id}/message?limit={limit}"))?;
            let known =
                messages.list().iter().position(|message| message["info"]["id"] == self.last_copied_id);
            if known.is_some() || messages.list().len() < limit {
                break (messages, known.map_or(0, |at| at + 1));
            }
            limit *= 4;
        };
        let mut new = &messages.list()[known..];
        if let Some((last, earlier)) = new.split_last().filter(|_| in_turn)
            && last["info"]["time"]["completed"].is_null()
        {
            new = earlier;
        }
        if in_turn && new.is_empty() {
            return Ok(Vec::new());
        }
        let (info, children) = (self.get(&id)?, self.get(&format!("{id}/children"))?);
        let total = children.list().iter().chain([&info]).fold([0; 3], |sum, session| {
            let tokens_at = |path| session["tokens"].pointer(path).map_or(0, LenientJson::count);
            add_increase(
                sum,
                [0; 3],
                [
                    tokens_at("/input"),
                    tokens_at("/output") + tokens_at("/reasoning"),
                    tokens_at("/cache/read") + tokens_at("/cache/write"),
                ],
            )
        });
        let mut effects = Vec::new();
        for message in new {
            self.last_copied_id = message["info"]["id"].clone();
            effects.push(record(json!({"type": "opencode", "info": info, "message": message})));
        }
        if let Some(before) = self.counted_tokens.replace(total).filter(|before| *before != total) {
            effects.push(record(json!({"type": "usage", "tokens": add_increase([0; 3], before, total)})));
        }
        Ok(effects)
    }
}

impl Dialogue for OpenCode {
    fn begin(&mut self) -> Vec<Effect> {
        self.client.begin()
    }

    fn send_message(&mut self, message: &str) -> Vec<Effect> {
        let mut effects = if self.counted_tokens.is_none() {
            self.copy_new_messages(false).unwrap_or_default()
        } else {
            Vec::new()
        };
        self.polls_left = 30;
        effects.extend(self.client.send_message(message));
        effects
    }

    fn interrupt(&mut self) -> Vec<Effect> {
        self.client.interrupt()
    }

    fn on_output(&mut self, line: &Value) -> Vec<Effect> {
        self.polls_left = self.polls_left.max(4);
        if line["id"] != PROMPT {
            return self.client.on_output(line);
        }
        // The messages are copied before the line that ends the turn, because that line triggers a checkpoint of the session.
        let mut effects = self.copy_new_messages(false).unwrap_or_else(|error| {
            say("note", &format!("OpenCode did not export this turn: {error}. Until another turn ends, a resume will omit it."))
        });
        let result = json!({"stopReason": line["result"]["stopReason"]});
        effects
            .extend(self.client.on_output(&json!({"id": PROMPT, "result": result, "error": line["error"]})));
        effects
    }

    fn answer(&mut self, request: &Value, answers: &[String]) -> Vec<Effect> {
        self.client.answer(request, answers)
    }

    /// Errors are ignored here, because the copy is repeated at the end of the turn.
    fn tick(&mut self) -> Vec<Effect> {
        let mut effects = self.client.tick();
        let Some(id) = self.client.id.clone().filter(|_| self.client.open) else { return effects };
        if self.polls_left > 0 {
            self.polls_left -= 1;
            effects.extend(self.copy_new_messages(true).unwrap_or_default());
        }
        let status = &self.get("status").unwrap_or_default()[id];
        let until_ms = status.get("next").map(LenientJson::count);
        effects.push(Effect::Busy(if status["type"] == "retry" {
            Activity::Throttled { until_ms }
        } else {
            Activity::Working
        }));
        effects
    }
}
