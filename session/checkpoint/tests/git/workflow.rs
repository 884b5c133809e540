//! Runs tasks one after another as nodes and hosts do, each with a vault of its own. The person's directory is `a`.

use std::fs;

use stratavore_checkpoint::{
    Baseline, Checkpoint, MergePlan, TaskRun, Tip, record_conflicts, switch_to_new_branch,
};

use crate::world::World;

pub(crate) struct Workflow {
    pub(crate) world: World,
    /// The tree of the Nth is `tN`.
    pub(crate) runs: Vec<TaskRun>,
    /// Of the last merge, like `notes`.
    pub(crate) conflicts: Vec<String>,
    pub(crate) notes: String,
}

impl Workflow {
    pub(crate) fn new(script: &str) -> Self {
        Self { world: World::new(script), runs: Vec::new(), conflicts: Vec::new(), notes: String::new() }
    }

    /// Makes the tree of the next task, from the person's files if it comes after none. Returns its name.
    pub(crate) fn start(&mut self, after: &[usize]) -> String {
        let name = format!("t{}", self.runs.len());
        self.world.new_session();
        let root = if after.is_empty() {
            self.world.take("a");
            self.world.restore(&name);
            self.world.last().clone()
        } else {
            self.merge(after, &name)
        };
        switch_to_new_branch(&self.world.at(&name), &name).unwrap();
        self.world.baseline = Some(Baseline::read(&self.world.at(&name), None).unwrap());
        self.world.root = Some(root.clone());
        self.runs.push(TaskRun { after: after.into(), root, work: None });
        name
    }

    fn merge(&mut self, after: &[usize], name: &str) -> Checkpoint {
        let World { vault, .. } = &self.world;
        let tips = Vec::from_iter(after.iter().map(|at| Tip { name: format!("t{at}"), at: *at }));
        let json = serde_json::to_string(&MergePlan::new(&self.runs, &tips)).unwrap();
        let plan: MergePlan = serde_json::from_str(&json).unwrap();
        for pack in plan.checkpoints().flat_map(|checkpoint| &checkpoint.packs) {
            fs::copy(self.world.at("store").join(&pack.name), vault.pack_path(pack)).unwrap();
        }
        let merged = vault.merge(&plan, None).unwrap();
        vault.restore(&merged.checkpoint, &self.world.at(name), &|_| ()).unwrap();
        self.conflicts = record_conflicts(&self.world.at(name), &merged.conflicts).unwrap();
        self.notes = merged.notes.join("\n");
        self.runs[after[plan.first()]].root.clone()
    }

    /// Does the work of the task that was started last.
    pub(crate) fn finish(&mut self, script: &str) {
        let at = self.runs.len() - 1;
        let name = format!("t{at}");
        self.world.sh(&name, script);
        self.runs[at].work = Some(self.world.take(&name).checkpoint);
    }

    pub(crate) fn run(&mut self, after: &[usize], script: &str) {
        self.start(after);
        self.finish(script);
    }
}
