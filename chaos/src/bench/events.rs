//! Measures how many events a second three nodes commit and deliver to a subscriber at a follower, and how long one takes.
//! There are no hosts, so each launched runner causes two events and starts no process.

use std::time::{Duration, Instant};

use stratavore_chaos::api;
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::samples::Samples;
use stratavore_proto::v1::event_service_client::EventServiceClient;
use stratavore_proto::v1::runner_service_client::RunnerServiceClient;
use stratavore_proto::v1::{SubscribeEventsRequest, SubscribeEventsResponse};
use tonic::Streaming;

use crate::bench::sides::runtime;
use crate::bench::{Effort, Figure, launch, runner_count};

const TYPES: [&str; 2] = ["runner.launched", "runner.queued"];
const RUNNERS: u64 = 20_000;
const SINGLE_LAUNCHES: u32 = 200;
const BOUND: Duration = Duration::from_secs(600);

/// Reads the events of `runners` launched runners.
async fn receive(stream: &mut Streaming<SubscribeEventsResponse>, runners: u32) -> anyhow::Result<()> {
    let mut left = runners as usize * TYPES.len();
    while left > 0 {
        let message = stream.message().await?.ok_or_else(|| anyhow::anyhow!("the stream has ended"))?;
        anyhow::ensure!(message.gap.is_none(), "the subscriber has missed events");
        left = left.checked_sub(message.events.len()).ok_or_else(|| anyhow::anyhow!("too many events"))?;
    }
    Ok(())
}

async fn measure(farm: &LocalFarm, ends: [usize; 2], runners: u32) -> anyhow::Result<Vec<Figure>> {
    let context = farm.admin_context();
    let leader = api::connect_to(&context, farm.nodes[ends[0]].endpoint()).await?;
    let follower = api::connect_to(&context, farm.nodes[ends[1]].endpoint()).await?;
    launch::project(&leader, "/tmp").await?;
    let request =
        SubscribeEventsRequest { follow: true, types: TYPES.map(Into::into).into(), ..Default::default() };
    let mut stream = EventServiceClient::new(follower).subscribe_events(request).await?.into_inner();

    let (mut client, mut delays) = (RunnerServiceClient::new(leader.clone()), Samples::default());
    for _ in 0..SINGLE_LAUNCHES {
        let began = Instant::now();
        let launched = client.launch_runners(launch::request(1, vec!["/bin/true".into()]));
        let (launched, received) = tokio::join!(launched, receive(&mut stream, 1));
        launched?;
        received?;
        delays.push(began.elapsed());
    }
    let mut figures = vec![
        Figure::new("event_to_subscriber_p50", delays.p50(), "ms", "< 50 ms"),
        Figure::new("event_to_subscriber_p99", delays.p99(), "ms", ""),
    ];
    for (name, batch, aim) in [("events_of_single_launches", 1, ""), ("events_of_batches", 50, ">= 5,000/s")]
    {
        let (runners, began) = (runners.next_multiple_of(batch), Instant::now());
        tokio::join!(launch::submit(&leader, runners, batch), receive(&mut stream, runners)).1?;
        let rate = f64::from(runners) * TYPES.len() as f64 / began.elapsed().as_secs_f64();
        figures.push(Figure::new(name, rate, "1/s", aim));
    }
    Ok(figures)
}

/// # Panics
/// When an event does not arrive.
#[must_use]
pub fn delivered(effort: Effort) -> Vec<Figure> {
    let runners = runner_count(u32::try_from(effort.seconds(RUNNERS)).unwrap_or(u32::MAX));
    let farm = Plan::default().nodes(3).agents(0).start();
    let ends = [farm.leader(), farm.follower()];
    let measured =
        runtime().block_on(async { tokio::time::timeout(BOUND, measure(&farm, ends, runners)).await });
    measured.expect("all events to arrive in time").expect("launch and subscribe")
}
