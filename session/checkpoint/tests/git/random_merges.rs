//! Random histories and graphs of tasks. Each task is also a branch of the repository `oracle`, where all work is committed and
//! `git merge` merges it.

use crate::workflow::Workflow;

const TASKS: usize = 8;
/// The labels of markers are left out.
const DESCRIBE: &str = "for f in $(ls); do stat -c '%n %A' $f; sed -E 's/^([<>]{7,}) .*/\\1/' $f; done";
const RESOLVE: &str = "rm -rf .stratavore-conflicts; ls | xargs -r sed -i '/^[<=>]/d'";
const COMMIT: &str = "git add -A; git commit -q --allow-empty -m";

struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % bound
    }

    fn edit(&mut self) -> String {
        let word = self.below(1_000_000);
        let change = match self.below(10) {
            0..=2 => format!("seq -f '{word} line %g' 20 >n{word}"),
            3..=6 => format!("sed -i '{}s/$/ {word}/' $f", 1 + 6 * self.below(3)),
            7 => "rm $f".into(),
            8 => format!("mv $f r{word}"),
            _ => "chmod +x $f".into(),
        };
        format!("set -- $(ls); if [ $# != 0 ]; then shift $(({} % $#)); f=$1; {change}; fi", self.below(1000))
    }

    fn work(&mut self, name: &str) -> String {
        let mut steps = vec![RESOLVE.to_owned()];
        for _ in 0..self.below(4) {
            steps.push(self.edit());
            steps.push(match self.below(6) {
                0 | 1 => format!("{COMMIT} {name}"),
                2 => format!("{COMMIT} {name}; {}; {COMMIT} {name} --amend", self.edit()),
                3 => "git add -A".into(),
                _ => ":".into(),
            });
        }
        steps.join("\n")
    }
}

/// Changes the person's repository or not, and puts the oracle at its files.
fn prepare_launch(flow: &Workflow, random: &mut Random, at: usize) {
    let change = match random.below(4) {
        0 => format!("{}; {COMMIT} between{at}", random.edit()),
        1 => format!(
            "git reset -q --hard; git clean -qf; git switch -qc b{at} first; {}; {COMMIT} b{at}",
            random.edit()
        ),
        2 => random.edit(),
        _ => ":".into(),
    };
    // With a fixed date, two launches from the same files share their commit.
    let snapshot = "export GIT_INDEX_FILE=~/index GIT_{AUTHOR,COMMITTER}_DATE='@1 +0000'; git add -A
        git push -qf ../oracle $(git commit-tree -p HEAD -m launch $(git write-tree)):refs/heads/launch
        unset GIT_INDEX_FILE; git -C ../oracle switch -qd launch";
    flow.world.sh("a", &format!("{change}; {snapshot}"));
}

fn check(seed: u64) {
    let mut random = Random(seed);
    let mut flow = Workflow::new(
        "git init -q; for f in a b c d; do seq -f \"$f line %g\" 20 >$f; done; save first; git tag first; git clone -q . ../oracle",
    );
    for at in 0..TASKS {
        let mut after = Vec::new();
        let count = if at < 2 { 0 } else { [0, 1, 2, 2, 2, 3][random.below(6)].min(at) };
        while after.len() < count {
            let other = random.below(at);
            after.extend((!after.contains(&other)).then_some(other));
        }
        let names = String::from_iter(after.iter().map(|other| format!(" t{other}")));
        let mut conflicts = String::new();
        if after.is_empty() {
            prepare_launch(&flow, &mut random, at);
        } else {
            let merge = format!(
                "set -- $(git rev-parse {names} | grep -F \"$(git merge-base --independent {names})\"); git switch -qd $1; shift
                for t; do git merge -q --no-commit $t >&2 || git ls-files -u | cut -f2; {COMMIT} merge{at}; done"
            );
            conflicts = flow.world.sh("oracle", &merge);
        }
        let name = flow.start(&after);
        let case = format!("seed {seed}: {name} after{names}");
        assert_eq!(flow.world.sh(&name, DESCRIBE), flow.world.sh("oracle", DESCRIBE), "{case}");
        if !after.is_empty() {
            assert_eq!(flow.conflicts.is_empty(), conflicts.is_empty(), "{case}: {:?}", flow.conflicts);
            assert!(
                conflicts.lines().all(|path| flow.conflicts.contains(&path.into())),
                "{case}: {conflicts}"
            );
            let dropped =
                format!("for t in {names}; do git rev-list $(git -C ../$t rev-parse HEAD) ^HEAD; done");
            assert_eq!(flow.world.sh(&name, &dropped), "", "{case}");
        }
        let work = random.work(&name);
        flow.finish(&work);
        flow.world.sh("oracle", &format!("{work}; {COMMIT} {name}; git branch {name}"));
    }
}

/// `STRATAVORE_MERGE_SEEDS` sets the number of graphs.
#[test]
fn w2_each_successor_gets_what_git_merge_gives() {
    let seeds = std::env::var("STRATAVORE_MERGE_SEEDS").map_or(4, |count| count.parse().unwrap());
    (0..seeds).for_each(check);
}
