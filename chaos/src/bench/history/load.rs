//! Generates events for the history benchmarks by launching runners in a cluster without hosts. Each runner produces two
//! events and never starts a process.

use std::time::{Duration, Instant};

use stratavore_chaos::api;
use stratavore_chaos::eventually::eventually;
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_proto::v1;
use stratavore_proto::v1::runner_service_client::RunnerServiceClient;
use tokio::runtime::Runtime;
use tonic::transport::Channel;

use crate::bench::launch;

/// `runner.launched` and `runner.queued`.
pub(super) const EVENTS_PER_RUNNER: u32 = 2;

/// A generous time limit. After a server outage, reconnecting and sending the backlog each take only seconds.
const WITHIN: Duration = Duration::from_secs(180);

/// Starts one node without hosts, with `sections` added to its configuration.
pub(super) fn farm(runtime: &Runtime, sections: &[String]) -> (LocalFarm, Channel) {
    let plan = sections.iter().fold(Plan::default().agents(0), |plan, section| plan.configured(section));
    let farm = plan.start();
    let channel = runtime.block_on(async {
        let channel = api::connect(&farm.admin_context()).await.expect("connect to the API");
        launch::project(&channel, "/tmp").await.expect("make the project");
        channel
    });
    (farm, channel)
}

/// Generates `events` events as fast as the cluster commits them.
pub(super) fn make_events(runtime: &Runtime, channel: &Channel, events: u32) {
    runtime.block_on(launch::submit(channel, events / EVENTS_PER_RUNNER, 500));
}

/// Generates events at a steady rate for `seconds`, in requests of ten runners.
pub(super) fn events_at_rate(runtime: &Runtime, channel: &Channel, per_second: u32, seconds: u64) {
    const RUNNERS: u32 = 10;
    let period = Duration::from_secs(1) / (per_second / (RUNNERS * EVENTS_PER_RUNNER));
    runtime.block_on(async {
        let mut ticks = tokio::time::interval(period);
        let until = Instant::now() + Duration::from_secs(seconds);
        let mut requests = tokio::task::JoinSet::new();
        while Instant::now() < until {
            ticks.tick().await;
            let mut client = RunnerServiceClient::new(channel.clone());
            let request = launch::request(RUNNERS, vec!["/bin/true".to_owned()]);
            requests.spawn(async move {
                client.launch_runners(request).await.map(drop::<tonic::Response<v1::LaunchRunnersResponse>>)
            });
        }
        requests.join_all().await.into_iter().for_each(|done| done.expect("launch runners"));
    });
}

/// Returns a metric's value, or 0 while the node does not report it.
pub(super) fn metric(farm: &LocalFarm, name: &str) -> f64 {
    farm.metric(0, name).unwrap_or(0.0)
}

/// Measures the growth per second of a counter, from its first increase until it has grown by `count`.
pub(super) fn rate_of(farm: &LocalFarm, name: &str, count: u32) -> f64 {
    let before = metric(farm, name);
    let (began, first) = eventually("the counter to start growing", WITHIN, || {
        let now = metric(farm, name);
        if now > before { Ok((Instant::now(), now)) } else { Err("nothing yet") }
    });
    let end = before + f64::from(count);
    let last = eventually("the counter to reach its target", WITHIN, || {
        let now = metric(farm, name);
        if now >= end { Ok(now) } else { Err(format!("{now} of {end}")) }
    });
    (last - first) / began.elapsed().as_secs_f64()
}
