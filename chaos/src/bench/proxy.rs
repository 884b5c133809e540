//! Measures the latency and memory overhead of the proxy through which coding agents reach their model provider. One
//! thread acts as both the coding agent and the provider.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use stratavore_chaos::farm::Plan;
use stratavore_chaos::processes::{cpu_time, memory_kib};
use stratavore_chaos::samples::Samples;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};

use crate::bench::Figure;

const STREAMS: u32 = 1000;
const CHUNKS: u32 = 20;
const CHUNK: &[u8] =
    b"event: content_block_delta\ndata: {\"delta\":{\"type\":\"text_delta\",\"text\":\"word\"}}\n\n";

fn pass(mut from: &TcpStream, bytes: &[u8], to: &TcpStream) {
    from.write_all(bytes).expect("send");
    read_until(to, b"}\n\n");
}

fn read_until(mut stream: &TcpStream, end: &[u8]) {
    let (mut all, mut buffer) = (Vec::new(), [0; 16_384]);
    while !all.ends_with(end) {
        let length = stream.read(&mut buffer).expect("receive");
        assert!(length > 0, "{}", String::from_utf8_lossy(&all));
        all.extend_from_slice(&buffer[..length]);
    }
}

/// The address to connect to, and a request as large as Claude Code's first.
fn request<'a>(url: &'a str, key: &str, version: &str) -> (&'a str, String) {
    let (address, path) = url.trim_start_matches("http://").split_once('/').expect("a path");
    let body = format!("{{\"model\":\"m\",\"stream\":true,\"system\":\"{}\"}}", "word ".repeat(10_000));
    let request = format!(
        "POST /{path}/messages HTTP/{version}\r\nhost: {address}\r\nx-api-key: {key}\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    (address, request)
}

/// Opens streaming requests. Returns both ends of each connection, and the median time to the first chunk.
fn open(url: &str, key: &str, provider: &TcpListener) -> (Vec<[TcpStream; 2]>, f64) {
    let (address, request) = request(url, key, "1.0");
    let answer = [b"HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n\r\n", CHUNK].concat();
    let (mut streams, mut samples) = (Vec::new(), Samples::default());
    for _ in 0..STREAMS {
        let mut client = TcpStream::connect(address).expect("connect");
        client.set_read_timeout(Some(TIMEOUT)).expect("set a timeout");
        let began = Instant::now();
        client.write_all(request.as_bytes()).expect("send the request");
        let (server, _) = provider.accept().expect("accept");
        read_until(&server, b"\"}");
        pass(&server, &answer, &client);
        samples.push(began.elapsed());
        server.set_nodelay(true).expect("set TCP_NODELAY");
        streams.push([client, server]);
    }
    (streams, samples.p50())
}

/// The median time to the first chunk of requests that follow each other on one connection, as those of a session do.
fn kept_alive(url: &str, key: &str, provider: &TcpListener) -> f64 {
    let (address, request) = request(url, key, "1.1");
    let framed = |data: &[u8]| [format!("{:x}\r\n", data.len()).as_bytes(), data, b"\r\n"].concat();
    let head = b"HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n";
    let first = [&head[..], &framed(CHUNK)].concat();
    let rest = [framed(b"event: message_stop\ndata: {\"type\":\"message_stop\"}\n\n"), framed(b"")].concat();
    let prepared = |stream: TcpStream| {
        stream.set_read_timeout(Some(TIMEOUT)).and_then(|()| stream.set_nodelay(true)).expect("set options");
        stream
    };
    let (mut client, mut server) = (prepared(TcpStream::connect(address).expect("connect")), None);
    let mut samples = Samples::default();
    for _ in 0..STREAMS {
        let began = Instant::now();
        client.write_all(request.as_bytes()).expect("send the request");
        let server = server.get_or_insert_with(|| prepared(provider.accept().expect("accept").0));
        read_until(server, b"\"}");
        server.write_all(&first).expect("send");
        read_until(&client, b"}\n\n\r\n");
        samples.push(began.elapsed());
        server.write_all(&rest).expect("send");
        read_until(&client, b"0\r\n\r\n");
        // Let the proxy return the connection to its pool and go idle, as it does between real requests.
        std::thread::sleep(Duration::from_millis(5));
    }
    samples.p50()
}

fn chunks(streams: &[[TcpStream; 2]]) -> f64 {
    let mut samples = Samples::default();
    for [client, server] in (0..CHUNKS).flat_map(|_| streams) {
        let began = Instant::now();
        pass(server, CHUNK, client);
        samples.push(began.elapsed());
    }
    samples.p50()
}

/// Measures a plain disk sync like the one that the proxy makes before each request.
fn sync(path: &Path) -> f64 {
    let (file, mut samples) = (File::create(path).expect("make a file"), Samples::default());
    file.write_all_at(&[0; 32_768], 0).and_then(|()| file.sync_all()).expect("preallocate the file");
    for slot in 0..u64::from(STREAMS) {
        let began = Instant::now();
        file.write_all_at(&[1; 512], slot % 64 * 512).and_then(|()| file.sync_data()).expect("write a slot");
        samples.push(began.elapsed());
    }
    samples.p50()
}

/// Measures requests through the proxy and subtracts the times of direct requests.
#[must_use]
pub fn overhead() -> Vec<Figure> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("raise the open file limit");
    let (farm, provider) = (
        SessionFarm::with_real_agents(Plan::default(), 1),
        TcpListener::bind("127.0.0.1:0").expect("listen"),
    );
    let direct = format!("http://{}/v1", provider.local_addr().expect("its address"));
    farm.secret("ANTHROPIC_BASE_URL", &direct);
    farm.project("web");
    farm.light(1, 1, &[]);
    let ((url, key), proxy) = (farm.light_logins().swap_remove(0), farm.proxies(true)[0]);
    let memory = || [proxy, farm.proxies(false)[0]].map(|pid| memory_kib(pid).1 as f64).iter().sum::<f64>();
    let (streams, first_direct) = open(&direct, &key, &provider);
    let (chunk_direct, idle) = (chunks(&streams), memory());
    let (streams, first) = open(&url, &key, &provider);
    let (before, chunk) = (cpu_time(proxy), chunks(&streams));
    let rate = f64::from(STREAMS * CHUNKS) / (cpu_time(proxy) - before).as_secs_f64();
    let stream_memory = (memory() - idle) / f64::from(STREAMS);
    let kept_alive_added = kept_alive(&url, &key, &provider) - kept_alive(&direct, &key, &provider);
    vec![
        Figure::new("proxy_first_byte_added_p50", first - first_direct, "ms", "< 0.5 ms"),
        Figure::new("proxy_first_byte_kept_alive_added_p50", kept_alive_added, "ms", "< 0.5 ms"),
        Figure::new(
            "proxy_disk_sync_p50",
            sync(&farm.path("sync")),
            "ms",
            "the least that the disk adds to it",
        ),
        Figure::new("proxy_chunk_added_p50", chunk - chunk_direct, "ms", "< 0.1 ms"),
        Figure::new("proxy_chunks_per_core", rate, "1/s", "enough for 1,000 streams"),
        Figure::new("proxy_memory_idle", idle / 1024.0, "MiB", "< 20 MiB"),
        Figure::new("proxy_memory_per_stream", stream_memory, "KiB", "< 50 KB"),
    ]
}
