//! Records a release for compatibility tests. It runs a fixed scenario with the release's programs, then saves their
//! public interface (the "promises") and the data that the cluster stored.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::binaries::Binaries;
use crate::eventually::{SOON, eventually, eventually_true};
use crate::farm::LocalFarm;
use crate::ran::run;
use crate::services::{Consumer, Postgres, Rabbitmq};

use super::automation::{self, Scenario, pools, pulls};
use super::life::{self, Life};
use super::promises::Promises;
use super::{changes, stored, team, unattended};

/// Files omitted from the record: locks, sockets, the database's diagnostic files, the file that reserves disk
/// space, and the examples that git puts into a repository.
const LEFT_OUT: [&str; 8] =
    ["reserve", "LOCK", "LOG", "LOG.old.*", "OPTIONS-*", "*.sock", "*.sample", "exclude"];

/// Runs all scenarios with a release's programs, and writes their public interface and stored data to `into`.
///
/// # Panics
/// When a step of the scenario fails, or a file cannot be written.
pub fn record(programs: &Binaries, into: &Path) {
    assert!(
        rustix::process::getuid().is_root(),
        "record as root: the owners of files are part of the record"
    );
    fs::create_dir_all(into).expect("make the release's directory");
    // Make the path absolute, because the programs have different working directories.
    let into = &into.canonicalize().expect("find the release's directory");
    let farm = changes::found(programs);
    assert!(automation::offers_sandboxes(&farm), "recording needs bubblewrap");
    save(changes::run(farm), &changes::SHOWN, &[], &into.join(changes::DIRECTORY));
    save(
        unattended::run(unattended::found(programs)),
        &unattended::SHOWN,
        &[],
        &into.join(unattended::DIRECTORY),
    );
    save(team::run(team::found(programs)), &team::SHOWN, &team::FILES, &into.join(team::DIRECTORY));
    let scenario = Scenario::run(automation::found(programs));
    await_archive(&scenario.farm);
    save(scenario, &automation::SHOWN, &["archive", pools::OPEN_ORDER], &into.join(automation::DIRECTORY));
    record_life(programs, into);
}

/// Saves a cluster with its forge, the output of `commands`, and the `files` in the farm's directory.
fn save(scenario: Scenario, commands: &[(&str, &str)], files: &[&str], into: &Path) {
    let Scenario { mut farm, seen } = scenario;
    fs::create_dir_all(into).expect("make the record's directory");
    Promises::observed(&farm, seen).save(into);
    let kept = farm.path("kept");
    fs::create_dir(&kept).expect("make a directory");
    for (name, command) in commands.iter().chain(&[("events.json", "events --no-follow")]) {
        let shown = farm.line(&format!("{command} -o json")).stdout;
        fs::write(kept.join(name), shown).expect("write the command's output");
    }
    let export = farm.line("cluster export").json();
    fs::write(into.join("export.json"), format!("{export:#}\n")).expect("write the export");
    stop_and_copy(&mut farm.farm, &kept);
    farm.forge.save(&kept.join(pulls::FORGE));
    for file in files {
        copy(&farm.path(file), &kept.join(file));
    }
    stored::pack(&kept, into);
}

fn record_life(programs: &Binaries, into: &Path) {
    let (postgres, rabbitmq) = (Postgres::start(), Rabbitmq::start());
    let consumer = Consumer::start(&rabbitmq, "everything", "#");
    let servers = postgres.configuration() + &rabbitmq.configuration();
    let mut farm = life::found(programs, &servers);
    let seen = Life::live(&mut farm);
    eventually("every event to be in Postgres and at the broker", 2 * SOON, || {
        let (events, messages) = (farm.events().len() as u64, consumer.seen().len() as u64);
        let rows = postgres.number("SELECT count(*) FROM events WHERE ordinal >= 0");
        let waiting = postgres.number("SELECT count(*) FROM outbox WHERE NOT delivered");
        let all_arrived = rows == events && messages >= events && waiting == 0;
        if all_arrived {
            Ok(())
        } else {
            Err(format!("{events} events, {rows} rows, {messages} messages, {waiting} wait"))
        }
    });
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/config/stratavore.yaml");
    let file = into.join("stratavore.yaml");
    fs::copy(example, &file).expect("copy the example configuration");
    let effective =
        run(farm.command(&programs.node()).args(["config", "show", "--config"]).arg(&file)).ok().stdout;
    fs::write(into.join("stratavore.means"), effective).expect("write the effective configuration");
    let kept = farm.path("kept");
    fs::create_dir(&kept).expect("make a directory");
    fs::write(kept.join(stored::WEBHOOK), seen.webhook.join("\n")).expect("keep the webhook");
    Promises::of(&farm, seen, &consumer.seen(), &postgres).save(into);
    await_archive(&farm);
    for (name, command) in stored::SHOWN.into_iter().chain(stored::SHOWN_WITH_SESSIONS) {
        let shown = farm.cli(&[command, &["-o", "json"]].concat()).ok().stdout;
        fs::write(kept.join(name), shown).expect("write the command's output");
    }
    fs::write(kept.join("tables.sql"), postgres.dump()).expect("write the tables");
    fs::rename(farm.path("backup"), kept.join("backup")).expect("keep the backup");
    stop_and_copy(&mut farm, &kept);
    copy(&farm.path("archive"), &kept.join("archive"));
    stored::pack(&kept, into);
    drop(farm);
    let export = stored::Stored::open(into, programs).export();
    fs::write(into.join("export.json"), format!("{export:#}\n")).expect("write the export");
}

fn await_archive(farm: &LocalFarm) {
    eventually_true("the archive to be complete", 2 * SOON, || {
        farm.metric(farm.leader(), "stratavore_store_unarchived_bytes") == Ok(0.0)
    });
}

fn stop_and_copy(farm: &mut LocalFarm, kept: &Path) {
    farm.cut_power();
    for (at, node) in farm.nodes.iter().enumerate() {
        copy(&node.data, &kept.join(format!("node-{at}")));
    }
    copy(&farm.agents[0].data, &kept.join("agent"));
    fs::copy(farm.admin_context(), kept.join("admin.yaml")).expect("keep the context");
}

fn copy(from: &Path, to: &Path) {
    run(Command::new("cp").arg("-a").arg(from).arg(to)).ok();
    for pattern in LEFT_OUT {
        run(Command::new("find").arg(to).args(["-name", pattern, "-delete"])).ok();
    }
}
