//! Runs a preview's command inside its sandbox, and reports when the application answers or why it does not.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::process::{Child, Command, ExitCode, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use stratavore_settings::project::PreviewSettings;

use super::Plan;
use crate::isolation::say;
use crate::isolation::start_log::{Phase, StartLog};

const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// After this long, the log names the other ports on which the command listens.
const HINT_DELAY: Duration = Duration::from_secs(3);

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("the preview command could not be run: {0}")]
    Spawn(#[from] io::Error),
    #[error("the preview command exited ({0})")]
    Exited(ExitStatus),
    #[error("nothing listens on port {wanted}, but the application listens on port {found}")]
    WrongPort { wanted: u16, found: String },
    #[error("nothing listened on port {0} within {1}")]
    NotListening(u16, humantime::Duration),
    #[error("the application listens on port {0}, but did not answer an HTTP request within {1}")]
    NoAnswer(u16, humantime::Duration),
}

impl Failure {
    fn next_step(&self) -> &'static str {
        match self {
            Self::Exited(status) if status.success() => {
                "change `preview.command` in .stratavore.yaml so that the server stays in the foreground"
            }
            Self::Spawn(_) | Self::Exited(_) => {
                "read the log, then ask the agent to fix the application or `preview.command` in .stratavore.yaml"
            }
            Self::WrongPort { .. } => {
                "correct `preview.port` in .stratavore.yaml, or make the command listen on $PORT"
            }
            Self::NotListening(..) => {
                "check `preview.command` and `preview.port` in .stratavore.yaml; for a slow start, raise `preview.timeout`"
            }
            Self::NoAnswer(..) => {
                "read the log, and check that the server uses plain HTTP; for a slow start, raise `preview.timeout` in .stratavore.yaml"
            }
        }
    }
}

/// Returns only after a failure. The cluster kills a preview that is no longer needed.
pub(in crate::sessions) fn run(plan: &Plan, mut log: StartLog) -> ExitCode {
    for name in plan.settings.secrets.iter().filter(|name| std::env::var_os(name).is_none()) {
        log.note(format!("{name} is not set: a preview gets only project secrets that the base lists, and never a model key or git token"));
    }
    let failure = serve(&plan.settings, &mut log).map_or_else(|failure| failure, Failure::Exited);
    say(&failure.to_string());
    log.preview_failure = Some(match log.setup_failure.as_ref().filter(|_| log.preview_address.is_none()) {
        Some(setup) => (
            format!("{setup}, and then {failure}"),
            "read the log and fix the setup; if it needs a secret, also list that under `preview.secrets`"
                .into(),
        ),
        None => (failure.to_string(), failure.next_step().into()),
    });
    log.save();
    ExitCode::FAILURE
}

fn serve(settings: &PreviewSettings, log: &mut StartLog) -> Result<ExitStatus, Failure> {
    say(&format!("starting the application: {}", settings.command.replace('\n', "; ")));
    let ports_before = listening_ports();
    let mut child = Command::new("/bin/sh")
        .args(["-c", &settings.command])
        .env("PORT", settings.port.to_string())
        .envs([("BROWSER", "none"), ("PYTHONUNBUFFERED", "1")])
        .stdin(Stdio::piped())
        .spawn()?;
    // Several development servers exit at the end of their input, and `wait` would close it.
    let _input = child.stdin.take();
    let host = log.time(Phase::Application, |_| wait_for_answer(settings, &mut child, &ports_before))?;
    log.preview_address = Some((host, settings.port));
    log.current = None;
    log.is_complete = true;
    log.save();
    Ok(child.wait()?)
}

