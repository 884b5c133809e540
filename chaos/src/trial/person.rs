//! The people of a trial. Each has one session, a chat or a task, and sends it numbered messages one after the other.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::thread::sleep;

use super::conversation::{self, Entry};
use super::evidence::{Sent, Story};
use super::operator::succeeded;
use super::schedule::{Random, SLOTS};
use super::witness;
use super::world::{TICK, UNKNOWN, World, lock};
use crate::sessions::CLAUDE;

pub(super) const PROJECT: &str = "trial";
/// Every fourth session is a task.
const TASK_EVERY: usize = 4;
/// Every third is in a sandbox, from the second on. Six sessions then have a chat and a task there.
const SANDBOX_EVERY: usize = 3;
/// How often a command is given with one request id, while its outcome is unknown.
const TRIES: usize = 3;

#[derive(Debug)]
pub(super) struct Person {
    index: usize,
    pub(super) name: String,
    pub(super) is_task: bool,
    is_sandboxed: bool,
    /// The number of the last message. It is held while one is sent, so that the numbers give the order.
    last: Mutex<u32>,
}

impl Person {
    pub(super) fn new(index: usize) -> Self {
        let is_task = index.is_multiple_of(TASK_EVERY);
        let name = format!("{}-{index}", if is_task { "task" } else { "chat" });
        Self { index, name, is_task, is_sandboxed: index % SANDBOX_EVERY == 1, last: Mutex::new(0) }
    }

    pub(super) fn empty_story(&self) -> Story {
        Story { name: self.name.clone(), is_sandboxed: self.is_sandboxed, ..Story::default() }
    }

    pub(super) fn has_launched(&self, world: &World) -> bool {
        !world.evidence().sessions[self.index].sent.is_empty()
    }

    /// Launches the session with its first message.
    pub(super) fn launch(&self, world: &World) {
        let (mut last, at) = (lock(&self.last), world.now());
        *last = 1;
        let (prompt, request) =
            (conversation::message(self.index, *last, 0), uuid::Uuid::new_v4().to_string());
        let for_witness = format!("--env={}={}", witness::VARIABLE, self.name);
        let mut line = vec![
            "launch",
            PROJECT,
            "--from",
            ".",
            "--detach",
            "--name",
            &self.name,
            "--request-id",
            &request,
            &for_witness,
        ];
        line.push(if self.is_sandboxed { "--isolation=sandbox" } else { "--isolation=process" });
        line.extend((!self.is_task).then_some("--chat"));
        line.extend(["--"].into_iter().chain(CLAUDE).chain(self.is_task.then_some("-p")));
        line.push(&prompt);
        let is_listed = || world.list(&["sessions", "show", &self.name]).pop().map(drop);
        let launch = || succeeded(world.cli(&line)).map(drop).or_else(is_listed);
        let accepted = world.insist(&format!("launching {}", self.name), launch).is_some();
        world.evidence().sessions[self.index].sent.push(Sent { number: *last, at, accepted });
    }

    /// Sends the next message, whose turn takes `pause_s` seconds. Returns its number if it was accepted.
    pub(super) fn say(&self, world: &World, pause_s: usize) -> Option<u32> {
        let (mut last, at) = (lock(&self.last), world.now());
        *last += 1;
        let text = conversation::message(self.index, *last, pause_s);
        let (typed, request) = (format!("{text}\n"), uuid::Uuid::new_v4().to_string());
        let mut line = if self.rests(world) {
            vec!["resume", &self.name, "--detach", "-m", &text]
        } else {
            vec!["send", &self.name, &typed]
        };
        line.extend(["--request-id", &request]);
        let disaster = world.evidence().disaster;
        // A restored cluster does not know the request ids that came after its backup.
        let tries = (0..TRIES).take_while(|_| world.evidence().disaster == disaster);
        let accepted =
            tries.map(|_| world.cli(&line).code).find(|code| !UNKNOWN.contains(code)) == Some(Some(0));
        world.evidence().sessions[self.index].sent.push(Sent { number: *last, at, accepted });
        accepted.then_some(*last)
    }

    /// Sends three messages, so that two wait for a turn to end.
    pub(super) fn say_much(&self, world: &World) {
        for pause_s in [3, 1, 1] {
            self.say(world, pause_s);
        }
    }

