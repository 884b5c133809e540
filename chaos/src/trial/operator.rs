//! What an operator does to build and repair the cluster, by the steps of the manual. Each is repeated while faults are in its
//! way, and none accepts a loss, except of the pool's machines at a restore.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde_json::Value;
use uuid::Uuid;

use super::conversation;
use super::schedule::SLOTS;
use super::world::{TICK, UNKNOWN, World};
use crate::ran::Ran;

/// How long hosts get to send their conversations to a restored cluster. A message that a full disk has dropped never comes.
const RESEND_TIME: Duration = Duration::from_secs(60);

pub(super) fn succeeded(ran: Ran) -> Option<Ran> {
    (ran.code == Some(0)).then_some(ran)
}

impl World {
    /// Joins the second and third node to a cluster of one.
    pub(super) fn grow(&self) -> Option<()> {
        (1..SLOTS).try_for_each(|slot| self.add_node(slot))?;
        self.await_voters()
    }

    fn token(&self, role: &str) -> Option<PathBuf> {
        let ran = succeeded(self.cli(&["token", "create", "--role", role]))?;
        let file = self.machines().farm.path(&format!("token-{role}"));
        std::fs::write(&file, ran.stdout.lines().next()?).expect("write a token");
        Some(file)
    }

    fn add_node(&self, slot: usize) -> Option<()> {
        self.machines().new_node(slot);
        self.insist("joining a node", || {
            let token = self.token("node")?;
            let join = self.machines().node_join(slot, &token);
            succeeded(self.run("stratavored join", join))
        })?;
        self.machines().start_node(slot);
        Some(())
    }

    fn await_voters(&self) -> Option<()> {
        self.insist("giving three nodes a vote", || {
            let nodes = self.list(&["cluster", "status"]);
            let votes = |slot| {
                let address = self.machines().node_endpoint(slot);
                nodes.iter().any(|node| node["address"] == *address && node["voter"] == true)
            };
            (0..SLOTS).all(votes).then_some(())
        })
    }

    /// Replaces the node that was in this slot.
    pub(super) fn replace_node(&self, slot: usize) -> Option<()> {
        let address = self.machines().node_endpoint(slot);
        let find = || self.list(&["cluster", "status"]).into_iter().find(|node| node["address"] == *address);
        let id = self.insist("finding a node's id", find)?["id"].to_string();
        self.add_node(slot)?;
        self.remove(&["cluster", "remove", &id])?;
        self.await_voters()
    }

    pub(super) fn remove(&self, command: &[&str]) -> Option<()> {
        let mut request = Uuid::new_v4();
        self.insist(&format!("`{}`", command.join(" ")), || {
            let ran = self.cli(&[command, &["--request-id", &request.to_string()]].concat());
            // The id is kept for as long as the command line advises that.
            if !UNKNOWN.contains(&ran.code) && !ran.stderr.contains(&format!("--request-id {request}")) {
                request = Uuid::new_v4();
            }
            succeeded(ran).map(drop)
        })
    }

    pub(super) fn add_host(&self, slot: usize) -> Option<()> {
        self.machines().new_host(slot);
        self.insist("joining a host", || {
            let token = self.token("host")?;
            let join = self.machines().host_join(slot, &token);
            succeeded(self.run("stratavore-agent join", join))
        })?;
        self.machines().boot_host(slot);
        Some(())
    }

    /// Replaces the host that was in this slot. The old one can be removed once its sessions have left by themselves.
    pub(super) fn replace_host(&self, slot: usize) -> Option<()> {
        let old = self.host_name(slot);
        self.add_host(slot)?;
        self.remove(&["hosts", "remove", &old])
    }

    pub(super) fn host_name(&self, slot: usize) -> String {
        self.machines().hosts[slot].name.clone()
    }

    /// By slot, without those of the pool.
    pub(super) fn host_names(&self) -> Vec<String> {
        let machines = self.machines();
        machines.hosts.iter().take(machines.layout.hosts()).map(|host| host.name.clone()).collect()
    }

