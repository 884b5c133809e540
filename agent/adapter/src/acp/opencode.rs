//! What OpenCode needs beyond ACP. It stores its conversation in SQLite, so we copy each message into our transcript and import them
//! into a new database at each start. They come from the HTTP server that `opencode acp` runs anyway: `opencode export` costs two
//! seconds each time. That server also reports retries, and the tokens of all steps where ACP reports only the last.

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
use crate::reader::{Tokens, grown};
use crate::said::Loose;
use crate::{Activity, Error, Result, Start, files, run};

pub(super) struct OpenCode {
    client: Client,
    port: u16,
    authorization: String,
    /// The id of the last message that the transcript has.
    copied: Value,
    /// The total at the last poll; none before the first.
    counted: Option<Tokens>,
    /// Remaining polls for new messages: OpenCode stores a message a moment after announcing it.
    looks: u8,
}

pub(super) fn prepare(
    start: &Start,
    host: &Host,
    launch: &mut Launch,
    mut client: Client,
) -> Result<OpenCode> {
    let program = start.command.first().cloned().unwrap_or_default();
    let cannot = |why| Error::Program { program: program.clone(), why };
    let mut random = [0; 16];
    getrandom::fill(&mut random).map_err(|error| cannot(io::Error::other(error.to_string())))?;
    // Without a password the server would accept requests from any user on the host.
    let password =
        (host.env)("OPENCODE_SERVER_PASSWORD").unwrap_or_else(|| data_encoding::HEXLOWER.encode(&random));
    let user = (host.env)("OPENCODE_SERVER_USERNAME").unwrap_or_else(|| "opencode".into());
    let authorization = data_encoding::BASE64.encode(format!("{user}:{password}").as_bytes());
    launch.env.extend([
        ("OPENCODE_SERVER_PASSWORD", password),
        ("OPENCODE_DB", files::shown(&start.dir, "run/opencode.db")),
        ("OPENCODE_DISABLE_AUTOUPDATE", "1".into()),
    ]);
    let mut own = Grammar { switches: "", texts: "", lists: "" }.parse(&start.command);
    let port = match own.take_value("--port").and_then(|port| port.parse().ok()) {
        Some(port @ 1..) => port,
        _ => TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .and_then(|free| free.local_addr())
            .map_err(cannot)?
            .port(),
    };
    launch.arguments = own.words.clone();
    launch.add(own.typed().chain(["--port", &port.to_string()]));

    let file = start.dir.join("run/opencode.json");
    let copied = assemble(&start.dir, client.id.as_deref(), &file).map_err(files::failed("write", &file))?;
    if !copied.is_null() {
        let mut import = Command::new(&program);
        import.arg("import").arg(&file).envs(launch.env.clone());
        // Starting from scratch would discard a conversation that another attempt or host can load.
        run::output(&mut import).map_err(cannot)?.ok_or_else(|| {
            Error::Invalid(format!(
                "OpenCode cannot load the conversation. `opencode import {}` on this host says why",
                file.display()
            ))
        })?;
        client.may_load = true;
    }
    std::fs::remove_file(&file).ok();
    Ok(OpenCode { client, port, authorization, copied, counted: None, looks: 0 })
}

/// Writes what `opencode export` would, and gives the id of the last message.
fn assemble(dir: &Path, id: Option<&str>, file: &Path) -> io::Result<Value> {
    let mut out = BufWriter::new(File::create(file)?);
    let (mut info, mut last) = (Value::Null, Value::Null);
    write!(out, "{{\"messages\":[")?;
    let ours = |line: &Value| line["type"] == "opencode" && line["info"]["id"].as_str() == id;
    for mut line in files::records(&dir.join(TRANSCRIPT)).filter(ours) {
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
        let head = format!("GET /session/{path} HTTP/1.0\r\nhost: 127.0.0.1:{}", self.port);
        stream
            .write_all(format!("{head}\r\nauthorization: Basic {}\r\n\r\n", self.authorization).as_bytes())?;
        let mut answer = BufReader::new(stream);
        let mut lines = (&mut answer).lines();
        let status = lines.next().transpose()?.unwrap_or_default();
        if status.split(' ').nth(1) != Some("200") {
            return Err(io::Error::other(format!("its server answers {status:?}")));
        }
        while lines.next().transpose()?.is_some_and(|line| !line.is_empty()) {}
        Ok(serde::Deserialize::deserialize(&mut serde_json::Deserializer::from_reader(answer))?)
    }

    /// Records the messages and tokens that are new. Within a turn only messages that will not change any more.
    fn copy(&mut self, in_turn: bool) -> io::Result<Vec<Effect>> {
        let id = self.client.id.clone().unwrap_or_default();
        let mut limit = 3;
        let (messages, known) = loop {
            let messages = self.get(&format!("{id}/message?limit={limit}"))?;
            let known = messages.list().iter().position(|message| message["info"]["id"] == self.copied);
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
            let of = |path| session["tokens"].pointer(path).map_or(0, Loose::count);
            grown(
                sum,
                [0; 3],
                [of("/input"), of("/output") + of("/reasoning"), of("/cache/read") + of("/cache/write")],
            )
        });
        let mut effects = Vec::new();
        for message in new {
            self.copied = message["info"]["id"].clone();
            effects.push(record(json!({"type": "opencode", "info": info, "message": message})));
        }
        if let Some(before) = self.counted.replace(total).filter(|before| *before != total) {
            effects.push(record(json!({"type": "usage", "tokens": grown([0; 3], before, total)})));
        }
        Ok(effects)
    }
}

impl Dialogue for OpenCode {
    fn begin(&mut self) -> Vec<Effect> {
        self.client.begin()
    }

    fn tell(&mut self, message: &str) -> Vec<Effect> {
        let mut effects =
            if self.counted.is_none() { self.copy(false).unwrap_or_default() } else { Vec::new() };
        self.looks = 30;
        effects.extend(self.client.tell(message));
        effects
    }

    fn interrupt(&mut self) -> Vec<Effect> {
        self.client.interrupt()
    }

    fn hear(&mut self, line: &Value) -> Vec<Effect> {
        self.looks = self.looks.max(4);
        if line["id"] != PROMPT {
            return self.client.hear(line);
        }
        // Before the line that ends the turn: a checkpoint follows that one.
        let mut effects = self.copy(false).unwrap_or_else(|error| {
            say("note", &format!("OpenCode did not hand out this turn: {error}. A resume lacks it until another turn has ended."))
        });
        let result = json!({"stopReason": line["result"]["stopReason"]});
        effects.extend(self.client.hear(&json!({"id": PROMPT, "result": result, "error": line["error"]})));
        effects
    }

    fn answer(&mut self, request: &Value, answers: &[String]) -> Vec<Effect> {
        self.client.answer(request, answers)
    }

    /// What fails here is tried again at the end of the turn.
    fn tick(&mut self) -> Vec<Effect> {
        let mut effects = self.client.tick();
        let Some(id) = self.client.id.clone().filter(|_| self.client.open) else { return effects };
        if self.looks > 0 {
            self.looks -= 1;
            effects.extend(self.copy(true).unwrap_or_default());
        }
        let status = &self.get("status").unwrap_or_default()[id];
        let until_ms = status.get("next").map(Loose::count);
        effects.push(Effect::Busy(if status["type"] == "retry" {
            Activity::Throttled { until_ms }
        } else {
            Activity::Working
        }));
        effects
    }
}
