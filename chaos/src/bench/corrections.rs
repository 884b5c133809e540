//! Measures how fast a message for a task that is working gets to its host. It uses the scripted agent, and three nodes.

use std::time::{Duration, Instant};

use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::samples::Samples;
use stratavore_chaos::sessions::{CLAUDE, SessionFarm, TIMEOUT};

use crate::bench::Figure;

const MESSAGES: usize = 30;

/// Measures from the start of `run --continue` until the host has handed the message to the task's driver. The baseline is the
/// whole of a command that only reads.
#[must_use]
pub fn delay() -> Vec<Figure> {
    let farm = SessionFarm::start(Plan::default().nodes(3), 1);
    farm.project("web");
    let command = [&CLAUDE[..], &["-p", "run: sleep 1000"]].concat();
    farm.running("web", &["--workspace", "scratch", "--isolation=process"], &command);
    let session = farm.await_session("web-1", "working", |session| session["state"] == "working");
    let handed =
        farm.agents[0].data.join("sessions").join(text(&session, "id")).join("agent/run/mail-handed.json");
    let (mut delays, mut reads) = (Samples::default(), Samples::default());
    for number in 0..MESSAGES {
        // A person does not write several messages a second.
        std::thread::sleep(Duration::from_millis(500 + number as u64 * 37 % 200));
        let began = Instant::now();
        farm.cli(&["sessions", "messages", "web-1"]).ok();
        reads.push(began.elapsed());
        let (words, began) = (format!("correction {number}."), Instant::now());
        std::thread::scope(|scope| {
            let watcher = scope.spawn(|| {
                while !std::fs::read_to_string(&handed).is_ok_and(|text| text.contains(&words)) {
                    assert!(began.elapsed() < TIMEOUT, "the host has not got the message");
                    std::thread::sleep(Duration::from_millis(1));
                }
                began.elapsed()
            });
            farm.cli(&["run", "--continue", "web-1", "-d", &words]).ok();
            delays.push(watcher.join().expect("the message"));
        });
    }
    vec![
        Figure::new("correction_to_host_p50", delays.p50(), "ms", "< 200 ms"),
        Figure::new("correction_to_host_max", delays.max(), "ms", ""),
        Figure::new("reading_command_p50", reads.p50(), "ms", ""),
    ]
}
