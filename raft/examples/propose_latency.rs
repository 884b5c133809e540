//! Benchmarks writes and reads on a single Raft node, and prints lines of the form `name value unit`. Run it with `--release`.
//!
//! The first argument is the directory for the node's data. The default is the system's temporary directory. If that directory is
//! kept in memory, syncs cost almost nothing and the results are unrealistic.

#[path = "../tests/cluster/mod.rs"]
mod cluster;

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use stratavore_raft::Handle;

const SEQUENTIAL_CALLS: u32 = 2000;
const CONCURRENT_CALLERS: u32 = 64;
const CONCURRENT_DURATION: Duration = Duration::from_secs(3);

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let parent_dir = std::env::args().nth(1).map_or_else(std::env::temp_dir, PathBuf::from);
    let dir = tempfile::tempdir_in(parent_dir)?;
    measure_fdatasync(dir.path())?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        let handle = cluster::create_and_open(&dir.path().join("node")).await;
        handle.propose(cluster::create_project("bench")).await?;
        measure_one_caller(&handle).await?;
        measure_reads(&handle).await?;
        measure_many_callers(&handle).await?;
        handle.shutdown().await;
        Ok::<_, Box<dyn std::error::Error>>(())
    })
}

fn print_percentiles(name: &str, mut samples: Vec<Duration>) {
    samples.sort_unstable();
    for (suffix, quantile) in [("p50", 0.5), ("p99", 0.99)] {
        let index = ((samples.len() - 1) as f64 * quantile) as usize;
        println!("{name}_{suffix} {:.3} ms", samples[index].as_secs_f64() * 1e3);
    }
}

/// Measures the disk alone, as a baseline: appends 512 bytes and syncs them.
fn measure_fdatasync(dir: &Path) -> std::io::Result<()> {
    let mut file = File::create(dir.join("raw"))?;
    let mut samples = Vec::new();
    for _ in 0..SEQUENTIAL_CALLS {
        let started = Instant::now();
        file.write_all(&[1; 512])?;
        file.sync_data()?;
        samples.push(started.elapsed());
    }
    print_percentiles("fdatasync_512", samples);
    Ok(())
}

async fn measure_one_caller(handle: &Handle) -> Result<(), stratavore_raft::ProposeError> {
    let mut samples = Vec::new();
    for n in 0..SEQUENTIAL_CALLS {
        let started = Instant::now();
        handle.propose(cluster::set_quota("bench", 1 + n % 10)).await?;
        samples.push(started.elapsed());
    }
    print_percentiles("propose_1_caller", samples);
    let log_syncs = handle.metrics().sync_latency;
    println!("log_sync_mean {:.3} ms", log_syncs.sum_us as f64 / log_syncs.count.max(1) as f64 / 1e3);
    println!("log_syncs_per_proposal {:.2} ratio", log_syncs.count as f64 / f64::from(SEQUENTIAL_CALLS));
    Ok(())
}

/// Measures `linearize`, which a caller awaits before a read to be sure that the node's state is up to date.
async fn measure_reads(handle: &Handle) -> Result<(), stratavore_raft::ReadError> {
    let mut samples = Vec::new();
    for _ in 0..SEQUENTIAL_CALLS {
        let started = Instant::now();
        handle.linearize().await?;
        samples.push(started.elapsed());
    }
    print_percentiles("linearize_1_caller", samples);
    Ok(())
}

async fn measure_many_callers(handle: &Handle) -> Result<(), Box<dyn std::error::Error>> {
    let started = Instant::now();
    let mut callers = Vec::new();
    for caller in 0..CONCURRENT_CALLERS {
        let handle = handle.clone();
        callers.push(tokio::spawn(async move {
            let mut samples = Vec::new();
            while started.elapsed() < CONCURRENT_DURATION {
                let call_started = Instant::now();
                handle.propose(cluster::set_quota("bench", 1 + caller % 10)).await?;
                samples.push(call_started.elapsed());
            }
            Ok::<_, stratavore_raft::ProposeError>(samples)
        }));
    }
    let mut samples = Vec::new();
    for caller in callers {
        samples.extend(caller.await??);
    }
    println!("propose_64_callers {:.0} /s", samples.len() as f64 / started.elapsed().as_secs_f64());
    print_percentiles("propose_64_callers", samples);
    Ok(())
}
