//! The time limit of a job in a sandbox. Time in which the job waits for a provider or a registry does not count.

use std::io;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use stratavore_adapter::retry::{OUTAGE_FILE, Outage};

use super::SandboxContext;
use super::sandbox::read_left_file;

const POLL_INTERVAL: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };

/// Waits until `job` is readable, and meanwhile copies the sandbox's outage to where the host agent reads it.
pub(super) fn await_reply(
    job: &impl AsFd,
    context: &SandboxContext,
    timeout: Duration,
    is_obsolete: &dyn Fn() -> bool,
) -> io::Result<()> {
    let began = Instant::now();
    let mut excused = Duration::ZERO;
    let mut published: Option<Outage> = None;
    // The sandbox can forge the file, so the extension is bounded.
    while began.elapsed() < timeout.saturating_add(excused.min(context.recipe.retry.limit)) {
        let polled_at = Instant::now();
        if poll(&mut [PollFd::new(job, PollFlags::IN)], Some(&POLL_INTERVAL)) == Ok(1) {
            Outage::publish(None, &context.run.0);
            return Ok(());
        }
        if is_obsolete() {
            Outage::publish(None, &context.run.0);
            return Err(io::ErrorKind::Interrupted.into());
        }
        let outage = read_left_file::<Outage>(&context.files, OUTAGE_FILE)
            .map(|outage| Outage { error: format!("{:.2000}", outage.error), ..outage });
        if outage.is_some() {
            excused += polled_at.elapsed();
        }
        if outage != published {
            Outage::publish(outage.as_ref(), &context.run.0);
            published = outage;
        }
    }
    Err(io::ErrorKind::WouldBlock.into())
}
