//! Tests the proxy between a mock program and a mock provider, both on loopback.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use stratavore_proto::v1::{Allowance, SpendingTerms, Usage};
use tokio_util::sync::CancellationToken;

use super::*;

const BODY: &str = r#"{"model": "m",  "max_tokens": 1000, "stream": true, "novel": [1.50]}"#;
const ESTIMATE: u64 = BODY.len().div_ceil(4) as u64;
const STREAM: &str = "200 OK\r\ncontent-type: text/event-stream";
const START: &str = "data: {\"type\":\"message_start\",\"message\":{\"usage\":{\"input_tokens\":70,\"output_tokens\":1}}}\n\n";
const END: &str = "data: {\"usage\":{\"output_tokens\":5}}\n\ndata: {\"type\":\"message_stop\"}\n\n";
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn variables(pairs: &[(&str, &str)]) -> Variables {
    pairs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
}

#[track_caller]
fn eventually<T>(mut probe: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(found) = probe() {
            return found;
        }
        assert!(began.elapsed() < TIMEOUT);
        std::thread::sleep(Duration::from_millis(5));
    }
}

struct Host {
    _runtime: tokio::runtime::Runtime,
    _files: tempfile::TempDir,
    dir: Dir,
    provider: TcpListener,
    env: Variables,
    reporter: Reporter,
}

impl Host {
    fn new() -> Self {
        Self::with(|_| Variables::new())
    }

    /// Like `new`, with more environment variables, which `more` builds from the mock provider's address.
    fn with(more: impl FnOnce(std::net::SocketAddr) -> Variables) -> Self {
        let (files, runtime) = (tempfile::tempdir().unwrap(), tokio::runtime::Runtime::new().unwrap());
        let (dir, provider) = (Dir(files.path().into()), TcpListener::bind("127.0.0.1:0").unwrap());
        provider.set_nonblocking(true).unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let url = format!("http://{}/base/", provider.local_addr().unwrap());
        let (mut env, none) =
            (variables(&[("ANTHROPIC_BASE_URL", &url), ("ANTHROPIC_API_KEY", "made-up")]), Variables::new());
        env.extend(more(provider.local_addr().unwrap()));
        let mut route = Route::new("s", Default::default(), "p", "h").unwrap();
        route.choose_endpoints(Some(Provider::ANTHROPIC), &env, &none, Some(&none));
        route.apply("one", listener.local_addr().unwrap().port(), &mut env, &none).unwrap();
        ["one", "other"].iter().for_each(|name| dir.save_route(name, &route).unwrap());
        runtime.spawn(serve::serve(
            listener,
            dir.clone(),
            |dir, name| match ["over", "frozen"].map(|file| dir.runner_dir(name).join(file).exists()) {
                [true, _] => Life::Over,
                [_, true] => Life::Frozen,
                _ => Life::Running,
            },
            CancellationToken::new(),
        ));
        Self {
            _runtime: runtime,
            _files: files,
            reporter: Reporter::new(&dir, "one").unwrap(),
            dir,
            provider,
            env,
        }
    }

    /// Sends a request as the program. It uses HTTP/1.0, so the response is not chunked.
    fn ask(&self) -> TcpStream {
        self.ask_for("messages?beta=true")
    }

    fn ask_for(&self, what: &str) -> TcpStream {
        let (address, path) = self.env["ANTHROPIC_BASE_URL"]["http://".len()..].split_once('/').unwrap();
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let headers = format!(
            "x-api-key: {}\r\nx-novel: 1\r\ncontent-length: {}",
            self.env["ANTHROPIC_API_KEY"],
            BODY.len()
        );
        stream
            .write_all(format!("POST /{path}/v1/{what} HTTP/1.0\r\n{headers}\r\n\r\n{BODY}").as_bytes())
            .unwrap();
        stream
    }

    /// Accepts the next request as the provider, and starts the response. The response ends when the stream is dropped.
    fn answer(&self, head: &str, body: &str) -> (TcpStream, String) {
        let (mut stream, _) = eventually(|| self.provider.accept().ok());
        let request = read_until(&stream, BODY);
        stream.write_all(format!("HTTP/1.1 {head}\r\nconnection: close\r\n\r\n{body}").as_bytes()).unwrap();
        (stream, request)
    }

