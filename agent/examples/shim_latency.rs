//! Benchmarks the start time, memory, keystroke latency and output throughput of the shim.
//!
//! Run `shim_latency [path of stratavore-agent]`. It prints one `name value unit` per line. The `stratavore-agent` executable
//! contains the shim. By default it is expected one directory above this benchmark's executable.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use stratavore_agent::epoch::RUNNER_ID_CHARS;
use stratavore_agent::runner::{Client, FencePreference, HostCapabilities, Launcher, StartSpec};
use stratavore_proto::v1;
use stratavore_proto::v1::attach_request::Message as Request;
use stratavore_proto::v1::attach_response::Message as Response;

type Error = Box<dyn std::error::Error>;

const STARTS: usize = 100;
const KEYSTROKES: usize = 2000;
const OUTPUT_MIB: u64 = 64;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let root = tempfile::tempdir()?;
    let sockets = root.path().join("s");
    std::fs::create_dir(&sockets)?;
    let host = HostCapabilities::prepare("bench");
    // The fence is this machine's means of killing a runner's whole process tree, such as a cgroup.
    println!("# fence {}", host.default_kill_mechanism());
    let launcher = Launcher::new(host, sockets).with_program(find_agent_executable()?);
    measure_starts(&launcher, root.path()).await?;
    measure_echo(&launcher, root.path()).await?;
    measure_throughput(&launcher, root.path()).await
}

fn find_agent_executable() -> Result<PathBuf, Error> {
    if let Some(argument) = std::env::args_os().nth(1) {
        return Ok(argument.into());
    }
    let this_executable = std::env::current_exe()?;
    let default_path =
        this_executable.parent().and_then(Path::parent).map(|dir| dir.join("stratavore-agent"));
    default_path
        .filter(|path| path.exists())
        .ok_or_else(|| "pass the path of stratavore-agent as the first argument".into())
}

async fn start_runner(
    launcher: &Launcher,
    root: &Path,
    number: usize,
    argv: &[&str],
) -> Result<Client, Error> {
    let runner = format!("{number:0RUNNER_ID_CHARS$}");
    let dir = root.join(&runner);
    let start = v1::RunnerStart {
        command: argv.iter().map(|&word| word.to_owned()).collect(),
        workdir: "/".into(),
        tty: true,
        ..Default::default()
    };
    let spec = StartSpec {
        runner,
        // Any epoch will do here.
        epoch: v1::Epoch { incarnation: 1, index: 1 },
        start,
        kill_grace: Duration::from_secs(3),
        fence: FencePreference::Auto,
        // A lease sets a deadline at which the shim kills the runner. The default has no deadline.
        lease: Default::default(),
        uid: None,
    };
    Ok(launcher.start(&dir, spec).await?)
}

/// Measures the time until a new shim is ready, and the memory that idle shims use.
async fn measure_starts(launcher: &Launcher, root: &Path) -> Result<(), Error> {
    let mut times = Vec::new();
    let mut clients = Vec::new();
    for number in 0..STARTS {
        let started = Instant::now();
        clients.push(start_runner(launcher, root, number, &["sleep", "1000"]).await?);
        times.push(started.elapsed());
    }
    print_percentiles("shim_spawn_to_ready", &mut times);
    let mut memory_kib = [0u64; 3];
    for number in 0..STARTS {
        let runner_dir = root.join(format!("{number:0RUNNER_ID_CHARS$}"));
        let pid = stratavore_agent::shim::identity::Identity::read(&runner_dir)?
            .ok_or("the shim has not recorded its process id")?
            .pid;
        let text = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup"))?;
        for (sum, name) in memory_kib.iter_mut().zip(["Rss:", "Pss:", "Private_Dirty:"]) {
            *sum += parse_kib(&text, name);
        }
    }
    for (sum, name) in memory_kib.iter().zip(["rss", "pss", "private_dirty"]) {
        println!("shim_idle_{name} {} KiB", sum / STARTS as u64);
    }
    for client in &clients {
        kill_and_reap(client).await?;
    }
    Ok(())
}

fn parse_kib(smaps: &str, name: &str) -> u64 {
    let line = smaps.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
    line.split_whitespace().next().and_then(|value| value.parse().ok()).unwrap_or(0)
}

/// Kills the runner, waits until it has ended, and then tells its shim to exit.
async fn kill_and_reap(client: &Client) -> Result<(), Error> {
    let (force, reason) = (true, "");
    client.stop(force, reason).await?;
    let mut watch = client.watch();
    watch.wait_for(|status| status.exit.is_some()).await?;
    client.request_exit().await?;
    Ok(())
}

/// Measures the time from sending a key to the shim until its echo comes back.
async fn measure_echo(launcher: &Launcher, root: &Path) -> Result<(), Error> {
    let client = start_runner(launcher, root, STARTS, &["cat"]).await?;
    let mut attachment = client.attach(v1::AttachOpen::default(), "bench").await?;
    let mut times = Vec::new();
    for keystroke_number in 0..KEYSTROKES {
        // End the line now and then, because the terminal buffers at most 4 KiB per line.
        let data = if keystroke_number % 1000 == 999 { "\n" } else { "a" };
        let started = Instant::now();
        attachment.requests.send(v1::AttachRequest { message: Some(Request::Input(data.into())) }).await?;
        loop {
            let response = attachment.responses.recv().await.ok_or("the shim closed the connection")?;
            if matches!(response.message, Some(Response::Output(_))) {
                break;
            }
        }
        times.push(started.elapsed());
    }
    print_percentiles("shim_keystroke_echo", &mut times);
    kill_and_reap(&client).await
}

/// Measures the throughput of one runner's output to one attached client.
async fn measure_throughput(launcher: &Launcher, root: &Path) -> Result<(), Error> {
    let script = format!("stty -opost -echo; read go; head -c {} /dev/zero | tr '\\0' x", OUTPUT_MIB << 20);
    let client = start_runner(launcher, root, STARTS + 1, &["sh", "-c", &script]).await?;
    // With `raw`, the shim sends only the output bytes, and no snapshot of the screen.
    let open = v1::AttachOpen { raw: true, ..Default::default() };
    let mut attachment = client.attach(open, "bench").await?;
    let started = Instant::now();
    attachment.requests.send(v1::AttachRequest { message: Some(Request::Input("\n".into())) }).await?;
    let mut received_bytes = 0u64;
    while let Some(response) = attachment.responses.recv().await {
        match response.message {
            Some(Response::Output(output)) => received_bytes += output.data.len() as u64,
            Some(Response::Exit(_)) => break,
            _ => {}
        }
    }
    #[expect(clippy::cast_precision_loss, reason = "the rate is printed with only one decimal")]
    let rate = received_bytes as f64 / 1e6 / started.elapsed().as_secs_f64();
    println!("shim_output_to_viewer {rate:.1} MB/s");
    client.request_exit().await?;
    Ok(())
}

fn print_percentiles(name: &str, times: &mut [Duration]) {
    times.sort_unstable();
    for (label, position) in [("p50", times.len() / 2), ("p99", times.len() * 99 / 100)] {
        println!("{name}_{label} {} us", times[position].as_micros());
    }
}
