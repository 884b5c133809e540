//! `stratavore-sim store`: the session store's replication in virtual time (rules S3 to S5).
//!
//! The stores are the product's, with all their loops and on real files, and so is the choice of voters. Simulated are tasks, time, the
//! network, free disk space, Raft's result (all nodes learn new voters at once), the writers and the operator. There is no archive, and a
//! crash loses no written file.

mod cluster;
mod faults;
mod judge;
mod operator;
mod writer;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use clap::Args;

use self::cluster::World;
use super::command::range;
use crate::executor;

/// How long the faults go on.
const FAULTS_LAST: Duration = Duration::from_secs(90);
const STREAMS: usize = 6;
/// How many lines of the story a failure prints.
const STORY_LINES: usize = 60;

#[derive(Debug, Args)]
pub struct Arguments {
    /// Play the seeds FROM, FROM+1, … up to but not including TO.
    #[arg(long, value_name = "FROM..TO", value_parser = range, default_value = "1..101")]
    seeds: (u64, u64),
    /// The operator never passes --accept-loss, which leaves the store without a majority in some seeds.
    #[arg(long)]
    never_accept_loss: bool,
}

/// The result of one seed. The same seed always gives the same result.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The first check that failed: its name, and what was seen.
    pub broken: Option<(&'static str, String)>,
    /// How often each kind of thing happened.
    pub tally: BTreeMap<&'static str, u64>,
    /// The faults and the operator's steps, with their times.
    pub story: Vec<String>,
}

/// Plays one seed.
#[must_use]
pub fn play(seed: u64, may_accept_loss: bool) -> Outcome {
    let world = match World::new(seed, may_accept_loss) {
        Ok(world) => world,
        Err(error) => return Outcome { broken: Some(("files", error.to_string())), ..Outcome::default() },
    };
    let owned = world.clone();
    world.executor.run(async move {
        let world = owned;
        operator::found(&world).await;
        for stream in 0..STREAMS {
            world.executor.spawn(executor::OUTSIDE, writer::write(world.clone(), stream));
        }
        faults::inject(&world, FAULTS_LAST).await;
        judge::check_recovery(&world).await;
    });
    world.finish()
}

/// Runs the command and returns whether every check passed.
#[must_use]
pub fn run(&Arguments { seeds: (from, to), never_accept_loss }: &Arguments) -> bool {
    let (began, mut total) = (Instant::now(), BTreeMap::<_, u64>::new());
    for seed in from..to {
        let Outcome { broken, tally, story } = play(seed, !never_accept_loss);
        if let Some((check, what)) = broken {
            println!("{}", story[story.len().saturating_sub(STORY_LINES)..].join("\n"));
            println!("seed {seed} breaks {check}: {what}");
            return false;
        }
        tally.into_iter().for_each(|(kind, count)| *total.entry(kind).or_default() += count);
    }
    println!("store       {} seeds in {:.1} s", to - from, began.elapsed().as_secs_f64());
    println!(
        "held        every acknowledged byte and deletion, but for restores and accepted losses; the store always came back"
    );
    total.iter().for_each(|(kind, count)| println!("  {kind:<24}{count:>9}"));
    true
}
