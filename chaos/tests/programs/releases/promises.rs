//! Tests that anything written against a release still works: commands, flags, output, exit codes, RPCs, configuration, events,
//! messages, metrics and tables are unchanged. Additions are allowed.

use std::collections::BTreeSet;
use std::path::Path;

use stratavore_chaos::binaries::Binaries;
use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::ran::run;
use stratavore_chaos::release;
use stratavore_chaos::release::life::{self, Life};
use stratavore_chaos::release::promises::Promises;
use stratavore_chaos::services::{Consumer, Postgres, Rabbitmq};

/// The commands of the first release. No project can have one of these names.
const FIRST_COMMANDS: &str = "attach audit cluster completion context contexts describe doctor down events explain health help history \
    host hosts kill launch login logs new project projects ps quotas restart runners screen send status test token up version wait watch";

/// Defaults that were unsafe. The changelog has the upgrade step for each.
const WITHDRAWN: [&str; 2] =
    [r#"configuration: database.postgresql.tls = "prefer""#, "configuration: messaging.rabbitmq.tls = false"];

#[test]
fn everything_that_a_release_has_promised_is_there() {
    let (postgres, rabbitmq) = (Postgres::start(), Rabbitmq::start());
    let consumer = Consumer::start(&rabbitmq, "everything", "#");
    let mut farm = life::found(&Binaries::locate(), &(postgres.configuration() + &rabbitmq.configuration()));
    let seen = Life::live(&mut farm);
    eventually("every event to be a message", 2 * SOON, || {
        let (events, messages) = (farm.events().len(), consumer.seen().len());
        if messages >= events { Ok(()) } else { Err(format!("{messages} of {events}")) }
    });
    let today = Promises::of(&farm, seen, &consumer.seen(), &postgres);
    assert_promises_kept(&release::newest(), &today);
}

#[track_caller]
pub(super) fn assert_promises_kept(record: &Path, today: &Promises) {
    let promised = Promises::load(record);
    assert!(!promised.0.is_empty(), "{} has no record of the interface", record.display());
    let mut broken = promised.broken(today);
    broken.retain(|line| !WITHDRAWN.contains(&line.as_str()));
    assert!(
        broken.is_empty(),
        "{} promised, and today's programs lack:\n{}",
        record.display(),
        broken.join("\n")
    );
}

#[test]
fn a_configuration_file_of_a_release_is_valid_and_means_the_same() {
    let mut farm = LocalFarm::empty();
    // It has a setting for debug builds.
    farm.environment.clear();
    let node = |arguments: &[&str]| run(farm.command(&farm.binaries().node()).args(arguments)).ok().stdout;
    for release in release::all() {
        let file = release.join("stratavore.yaml").to_string_lossy().into_owned();
        node(&["--config-check", "--config", &file]);
        let now = node(&["config", "show", "--config", &file]);
        let now: BTreeSet<&str> = now.lines().collect();
        let then = std::fs::read_to_string(release.join("stratavore.means")).unwrap();
        // The first release printed empty passwords as if they were set.
        let then = then.replace(r#".password = "...""#, r#".password = """#);
        let other: Vec<_> = then.lines().filter(|line| !now.contains(line)).collect();
        assert!(other.is_empty(), "{file} meant something else: {other:?}");
    }
}

/// Every version adds commands. A user who has a project of that name, or creates one in a script, can continue to use it.
#[test]
fn a_project_that_is_called_like_a_later_command_is_reached_by_launch() {
    let farm = Plan::default().start();
    let listed = farm.bare(&["--help"]).ok().stdout;
    let names = release::grammar::commands(&listed).into_iter();
    let later = names.filter(|name| !FIRST_COMMANDS.split(' ').any(|first| first == name));
    for name in later.chain(life::LIKE_COMMANDS.map(str::to_owned)).collect::<BTreeSet<_>>() {
        // These two were announced, and have become subcommands instead.
        let verb = if ["config", "export"].contains(&name.as_str()) { "" } else { "launch " };
        farm.cli(&["new", &name, "--path", "/tmp"]).ok().says(&[&format!("stratavore {verb}{name}")]);
        let launched = farm.launch(&name, &[], &["true"]);
        assert_eq!(text(&launched, "project"), name);
        farm.await_runner(&text(&launched, "id"), "terminated");
    }
}
