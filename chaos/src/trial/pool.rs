//! The provider of a trial's pool. The pool's command leaves a file for each call, and a thread of the trial makes and destroys the machines.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use super::judge::Promise;
use super::operator::succeeded;
use super::schedule::SLOTS;
use super::world::{World, lock};

pub(super) const POOL: &str = "spot";
const MACHINES_MAX: usize = 2;

/// Its arguments are a directory, the verb and the order. A removal ends when the machine is gone.
const COMMAND: &str = r#"cd "$0"; echo "$1 $2" >>calls
if [ "$1" = create ]; then echo "$STRATAVORE_TOKEN" >"$2.new"; mv "$2.new" "$2.token"; exit; fi
touch "$2.remove"; while [ -e "$2.remove" ]; do sleep 1; done"#;

/// The slot of each order's machine, while that exists.
pub(super) type Rented = BTreeMap<String, usize>;

impl World {
    fn provider_directory(&self) -> PathBuf {
        self.directory.join("provider")
    }

    pub(super) fn add_pool(&self) {
        let directory = self.provider_directory();
        fs::create_dir_all(&directory).expect("make the provider's directory");
        let max = format!("--max={MACHINES_MAX}");
        self.cli(&[
            "pools",
            "set",
            POOL,
            &max,
            "--idle=10s",
            "--join-timeout=60s",
            "--",
            "sh",
            "-c",
            COMMAND,
            &directory.to_string_lossy(),
        ])
        .ok();
    }

    /// Carries out the calls that have come. A machine tries to join until it has, or is removed.
    pub(super) fn serve_pool(&self) {
        let mut rented = lock(&self.rented);
        for file in
            self.provider_directory().read_dir().into_iter().flatten().flatten().map(|entry| entry.path())
        {
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            match name.split_once('.') {
                Some((order, "token")) if file.exists() => {
                    let slot =
                        *rented.entry(order.into()).or_insert_with(|| self.machines().new_pooled_host());
                    let join = self.machines().host_join(slot, &file);
                    if succeeded(self.run(&format!("joining the machine of order {order}"), join)).is_some() {
                        self.machines().boot_host(slot);
                        self.evidence().pooled_machines += 1;
                        fs::remove_file(&file).expect("take a call");
                    }
                }
                Some((order, "remove")) => {
                    rented.remove(order).into_iter().for_each(|slot| self.destroy_machine(order, slot));
                    fs::remove_file(file.with_extension("token")).ok();
                    fs::remove_file(&file).expect("answer a call");
                }
                _ => {}
            }
        }
        if rented.len() > 2 * MACHINES_MAX {
            self.breach(
                Promise::Pools,
                format!("a pool of at most {MACHINES_MAX} has {} machines", rented.len()),
            );
        }
    }

    fn destroy_machine(&self, order: &str, slot: usize) {
        self.note(&format!("the machine of order {order} is destroyed"));
        let token = self.provider_directory().join(format!("{order}.token"));
        let has_booted = fs::remove_file(token).is_err();
        if has_booted {
            self.machines().power_off_host(slot);
        }
        self.machines().hosts[slot].wipe();
    }

    /// Before a restore, the operator removes the pool's machines at the provider, since the backup does not know all of them.
    pub(super) fn destroy_pooled_machines(&self) {
        self.serve_pool();
        std::mem::take(&mut *lock(&self.rented))
            .iter()
            .for_each(|(order, slot)| self.destroy_machine(order, *slot));
    }

    /// After it, the cluster would wait for those that the backup has.
    pub(super) fn remove_destroyed_hosts(&self) -> Option<()> {
        let hosts = self
            .insist("listing the hosts", || Some(self.list(&["hosts"])).filter(|hosts| !hosts.is_empty()))?;
        let slots = Vec::from_iter((0..SLOTS).chain(lock(&self.rented).values().copied()));
        let pooled = hosts
            .iter()
            .filter(|host| host["labels"]["pool"] == POOL)
            .filter_map(|host| host["name"].as_str());
        pooled
            .filter(|name| slots.iter().all(|slot| self.host_name(*slot) != *name))
            .try_for_each(|name| self.remove(&["hosts", "remove", name, "--force"]))
    }

    /// Once the work is done.
    pub(super) fn judge_pool(&self) {
        if self.persist(|| lock(&self.rented).is_empty().then_some(())).is_none() {
            let pools = self.cli(&["pools"]).stdout;
            self.breach(
                Promise::Pools,
                format!("the machines of {:?} are never removed: {pools}", lock(&self.rented).keys()),
            );
        }
        let calls = fs::read_to_string(self.provider_directory().join("calls")).unwrap_or_default();
        let mut creations = Vec::from_iter(calls.lines().filter(|call| call.starts_with("create ")));
        creations.sort_unstable();
        for pair in creations.windows(2).filter(|pair| pair[0] == pair[1]) {
            self.breach(Promise::Pools, format!("`{}` was called twice", pair[0]));
        }
    }
}