    pub(super) fn rests(&self, world: &World) -> bool {
        world.row(&self.name)["live"] == false
    }

    /// The slot of the host that the session is on, or was on last.
    pub(super) fn slot(&self, world: &World) -> Option<usize> {
        let row = world.row(&self.name);
        (0..SLOTS).find(|slot| row["host"] == *world.host_name(*slot))
    }

    pub(super) fn another_host(&self, world: &World, random: &mut Random) -> String {
        world.host_name((self.slot(world).unwrap_or(0) + 1 + random.below(SLOTS - 1)) % SLOTS)
    }

    pub(super) fn has_worked_on(&self, world: &World, wanted: u32) -> bool {
        let evidence = world.evidence();
        let mut entries =
            evidence.sessions[self.index].requests.last().into_iter().flat_map(|last| &last.entries);
        entries.any(|entry| matches!(entry, Entry::Wrote { number, .. } if *number == wanted))
    }

    /// Deletes the file of the first message behind the session's back, to show that the judge notices.
    pub(super) fn plant_loss(&self, world: &World) -> Option<()> {
        world.insist("planting a loss", || {
            succeeded(world.cli(&["exec", &self.name, "--", "rm", "-f", "f1"])).map(drop)
        })
    }

    /// When the model first got this message.
    pub(super) fn arrival(&self, world: &World, number: u32) -> Option<std::time::Duration> {
        world.evidence().sessions[self.index].arrivals().remove(&number)
    }

    pub(super) fn await_first_turn(&self, world: &World) -> Option<()> {
        world.insist(&format!("the first turn of {}", self.name), || {
            self.has_worked_on(world, 1).then_some(())
        })
    }

    /// After the last fault: takes the session to another host, which has only what the store gives it, and there lets it show
    /// its conversation and its files.
    pub(super) fn conclude(&self, world: &World, random: &mut Random) {
        let files = self.last_turn(world, random).and_then(|()| self.export(world));
        let row = world.row(&self.name);
        let ran_beside_itself = world.machines().witness.ran_beside_itself(&self.name);
        let ran_outside = world.machines().witness.ran_outside(&self.name);
        if world.machines().witness.had_half_an_environment(&self.name) {
            world.mishap(format!("a program of {} started with a part of its environment", self.name));
        }
        let story = &mut world.evidence().sessions[self.index];
        (story.ran_beside_itself, story.ran_outside) = (ran_beside_itself, ran_outside);
        story.has_warning = super::world::lost_work(&row).is_some();
        match files {
            Ok(files) => story.files = files,
            Err(step) => story.stuck = Some(format!("{step}; it is {} on {}", row["state"], row["host"])),
        }
    }

    fn last_turn(&self, world: &World, random: &mut Random) -> Result<(), &'static str> {
        let host = self.another_host(world, random);
        let is_there = || {
            let row = world.row(&self.name);
            // A task that is moved may finish, and is then resumed as a chat.
            let is_settled = row["host"] == *host && row["state"] == "idle";
            if !is_settled && self.rests(world) {
                world.cli(&["resume", &self.name, "--detach", "--chat", "--host", &host]);
            } else if !is_settled && row["host"] != *host {
                world.cli(&["move", &self.name, "--to", &host]);
            }
            is_settled.then_some(())
        };
        world.persist(is_there).ok_or("it does not become idle on another host")?;
        let number = world.persist(|| self.say(world, 0)).ok_or("it accepts no message")?;
        world
            .persist(|| self.has_worked_on(world, number).then_some(()))
            .ok_or("it does not work on its last message")?;
        sleep(TICK);
        Ok(())
    }

    fn export(&self, world: &World) -> Result<BTreeMap<u32, usize>, &'static str> {
        let directory = world.directory.join(format!("{}.export", self.name));
        let export = || {
            std::fs::remove_dir_all(&directory).ok();
            succeeded(world.cli(&["sessions", "export", &self.name, &directory.to_string_lossy()]))
        };
        world.persist(export).ok_or("it cannot be exported")?;
        let count = |file: std::fs::DirEntry| {
            let lines = std::fs::read_to_string(file.path()).ok()?.lines().count();
            Some((conversation::file_number(file.file_name().to_str()?)?, lines))
        };
        Ok(directory.join("tree").read_dir().into_iter().flatten().flatten().filter_map(count).collect())
    }
}
