//! A fake SMTP server for notification tests. It offers a login without TLS, and records every mail.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use data_encoding::{BASE64, BASE64_MIME};

use super::{Shared, server};
use crate::eventually::{SOON, eventually};

#[derive(Debug, Clone)]
pub struct Mail {
    pub recipients: Vec<String>,
    /// The header lines, with continuation lines joined.
    pub headers: Vec<String>,
    /// Decoded, with `\n` as the end of a line.
    pub body: String,
    pub was_accepted: bool,
}

impl Mail {
    fn read(recipients: Vec<String>, lines: &[String], was_accepted: bool) -> Self {
        let text =
            lines.iter().map(|line| line.strip_prefix('.').unwrap_or(line)).collect::<Vec<_>>().join("\n");
        let (head, body) = text.split_once("\n\n").unwrap_or((&text, ""));
        let body = if head.contains("Encoding: base64") {
            BASE64_MIME.decode(body.as_bytes()).unwrap_or_default()
        } else if head.contains("Encoding: quoted-printable") {
            let body = body.replace("=\n", "");
            let mut pieces = body.split('=');
            let first = pieces.next().unwrap_or_default().bytes();
            let decode = |piece: &str| {
                let byte = piece.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok());
                byte.into_iter().chain(piece.bytes().skip(2)).collect::<Vec<_>>()
            };
            first.chain(pieces.flat_map(decode)).collect()
        } else {
            body.into()
        };
        let headers = head.replace("\n ", " ").lines().map(str::to_owned).collect();
        Self { recipients, headers, body: String::from_utf8_lossy(&body).replace("\r\n", "\n"), was_accepted }
    }

    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }
}

#[derive(Debug, Default)]
struct Spool {
    /// If set, the server reads each mail and then rejects it with a temporary error.
    is_full: bool,
    mails: Vec<Mail>,
}

#[derive(Debug)]
pub struct MailServer {
    pub url: String,
    spool: Shared<Spool>,
}

fn converse(spool: &Shared<Spool>, mut stream: &TcpStream) -> std::io::Result<()> {
    let login = BASE64.encode(format!("\0{}\0{}", MailServer::LOGIN, MailServer::PASSWORD).as_bytes());
    let (mut lines, mut recipients) = (BufReader::new(stream).lines().map_while(Result::ok), Vec::new());
    stream.write_all(b"220 ready\r\n")?;
    while let Some(line) = lines.next() {
        let answer = match line.get(..4).unwrap_or_default() {
            "EHLO" => "250-hello\r\n250 AUTH PLAIN",
            "AUTH" if line.ends_with(&login) => "235 welcome",
            "AUTH" => "535 words-of-the-server",
            "RCPT" => {
                recipients.push(line);
                "250 ok"
            }
            "DATA" => {
                stream.write_all(b"354 go on\r\n")?;
                let data: Vec<_> = lines.by_ref().take_while(|line| line != ".").collect();
                let mut spool = spool.lock();
                let accepts = !spool.is_full;
                spool.mails.push(Mail::read(std::mem::take(&mut recipients), &data, accepts));
                if accepts { "250 queued" } else { "452 words-of-the-server" }
            }
            "QUIT" => return stream.write_all(b"221 bye\r\n"),
            _ => "250 ok",
        };
        stream.write_all(format!("{answer}\r\n").as_bytes())?;
    }
    Ok(())
}

impl MailServer {
    pub const LOGIN: &str = "farm";
    /// A made-up password.
    pub const PASSWORD: &str = "made-up-mail-password";

    #[must_use]
    pub fn start() -> Self {
        let spool = Shared::<Spool>::default();
        let shared = spool.clone();
        let port = server::accept(move |stream| drop(converse(&shared, &stream)));
        Self { url: format!("smtp://127.0.0.1:{port}?tls=none"), spool }
    }

    /// Returns the CLI arguments that add this server as a notification channel. The CLI reads the password from stdin.
    #[must_use]
    pub fn add_arguments(&self) -> Vec<&str> {
        vec![
            "notify",
            "add",
            "email",
            "--to",
            "you@example.invalid",
            "--login",
            Self::LOGIN,
            "--url",
            &self.url,
        ]
    }

    pub fn set_full(&self, is_full: bool) {
        self.spool.lock().is_full = is_full;
    }

    /// Returns all received mails, including rejected ones.
    #[must_use]
    pub fn mails(&self) -> Vec<Mail> {
        self.spool.lock().mails.clone()
    }

    /// Waits for the first accepted mail whose body contains `words`.
    #[track_caller]
    pub fn accepted(&self, words: &str) -> Mail {
        eventually(&format!("a mail with {words:?}"), SOON * 3, || {
            let mails = self.mails();
            mails
                .iter()
                .find(|mail| mail.was_accepted && mail.body.contains(words))
                .cloned()
                .ok_or_else(|| format!("{mails:#?}"))
        })
    }
}
