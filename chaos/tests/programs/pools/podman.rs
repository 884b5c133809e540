//! Tests `deploy/pools/podman.sh` with real containers.

use std::collections::BTreeSet;

use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::podman::Podman;
use stratavore_chaos::ran::run;

use super::{await_orders, example, words};

/// Removes the containers of a test that has failed.
struct Containers(Podman);

impl Containers {
    fn count(&self) -> usize {
        run(&mut self.0.command(&["ps", "--all", "--quiet"])).ok().stdout.lines().count()
    }
}

impl Drop for Containers {
    fn drop(&mut self) {
        self.0.command(&["rm", "--all", "--force", "--time", "0"]).output().ok();
    }
}

#[test]
fn a_pool_of_containers_grows_from_no_host_to_five_and_back() {
    if !rustix::process::geteuid().is_root() {
        return eprintln!("not tested: the tests' podman needs root");
    }
    let (store, farm) = (tempfile::tempdir_in("/tmp").unwrap(), Plan::default().agents(0).start());
    let containers = Containers(Podman::new(store.path()));
    let (image, agent) = (containers.0.import_base(), farm.binaries().agent());
    let variables = containers
        .0
        .environment()
        .into_iter()
        .map(|(name, value)| format!("{}={}", name.display(), value.display()));
    let provider = format!(
        "env {} {} {image} --pull=never --network=host --tmpfs=/tmp --volume={}:/usr/bin/stratavore-agent:ro",
        variables.collect::<Vec<_>>().join(" "),
        example("podman.sh"),
        agent.display()
    );
    farm.cli(&words(&format!("pools set boxes --max 5 --slots 1 --idle 2s -- {provider}"))).ok();
    farm.cli(&words("new web --path /tmp --max-runners 10")).ok();
    assert_eq!(containers.count(), 0);

    farm.cli(&words("launch web --count 6 --detach --no-tty -- sleep 1000")).ok();
    await_orders(&farm, &["serving"; 5]);
    eventually("runners on five hosts", SOON, || {
        let runners = farm.runners();
        let running = runners.iter().filter(|runner| runner["state"] == "running");
        let hosts: BTreeSet<_> = running.map(|runner| text(runner, "host")).collect();
        if hosts.len() == 5 { Ok(()) } else { Err(format!("{runners:?}")) }
    });
    assert_eq!(containers.count(), 5);
    assert!(farm.cli(&words("explain web-6")).ok().stdout.contains("pool boxes has its maximum of 5"));

    farm.cli(&words("kill --project web --yes")).ok();
    await_orders(&farm, &[]);
    assert_eq!((containers.count(), farm.cli(&words("hosts -o json")).ok().items("HostList").len()), (0, 0));
    assert_eq!(farm.events().iter().filter(|event| event["type"] == "pool.ordered").count(), 5);
}
