//! One workflow after the other. A number goes from the first task through two attempts and a command on a pooled machine, to a
//! task that joins both. So the last file is right only if each task had the work of its predecessors.

use std::fs;

use serde_json::{Value, json};

use super::judge::{Excuse, Promise};
use super::operator::succeeded;
use super::pool::POOL;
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
    format!("Write the file {task} of flow {number}.")
}

fn tasks(number: u32) -> Value {
    let name = |task: &str| format!("flow{number}-{task}");
    let of_agent = |task: &str, after: &[&str]| json!({"name": name(task), "after": Vec::from_iter(after.iter().copied().map(name)), "task": prompt(task, number), "checks": format!("test -e {task} -a -e .git/downloaded"), "command": CLAUDE});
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
            Ok(None) => world.evidence().workflows += 1,
            Ok(Some(excuse)) => world.evidence().excused.push(excuse),
            Err(_) if is_lost() => world.evidence().excused.push(Excuse::LostWorkflow),
            Err(how) => world.breach(Promise::Workflows, format!("flow{number}: {how}")),
        }
        world.await_restore();
    }
}

/// Returns why the workflow needs a person, if it does.
fn run(world: &World, number: u32, is_lost: &dyn Fn() -> bool) -> Result<Option<Excuse>, String> {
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
    for task in ["plan", "left", "join"] {
        world
            .machines()
            .stub
            .teach_task(&prompt(task, number), &format!("run: {} ;; say: done", script(task, number)));
    }
    let registry = format!("--env=REGISTRY={}", world.machines().stub.url());
    // The coding agent's own retries would outlast the trial's outages.
    let impatient = "--env=CLAUDE_CODE_MAX_RETRIES=0";
    let launch = [
        "launch",
        PROJECT,
        "--from",
        ".",
        "-f",
        &file.to_string_lossy(),
        &request,
        &variable,
        &registry,
        // The setup downloads from the host's loopback interface, which a sandbox cannot reach.
        "--isolation=process",
        impatient,
    ];
    wait("it cannot be launched", &|| {
        succeeded(world.cli(&launch)).is_some() || !world.list(&["sessions", "show", &last]).is_empty()
    })?;
    let rows = || {
        let all = world.list(&["sessions", "--project", PROJECT]).into_iter();
        Vec::from_iter(all.filter(|row| {
            row["name"].as_str().is_some_and(|name| name.starts_with(&format!("flow{number}-")))
        }))
    };
    let excuse = std::cell::Cell::new(None);
    let began = world.now();
    let succeeded_at_last = wait("its last task does not succeed", &|| {
        let rows = rows();
        if rows.len() > 5 {
            world.breach(
                Promise::Workflows,
                format!("flow{number} has {} sessions for five tasks", rows.len()),
            );
        }
        excuse.set(rows.iter().find_map(needs_person));
        excuse.get().is_some()
            || rows.iter().any(|row| row["name"] == *last && row["result"]["succeeded"] == true)
    });
    if let Some(excuse) = excuse.get() {
        return Ok(Some(excuse));
    }
    if succeeded_at_last.is_err() {
        rows()
            .iter()
            .for_each(|row| world.note(&format!("{} is {}: {}", row["name"], row["state"], row["result"])));
    }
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
        .then_some(None)
        .ok_or_else(|| format!("it has succeeded with {joined:?}"))
}

fn needs_person(row: &Value) -> Option<Excuse> {
    let reason = row["result"]["reason"].as_str()?;
    let causes = [
        ("last files were lost with its host", Excuse::LostCommand),
        ("lost three hosts", Excuse::LostThreeHosts),
    ];
    causes.into_iter().find(|(words, _)| reason.contains(words)).map(|(_, excuse)| excuse)
}
