//! Measures how soon a label reaches the model, and what quiet pull requests cost, against the fake GitHub.

use std::time::{Duration, Instant, SystemTime};

use stratavore_chaos::eventually::{eventually, eventually_true};
use stratavore_chaos::farm::Plan;
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::samples::median;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_test_forge::TestForge;

use crate::bench::{Effort, Figure, runner_count};

const FILES: [(&str, &str); 1] = [("README", "first\n")];
const REPOSITORIES: usize = 20;
const PULLS: u32 = 2000;
const HOURLY_LIMIT: f64 = 5000.0;
/// Until the cursor has passed the last change, with a poll every 30 s.
const SETTLING: Duration = Duration::from_secs(200);

/// From the beginning of the poll that finds the label, so that the interval comes on top.
#[must_use]
pub fn label() -> Vec<Figure> {
    let farm = ForgeFarm::start(
        SessionFarm::with_real_agents(Plan::default().nodes(3), 1),
        TestForge::github(),
        &FILES,
    );
    let measure = |round: usize| {
        let title = format!("round-{round}");
        let (issue, name) = farm.assign(&title, "run: echo more >>README");
        let request = eventually("the first request", TIMEOUT, || {
            std::thread::sleep(Duration::from_millis(500));
            farm.stub.requests().into_iter().find(|request| request.body.contains(&title)).ok_or("none")
        });
        let heard_at =
            Instant::now() - SystemTime::now().duration_since(request.at).expect("a clock that goes forward");
        let (log, thread) = (farm.forge.requests(), format!("/issues/{issue}"));
        let read = log.iter().position(|logged| logged.path.ends_with(&thread)).expect("a read of the issue");
        let poll = log[..read].iter().rfind(|logged| logged.path.ends_with("/issues")).expect("a poll");
        farm.await_ready(&name);
        (heard_at - poll.at).as_secs_f64()
    };
    vec![Figure::new("label_to_first_request_beyond_poll", median((0..7).map(measure)), "s", "< 3 s")]
}

/// The cluster opens all of the pull requests itself, which takes most of the time.
#[must_use]
pub fn quiet(effort: Effort) -> Vec<Figure> {
    let (farm, forge) = (SessionFarm::with_real_agents(Plan::default().slots(8), 1), TestForge::github());
    // The limit of 500 creations an hour would make this take all day.
    forge.configure(|options| options.has_rate_headers = false);
    let projects = Vec::from_iter((0..REPOSITORIES).map(|at| format!("p{at}")));
    for project in &projects {
        farm.cli(&["new", project, "--repo", &forge.create_repo(project, &FILES).git_url()]).ok();
        // Writes are paced for each token.
        farm.cli_with_input(&["forge", "connect", project, "--ci-wait", "1ms"], &forge.new_token()).ok();
    }
    let each = (runner_count(PULLS) as usize).div_ceil(REPOSITORIES);
    for project in &projects {
        farm.cli(&["launch", project, "-d", "--pr", "--count", &each.to_string(), "--", "touch", "new"]).ok();
    }
    eventually_true("all pull requests to be ready", 20 * TIMEOUT, || {
        std::thread::sleep(Duration::from_secs(30));
        let pulls = farm.cli_until_ok(&["pr", "-o", "json"]).items("PullList");
        let ready = pulls.iter().filter(|pull| pull["state"] == "ready").count();
        eprintln!("{ready} pull requests are ready");
        assert_eq!(pulls.iter().find(|pull| pull["state"] == "stuck"), None);
        ready == REPOSITORIES * each
    });
    std::thread::sleep(SETTLING);
    let (before, seconds) = (forge.counted_requests(), effort.seconds(300));
    std::thread::sleep(Duration::from_secs(seconds));
    let hourly = (forge.counted_requests() - before) as f64 * 3600.0 / seconds as f64;
    vec![Figure::new("quiet_pulls_share_of_hourly_limit", hourly / HOURLY_LIMIT, "ratio", "< 0.2")]
}