    fn grant(&mut self, amount: u64, until_ms: u64, recalled: bool) {
        self.reporter.build_report(false).unwrap();
        let allowances = vec![Allowance { usd: false, amount, until_ms, recalled }];
        self.reporter.apply_reply(SpendingTerms { known: true, allowances, ..Default::default() }).unwrap();
    }

    #[track_caller]
    fn assert_request_waits(&self) {
        eventually(|| self.dir.waiting("one"));
        assert!(self.provider.accept().is_err());
    }
}

fn read_until(mut stream: impl Read, end: &str) -> String {
    let (mut text, mut byte) = (String::new(), [0]);
    let began = Instant::now();
    while !text.ends_with(end) && stream.read_exact(&mut byte).is_ok() {
        // The stream's own timeout never strikes while the proxy sends pings.
        assert!(began.elapsed() < TIMEOUT, "no {end:?} after {text:?}");
        text.push(byte[0].into());
    }
    text
}

/// The reported input tokens and output tokens, and whether they are estimated.
fn totals(dir: &Dir, runner: &str) -> Vec<(u64, u64, bool)> {
    let totals = Reporter::new(dir, runner).unwrap().build_report(false).unwrap().totals;
    totals
        .into_iter()
        .map(|it| (it.usage.unwrap().input, it.usage.unwrap().output, it.item.unwrap().estimated))
        .collect()
}

#[test]
fn s9_the_estimate_is_saved_before_the_request_is_sent_and_the_exact_usage_before_the_response_ends() {
    let host = Host::new();
    // Copies the files to another runner, and so reports what a proxy that was killed now would leave behind.
    let usage_if_killed = || {
        for file in host.dir.runner_dir("one").read_dir().unwrap().flatten() {
            std::fs::copy(file.path(), host.dir.runner_dir("other").join(file.file_name())).unwrap();
        }
        totals(&host.dir, "other")
    };
    let program = host.ask();
    let (mut provider, request) = host.answer(&format!("{STREAM}\r\nx-other: 2"), "");
    assert!(
        ["POST /base/v1/messages?beta=true ", "x-api-key: made-up\r", "x-novel: 1", BODY]
            .iter()
            .all(|part| request.contains(part)),
        "{request}"
    );
    assert_eq!((usage_if_killed(), totals(&host.dir, "one")), (vec![(ESTIMATE, 0, true)], vec![]));
    assert!(read_until(&program, "\r\n\r\n").contains("x-other: 2"));
    for (part, wanted) in [(START, (70, 1, true)), (END, (70, 5, false))] {
        provider.write_all(part.as_bytes()).unwrap();
        assert_eq!((read_until(&program, part).as_str(), usage_if_killed()), (part, vec![wanted]));
    }
    for input in [0, 70] {
        record_estimated_usage(&host.dir, "one", "m", Usage { input: input * 2, ..Usage::default() })
            .unwrap();
    }
    assert_eq!(
        totals(&host.dir, "one"),
        [(70, 5, false)],
        "usage in the transcript is not counted a second time"
    );
}

#[test]
fn an_unusual_response_is_relayed_or_explained_and_charged_only_if_a_model_answered() {
    let whole = "{\n\"usage\": {\"input_tokens\": 3,\n\"output_tokens\": 4}}";
    for (head, body, status, expected_text, charged) in [
        ("200 OK", whole, "200", whole, Some((3, 4, false))),
        ("200 OK", "{}", "200", "{}", Some((ESTIMATE, 0, true))),
        (STREAM, START, "200", START, Some((70, 1, true))),
        ("200 OK\r\ncontent-type: text/html", "<p>", "402", "a web page", None),
        ("307 Moved\r\nlocation: /elsewhere", "", "402", "a redirect", None),
        ("401 No", "made-up is wrong", "402", "refuses the key ANTHROPIC_API_KEY:", None),
        ("429 No", "some time", "429", "some time", None),
        ("529 No\r\nretry-after: 600", "busy", "529", "busy", None),
        (STREAM, "data: {\"type\":\"response.failed\"}\n\n", "200", "failed", None),
        ("503 No\r\ncontent-type: text/html", "<p>", "503", "<p>", None),
    ] {
        let host = Host::new();
        let program = host.ask();
        host.answer(head, body);
        let answer = read_until(&program, "\0");
        assert!(
            answer[9..].starts_with(status) && answer.contains(expected_text) && !answer.contains("made-up"),
            "{answer}"
        );
        assert_eq!(totals(&host.dir, "one"), Vec::from_iter(charged), "{head}");
    }
}

