//! One workflow after the other. A number goes from the first task through two attempts and a command on a pooled machine, to a
//! task that joins both. So the last file is right only if each task had the work of its predecessors.

use std::fs;

use serde_json::{Value, json};

use super::judge::{Excuse, Promise};
use super::operator::succeeded;
use super::pool::POOL;
use super::schedule::SLOTS;
use super::witness;
use super::world::{PATIENCE, World};
use crate::sessions::CLAUDE;

pub(super) const PROJECT: &str = "flows";

fn script(task: &str, number: u32) -> String {
    match task {
        "plan" => format!("echo {number} >plan"),
        "join" => "cat left right >join".into(),
        other => format!("cat plan >{other}"),
    }
}

fn prompt(task: &str, number: u32) -> String {
    format!("run: {} ;; say: done", script(task, number))
}

fn tasks(number: u32) -> Value {
    let name = |task: &str| format!("flow{number}-{task}");
    let of_agent = |task: &str, after: &[&str]| json!({"name": name(task), "after": Vec::from_iter(after.iter().copied().map(name)), "task": prompt(task, number), "checks": format!("test -e {task}"), "command": CLAUDE});
    let mut left = of_agent("left", &["plan"]);
    left["attempts"] = 2.into();
    let right = json!({"name": name("right"), "after": name("plan"), "command": ["sh", "-c", script("right", number)], "label": format!("pool={POOL}"), "on-disconnect": "stop"});
    json!([of_agent("plan", &[]), left, right, of_agent("join", &["left", "right"])])
}

pub(super) fn run_until_calm(world: &World) {
    for number in
        (1..).take_while(|number| !world.is_calm() || (world.evidence().workflows == 0 && *number < 4))
    {
        let disaster = world.evidence().disaster;
        let is_lost = || world.evidence().disaster != disaster;
        match run(world, number, &is_lost) {
            Ok(()) => world.evidence().workflows += 1,
            Err(_) if is_lost() => world.evidence().excused.push(Excuse::LostWorkflow),
            Err(how) => world.breach(Promise::Workflows, format!("flow{number}: {how}")),
        }
        world.await_restore();
    }
}

fn run(world: &World, number: u32, is_lost: &dyn Fn() -> bool) -> Result<(), String> {
    let wait = |what: &str, attempt: &dyn Fn() -> bool| {
        world
            .outlast_faults(|| (is_lost() || attempt()).then_some(()))
            .filter(|()| !is_lost())
            .ok_or_else(|| what.to_owned())
    };
    let file = world.directory.join(format!("flow{number}.json"));
    fs::write(&file, tasks(number).to_string()).expect("write a task file");
    let last = format!("flow{number}-join");
    let request = format!("--request-id={}", uuid::Uuid::new_v4());
    let variable = format!("--env={}=none", witness::VARIABLE);
    let launch = ["launch", PROJECT, "--from", ".", "-f", &file.to_string_lossy(), &request, &variable];
    wait("it cannot be launched", &|| {
        succeeded(world.cli(&launch)).is_some() || !world.list(&["sessions", "show", &last]).is_empty()
    })?;
    let rows = || {
        let all = world.list(&["sessions", "--project", PROJECT]).into_iter();
        Vec::from_iter(all.filter(|row| {
            row["name"].as_str().is_some_and(|name| name.starts_with(&format!("flow{number}-")))
        }))
    };
    let began = world.now();
    let succeeded_at_last = wait("its last task does not succeed", &|| {
        let rows = rows();
        if rows.len() > 5 {
            world.breach(
                Promise::Workflows,
                format!("flow{number} has {} sessions for five tasks", rows.len()),
            );
        }
        let is_done = rows.iter().any(|row| row["name"] == *last && row["result"]["succeeded"] == true);
        if !is_done && !is_lost() && rows.iter().all(|row| row["live"] == false) {
            resume_failed(world, number, &rows);
        }
        is_done
    });
    if succeeded_at_last.is_err() && is_lost() && world.now() - began > PATIENCE {
        // The restore must not excuse a workflow that had been stuck before.
        world
            .breach(Promise::Workflows, format!("flow{number} had not ended after {} s", PATIENCE.as_secs()));
    }
    succeeded_at_last?;
    let export = file.with_extension("export");
    wait("it cannot be exported", &|| {
        fs::remove_dir_all(&export).ok();
        succeeded(world.cli(&["sessions", "export", &last, &export.to_string_lossy()])).is_some()
    })?;
    let joined = fs::read_to_string(export.join("tree/join")).ok();
    (joined == Some(format!("{number}\n{number}\n")))
        .then_some(())
        .ok_or_else(|| format!("it has succeeded with {joined:?}"))
}

/// The scripted model does not repeat work that a fault has destroyed, so a check fails and a person asks again.
/// A task that is only unstored must go on by itself, unless its host is gone.
fn resume_failed(world: &World, number: u32, rows: &[Value]) {
    let may_be_stored = |row: &Value| {
        row["result"]["outcome"] == "unstored" && (0..SLOTS).any(|slot| row["host"] == *world.host_name(slot))
    };
    let has_result = |name: &str, succeeded: bool| {
        rows.iter().any(|row| {
            row["name"] == *format!("flow{number}-{name}")
                && row["result"]["succeeded"] == succeeded
                && !may_be_stored(row)
        })
    };
    for (task, name) in [("plan", "plan"), ("left", "left-1"), ("right", "right"), ("join", "join")] {
        if has_result(name, false) && !(task == "left" && has_result("left-2", true)) {
            let name = format!("flow{number}-{name}");
            world.note(&format!("{name} has failed: {}", world.row(&name)["result"]));
            let message = prompt(task, number);
            let mut line = vec!["resume", &name, "--detach"];
            line.extend(["--task", "-m", &message].into_iter().filter(|_| task != "right"));
            if succeeded(world.cli(&line)).is_some() {
                world.evidence().excused.push(Excuse::AskedAgain);
            }
            return;
        }
    }
}