    pub(super) fn await_hosts(&self) -> Option<()> {
        self.insist("connecting all hosts", || {
            let hosts = self.list(&["hosts"]);
            let is_ready = |name: String| {
                hosts.iter().any(|host: &Value| host["name"] == *name && host["state"] == "ready")
            };
            self.host_names().into_iter().all(is_ready).then_some(())
        })
    }

    /// The first host of a cluster sets no deadlines until it has heard of a second.
    pub(super) fn await_deadlines(&self) -> Option<()> {
        self.insist("giving all hosts deadlines", || {
            let hosts = self.list(&["hosts"]);
            (!hosts.is_empty() && hosts.iter().all(|host| host["lease"] == "bounded")).then_some(())
        })
    }

    /// A session that goes on calling itself unsaved would hold up the next drain of its host.
    pub(super) fn await_stored(&self) {
        let hosts = self.host_names();
        let is_unsaved = |row: &Value| {
            hosts.iter().any(|host| row["host"] == **host)
                && row["problem"].as_str().is_some_and(|text| text.starts_with("not stored"))
        };
        self.insist("storing all sessions", || {
            Some(self.list(&["sessions"])).filter(|rows| !rows.is_empty() && !rows.iter().any(is_unsaved))
        });
    }

    /// Without this, a machine that forbids sandboxes would show only as a launch that waits.
    pub(super) fn check_sandboxes(&self) -> Option<()> {
        let list = || Some(self.list(&["hosts"])).filter(|hosts| !hosts.is_empty());
        let hosts = self.insist("listing the hosts", list)?;
        let features = hosts.iter().filter_map(|host| host["features"].as_array()).flatten();
        let cause = features.filter_map(Value::as_str).find(|feature| feature.starts_with("no-sandbox:"));
        if let Some(cause) = cause {
            self.mishap(format!("a host offers no sandboxes ({cause}); its log says why"));
        }
        cause.is_none().then_some(())
    }

    pub(super) fn uncordon_all(&self) -> Option<()> {
        (0..SLOTS).try_for_each(|slot| {
            let uncordon = || succeeded(self.cli(&["hosts", "uncordon", &self.host_name(slot)]));
            self.insist("`hosts uncordon`", uncordon).map(drop)
        })
    }

    fn backup_file(&self) -> PathBuf {
        self.machines().farm.path("backup")
    }

    pub(super) fn back_up(&self) -> Option<()> {
        let file = self.backup_file();
        let snapshot = || succeeded(self.cli(&["cluster", "snapshot", &file.to_string_lossy()]));
        self.insist("`cluster snapshot`", snapshot).map(drop)
    }

    /// Restores the backup after the loss of all nodes, and adds two nodes.
    pub(super) fn restore(&self) -> Option<()> {
        let file = self.backup_file();
        self.insist("`stratavored restore`", || {
            let restore = self.machines().node_restore(&file);
            succeeded(self.run("stratavored restore", restore))
        })?;
        self.machines().start_node(0);
        self.remove_destroyed_hosts()?;
        // The workflow of the backup has ended since, or has lost its machine.
        self.remove(&["kill", "--project", super::workflows::PROJECT, "--yes"])?;

        self.uncordon_all()?;
        self.grow()?;
        // A host that died before it had reported would hold up all older runners, until a person declared it dead.
        self.await_hosts()
    }

    /// Waits until the restored cluster shows the last message that each model has got. Until then a host has the only copy, and to
    /// destroy it would be the loss of two machines at once.
    pub(super) fn await_conversations(&self) {
        let deadline = Instant::now() + RESEND_TIME;
        let stories = self.evidence().sessions.clone();
        for (index, story) in stories.iter().enumerate() {
            let Some(last) = story.requests.last().and_then(|request| request.messages().last()) else {
                continue;
            };
            let is_shown = || {
                let shown = self.list(&["sessions", "show", &story.name, "--transcript"]);
                shown.iter().any(|session| {
                    session["transcript"].to_string().contains(&conversation::heading(index, last))
                })
            };
            while !is_shown() && Instant::now() < deadline {
                std::thread::sleep(TICK);
            }
        }
    }
}