#[test]
fn a_request_with_a_wrong_secret_or_key_is_not_forwarded() {
    for (name, part, status) in
        [("ANTHROPIC_BASE_URL", "one_", " 404 "), ("ANTHROPIC_API_KEY", route::ENCRYPTED_KEY_PREFIX, " 402 ")]
    {
        let mut host = Host::new();
        host.env.insert(name.into(), host.env[name].replace(part, &format!("{part}AAAA")));
        assert!(read_until(host.ask(), "\n").contains(status) && host.provider.accept().is_err());
    }
}

#[test]
fn s8_no_request_is_forwarded_after_the_deadline_not_even_a_waiting_one() {
    let mut host = Host::new();
    host.grant(0, u64::MAX, false);
    let waiting = host.ask();
    host.assert_request_waits();
    std::fs::write(host.dir.runner_dir("one").join("over"), "").unwrap();
    assert!(read_until(&waiting, "has ended").ends_with("has ended"));
    host.grant(1_000_000, u64::MAX, false);
    for program in [host.ask(), host.ask_for("messages/count_tokens")] {
        assert!(read_until(&program, "has ended").ends_with("has ended"));
    }
    assert!(host.provider.accept().is_err() && totals(&host.dir, "one").is_empty());
}

#[test]
fn s8_the_request_of_a_frozen_runner_waits_for_its_thaw() {
    let mut host = Host::new();
    host.grant(0, u64::MAX, false);
    let _waiting = host.ask();
    host.assert_request_waits();
    let frozen = host.dir.runner_dir("one").join("frozen");
    std::fs::write(&frozen, "").unwrap();
    // An admission that has begun before the freeze finds no grant.
    std::thread::sleep(Duration::from_secs(1));
    host.grant(1_000_000, u64::MAX, false);
    std::thread::sleep(Duration::from_secs(1));
    assert!(host.provider.accept().is_err());
    std::fs::remove_file(frozen).unwrap();
    host.answer(STREAM, END);
}

#[test]
fn s10_a_request_needs_a_grant_that_is_large_enough_unexpired_and_not_returned() {
    for (amount, until_ms, recalled) in
        [(ESTIMATE - 1, u64::MAX, false), (9999, 0, false), (9999, u64::MAX, true)]
    {
        let mut host = Host::new();
        host.grant(amount, until_ms, recalled);
        assert_eq!(host.reporter.build_report(false).unwrap().ask.is_some(), recalled);
        let _first = host.ask();
        host.assert_request_waits();
        assert_eq!(host.reporter.build_report(false).unwrap().ask.unwrap().next.unwrap().tokens, ESTIMATE);
        host.grant(500, u64::MAX, false);
        let (mut running, _) = host.answer(STREAM, START);
        let second = host.ask();
        host.assert_request_waits();
        running.write_all(END.as_bytes()).unwrap();
        host.answer(STREAM, END);
        assert!(
            read_until(&second, END).ends_with(END),
            "the second request proceeds once the first has used less than it reserved"
        );
    }
}

#[test]
fn s10_a_request_that_cannot_be_counted_is_sent_only_without_a_budget() {
    let mut host = Host::new();
    let is_sent = |host: &Host, path| {
        let program = host.ask_for(path);
        host.answer("200 OK", "{}");
        read_until(&program, "{}").starts_with("HTTP/1.0 200")
    };
    assert!(is_sent(&host, "messages/batches"));
    host.grant(1_000_000, u64::MAX, false);
    for path in ["messages/batches", "images/generations", "audio/speech", "novel"] {
        let answer = read_until(host.ask_for(path), "\0");
        assert!(answer.contains(" 402 ") && answer.contains("cannot be counted"), "{answer}");
        assert!(host.provider.accept().is_err(), "{path}");
    }
    assert!(is_sent(&host, "messages/count_tokens"));
    assert!(host.dir.last_error("one").is_none() && totals(&host.dir, "one").is_empty());
}