/// Returns the host name that the application accepts.
fn wait_for_answer(
    settings: &PreviewSettings,
    child: &mut Child,
    ports_before: &BTreeSet<u16>,
) -> Result<String, Failure> {
    let began = Instant::now();
    let mut has_hinted = false;
    while let Some(left) = settings.timeout().checked_sub(began.elapsed()) {
        if let Some(status) = child.try_wait()? {
            return Err(Failure::Exited(status));
        }
        if let Some(host) = accepted_host(settings, |host| request_status(host, settings.port, left)) {
            return Ok(host.into());
        }
        // A command can start an API server first and the front end later, so another port is not yet a failure.
        if !has_hinted
            && began.elapsed() > HINT_DELAY
            && let hint @ Failure::WrongPort { .. } = diagnose(settings, ports_before)
        {
            say(&format!("still waiting: {hint}"));
            has_hinted = true;
        }
        std::thread::sleep(POLL_INTERVAL + (began.elapsed() / 100).min(HINT_DELAY));
    }
    Err(diagnose(settings, ports_before))
}

/// `None` while the application does not answer. Any status counts, because the reviewer should see its own error page.
fn accepted_host(settings: &PreviewSettings, status_of: impl Fn(&str) -> Option<u16>) -> Option<&str> {
    const ADDRESS: &str = "127.0.0.1";
    // Django refuses an unknown host with 400, and Vite and Rails with 403.
    let is_refusal = |status| matches!(status, 400 | 403);
    let host = settings.host.as_deref().unwrap_or("localhost");
    let needs_address = is_refusal(status_of(host)?)
        && settings.host.is_none()
        && status_of(ADDRESS).is_some_and(|status| !is_refusal(status));
    Some(if needs_address { ADDRESS } else { host })
}

fn request_status(host: &str, port: u16, timeout: Duration) -> Option<u16> {
    let loopback: [SocketAddr; 2] = [(Ipv4Addr::LOCALHOST, port).into(), (Ipv6Addr::LOCALHOST, port).into()];
    let mut stream = TcpStream::connect(&loopback[..]).ok()?;
    stream.set_read_timeout(Some(timeout)).ok()?;
    stream
        .write_all(format!("HEAD / HTTP/1.1\r\nHost: {host}:{port}\r\nConnection: close\r\n\r\n").as_bytes())
        .ok()?;
    let mut beginning = [0; "HTTP/1.1 200".len()];
    stream.read_exact(&mut beginning).ok()?;
    // Some servers log a traceback if the rest is not read.
    stream.set_read_timeout(Some(POLL_INTERVAL)).ok()?;
    io::copy(&mut stream.take(1 << 16), &mut io::sink()).ok();
    str::from_utf8(&beginning).ok()?.strip_prefix("HTTP/")?.split_once(' ')?.1.parse().ok()
}

fn diagnose(settings: &PreviewSettings, ports_before: &BTreeSet<u16>) -> Failure {
    let ports = listening_ports();
    let found = Vec::from_iter(ports.difference(ports_before).map(u16::to_string));
    if ports.contains(&settings.port) {
        Failure::NoAnswer(settings.port, settings.timeout().into())
    } else if found.is_empty() {
        Failure::NotListening(settings.port, settings.timeout().into())
    } else {
        Failure::WrongPort { wanted: settings.port, found: found.join(", ") }
    }
}

/// The TCP ports that are open in this network namespace.
fn listening_ports() -> BTreeSet<u16> {
    const LISTEN: &str = "0A";
    let port_of = |line: &str| {
        let mut columns = line.split_whitespace();
        let (_, port) = columns.nth(1)?.rsplit_once(':')?;
        u16::from_str_radix(port, 16).ok().filter(|_| columns.nth(1) == Some(LISTEN))
    };
    let tables =
        ["/proc/net/tcp", "/proc/net/tcp6"].map(|path| std::fs::read_to_string(path).unwrap_or_default());
    tables.iter().flat_map(|table| table.lines()).filter_map(port_of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_replaces_only_a_refused_default_host() {
        for (configured, by_name, by_address, expected) in [
            (None, None, 200, None),
            (None, Some(500), 200, Some("localhost")),
            (None, Some(400), 302, Some("127.0.0.1")),
            (None, Some(403), 403, Some("localhost")),
            (Some("shop.test"), Some(403), 200, Some("shop.test")),
        ] {
            let settings = PreviewSettings { host: configured.map(Into::into), ..Default::default() };
            let status_of = |host: &str| if host == "127.0.0.1" { Some(by_address) } else { by_name };
            assert_eq!(accepted_host(&settings, status_of), expected);
        }
    }
}
