//! Measures a warm session with PostgreSQL by Compose, beside `docker compose up --wait` in an ordinary rootless Docker that runs
//! already and has the image. The host agent is an ordinary user.

use std::path::Path;
use std::time::{Duration, SystemTime};

use stratavore_chaos::docker_host::{self, DATA};
use stratavore_chaos::eventually::eventually;
use stratavore_chaos::farm::text;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};

use super::sandbox::{NOW, PROJECT, farm, in_turns, since};
use crate::bench::{Effort, Figure};

/// Each round unpacks the image for the peer.
const STARTS: u64 = 5;
/// With this, no session needs a registry.
const SETTINGS: &str = "workspace:
  setup: docker import -c 'CMD [\"start-postgres\"]' -c 'VOLUME /data' $(find /opt/registry -size +5M) listed.test/postgres:1
  services: compose.yaml
";

/// Returns what the script prints, once the session has ended.
fn output(farm: &SessionFarm, project: &str, level: &str, script: &str) -> String {
    let flags = ["--from", ".", "--no-tty", "--isolation", level];
    let runner = farm.launch(project, &flags, &["sh", "-c", &format!("({script}) >out; mv out done")]);
    let files = farm.disk(0).join(DATA).join("sessions").join(text(&runner, "session"));
    // Asking the cluster would take processor time from the start.
    let read = |tree: &str| std::fs::read_to_string(files.join(tree).join("done"));
    let printed = eventually("the script to end", TIMEOUT, || read("tree").or_else(|_| read("sandbox/tree")));
    farm.await_session(&text(&runner, "name"), "closed", |session| session["closed"] == true);
    printed
}

#[must_use]
pub fn start(effort: Effort) -> Vec<Figure> {
    let stacks = Path::new(env!("CARGO_MANIFEST_DIR")).join("stacks");
    let mut farm = farm();
    docker_host::add(&mut farm, &[]);
    farm.project("with");
    farm.cli(&["projects", "set", "with", "--allow", "@docker", "--network", "none"]).ok();
    let time =
        |project: &str, script: &str| since(SystemTime::now(), &output(&farm, project, "sandbox", script));
    farm.laptop(&format!("cp {}/projects/compose/* .", stacks.display()));
    let (without, unused) = in_turns(effort.seconds(STARTS), || time(PROJECT, NOW), || time("with", NOW));

    std::fs::write(farm.work().join(".stratavore.yaml"), SETTINGS).expect("write the settings");
    let peer = || {
        let timed = format!(
            "docker-compose pull && sync && began=$({NOW}) && docker-compose up --wait && echo $(($({NOW}) - began))"
        );
        let printed =
            output(&farm, PROJECT, "process", &format!("plain-docker /opt/registry sh -c '{timed}'"));
        Duration::from_nanos(printed.trim().parse().expect("a time"))
    };
    let (theirs, ours) = in_turns(effort.seconds(STARTS), peer, || {
        time("with", &format!("now=$({NOW}); sh test.sh >&2 && echo $now"))
    });
    vec![
        Figure::new("unused_engine_start_added_p50", unused - without, "ms", ""),
        Figure::new("peer_compose_up_p50", theirs, "ms", ""),
        Figure::new("services_start_added_p50", ours - theirs, "ms", "<= 3000 ms"),
    ]
}