#[test]
fn a_frozen_proxy_blocks_no_report_and_keeps_the_grants_that_it_may_be_using() {
    let mut host = Host::new();
    host.grant(9999, u64::MAX, true);
    let frozen = files::lock(&host.dir.runner_dir("one")).unwrap();
    assert_eq!(host.reporter.build_report(false).unwrap().ask, None);
    drop(frozen);
    assert!(host.reporter.build_report(false).unwrap().ask.is_some());
}

#[test]
fn a_waiting_request_is_pinged_and_a_disconnected_one_leaves_the_queue() {
    let mut host = Host::new();
    host.grant(0, u64::MAX, false);
    let impatient = host.ask();
    host.assert_request_waits();
    drop(impatient);
    eventually(|| host.dir.waiting("one").is_none().then_some(()));
    let patient = host.ask();
    assert!(BufReader::new(&patient).lines().any(|line| line.unwrap() == "event: ping"));
    host.grant(9999, u64::MAX, false);
    host.answer(STREAM, END);
    assert!(read_until(&patient, END).ends_with(END) && host.provider.accept().is_err());
}

#[test]
fn a_429_with_retry_after_is_retried_and_not_passed_on() {
    let (host, began) = (Host::new(), Instant::now());
    let program = host.ask();
    host.answer("429 No\r\nretry-after: 2", "");
    host.answer(STREAM, &[START, END].concat());
    assert!(
        began.elapsed() >= Duration::from_secs(2) && read_until(&program, END).starts_with("HTTP/1.0 200")
    );
    assert_eq!(totals(&host.dir, "one"), [(70, 5, false)]);
}

#[tokio::test]
async fn requests_pass_the_gate_one_at_a_time() {
    let (gate, began) = (serve::Gate::default(), Instant::now());
    tokio::join!(gate.wait_for_turn(), gate.wait_for_turn(), gate.wait_for_turn());
    assert!(began.elapsed() >= Duration::from_millis(300));
}

#[test]
fn https_uses_the_sessions_https_proxy_and_reaches_only_trusted_servers() {
    for (is_trusted, is_ca) in [(true, false), (true, true), (false, false), (false, true)] {
        let [own, other] = [(); 2].map(|()| {
            let mut params = rcgen::CertificateParams::new(["localhost".into()]).unwrap();
            if is_ca {
                params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
            }
            let signing_key = rcgen::KeyPair::generate().unwrap();
            rcgen::CertifiedKey { cert: params.self_signed(&signing_key).unwrap(), signing_key }
        });
        let roots = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&roots, if is_trusted { &own } else { &other }.cert.pem()).unwrap();
        let host = Host::with(|address| {
            variables(&[
                ("ANTHROPIC_BASE_URL", &format!("https://localhost:{}", address.port())),
                ("HTTPS_PROXY", &format!("http://{address}")),
                ("NODE_EXTRA_CA_CERTS", roots.path().to_str().unwrap()),
            ])
        });
        assert_eq!(host.env["NO_PROXY"], "127.0.0.1");
        let program = host.ask();
        let (mut tunnel, _) = eventually(|| host.provider.accept().ok());
        assert!(read_until(&tunnel, "\r\n\r\n").starts_with("CONNECT localhost:"));
        tunnel.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
        let key = own.signing_key.serialize_der().try_into().unwrap();
        let config =
            rustls::ServerConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into())
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_no_client_auth()
                .with_single_cert(vec![own.cert.der().clone()], key);
        let mut tls =
            rustls::StreamOwned::new(rustls::ServerConnection::new(config.unwrap().into()).unwrap(), tunnel);
        assert_eq!(read_until(&mut tls, BODY).contains("x-api-key: made-up"), is_trusted);
        write!(tls, "HTTP/1.1 {STREAM}\r\n\r\n{START}{END}").ok();
        assert!(read_until(&program, END).contains(if is_trusted { END } else { "certificate" }));
        assert_eq!(totals(&host.dir, "one"), Vec::from_iter(is_trusted.then_some((70, 5, false))));
    }
}

#[test]
fn a_connection_that_closes_without_an_answer_costs_nothing() {
    let host = Host::new();
    let program = host.ask();
    read_until(eventually(|| host.provider.accept().ok()).0, BODY);
    assert!(read_until(&program, "\n").contains(" 502 ") && totals(&host.dir, "one").is_empty());
}

#[test]
fn a_broken_stream_is_charged_by_its_text_even_if_the_proxy_is_killed() {
    let host = Host::new();
    let delta =
        format!("data: {{\"delta\":{{\"type\":\"text_delta\",\"text\":\"{}\"}}}}\n\n", "a".repeat(4000));
    let program = host.ask();
    let _provider = host.answer(STREAM, &[START, &delta].concat());
    read_until(&program, &delta);
    for file in host.dir.runner_dir("one").read_dir().unwrap().flatten() {
        std::fs::copy(file.path(), host.dir.runner_dir("other").join(file.file_name())).unwrap();
    }
    assert_eq!(totals(&host.dir, "other"), [(70, 1000, true)]);
}

#[test]
fn on_a_cloud_the_transcript_counts_besides_the_requests_of_tools() {
    let host = Host::with(|_| variables(&[("CLAUDE_CODE_USE_FOUNDRY", "1")]));
    record_estimated_usage(&host.dir, "one", "m", Usage::default()).unwrap();
    let tool = host.ask();
    host.answer(STREAM, &[START, END].concat());
    read_until(&tool, END);
    let usage = Usage { input: 2000, cache_write: 900, ..Usage::default() };
    assert_eq!(
        [(); 2].map(|()| record_estimated_usage(&host.dir, "one", "m", usage).unwrap()),
        [true, false]
    );
    let totals = Reporter::new(&host.dir, "one").unwrap().build_report(false).unwrap().totals;
    let counts: Vec<_> =
        totals.iter().map(|total| total.usage.map(|it| (it.input, it.cache_write))).collect();
    assert_eq!(counts, [Some((70, 0)), Some((2000, 900))]);
}

#[test]
fn a_request_is_charged_to_the_login_that_it_really_uses() {
    let token = "Bearer sk-ant-oat01-made-up";
    for (login, (header, value), is_routes_key, expected) in [
        ("CLAUDE_CODE_OAUTH_TOKEN", ("authorization", token), false, ("CLAUDE_CODE_OAUTH_TOKEN", true)),
        ("NONE", ("authorization", token), false, ("login@h", true)),
        ("ANTHROPIC_FEDERATION_RULE_ID", ("authorization", token), false, ("login@h", false)),
        ("ANTHROPIC_AUTH_TOKEN", ("authorization", token), true, ("ANTHROPIC_AUTH_TOKEN", false)),
        ("ANTHROPIC_API_KEY", ("x-api-key", "the repository's"), false, ("program", false)),
    ] {
        let (mut route, none) = (Route::new("s", Default::default(), "p", "h").unwrap(), Variables::new());
        route.choose_endpoints(Some(Provider::ANTHROPIC), &variables(&[(login, "x")]), &none, Some(&none));
        let headers = http::HeaderMap::from_iter([(header.parse().unwrap(), value.parse().unwrap())]);
        let item = upstream::payment(&headers, &route.endpoints["anthropic"], is_routes_key, false);
        assert_eq!((item.account.split(':').next().unwrap(), item.subscription), expected);
    }
    let explicit = variables(&[("CLAUDE_CODE_OAUTH_TOKEN", "x")]);
    let mut env = variables(&[("ANTHROPIC_API_KEY", "stored"), ("CLAUDE_CODE_OAUTH_TOKEN", "x")]);
    drop_overridden_logins(&mut env, &explicit);
    assert_eq!(env, explicit);
}
