//! What a session delivers, held against git itself (rule G2): the same edits are made in the person's clone, committed there, and
//! cloned.
//!
//! Each feature of git has a folder of its own, with one file for each kind of edit. So one repository can try many pairs of feature and
//! edit at once, and a difference names its pair.

use std::collections::BTreeSet;

use stratavore_checkpoint::{
    Cause, CheckSettings, Checkpoint, Examination, LiveTree, Remote, Route, Sides, Target, Variant, Vault,
    Workbench,
};
use stratavore_needs as needs;

use self::Edit::{Add, Append, Chmod, Delete};
use crate::world::{GIT_CRYPT, World};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Edit {
    Append,
    Add,
    Delete,
    Chmod,
}

impl Edit {
    const ALL: [Self; 4] = [Append, Add, Delete, Chmod];

    const fn file(self) -> &'static str {
        match self {
            Append => "append",
            Add => "add",
            Delete => "delete",
            Chmod => "chmod",
        }
    }

    const fn script(self) -> &'static str {
        match self {
            Append => "write append edited",
            Add => "write add new",
            Delete => "rm delete",
            Chmod => {
                "if test -L chmod; then :; elif test -x chmod; then chmod -x chmod; else chmod +x chmod; fi"
            }
        }
    }
}

/// What becomes of an edit.
#[derive(Debug, Clone, PartialEq)]
enum Fate {
    Delivered,
    /// It needs the person's filter, or a branch in their submodule. So publishing refuses it.
    OnlyPulled,
    Refused(Cause),
}

struct Feature {
    /// Its folder, which is `$d` in the scripts.
    name: &'static str,
    /// For its files, in `.gitattributes`.
    attributes: &'static str,
    /// Runs in the person's clone before the first commit.
    prepare: &'static str,
    /// Runs there too, and in the oracle's fresh clone.
    settings: &'static str,
    /// Adds the text `$2` to the file `$1`.
    write: &'static str,
    /// Runs in the folder after the first commit.
    afterwards: &'static str,
    /// Any other edit is delivered.
    fates: &'static [(Edit, Fate)],
}

const fn feature(name: &'static str, attributes: &'static str) -> Feature {
    Feature {
        name,
        attributes,
        prepare: ":",
        settings: ":",
        write: "echo $2 >>$1",
        afterwards: ":",
        fates: &[],
    }
}

const CRLF: &str = r"printf '%s\r\n' $2 >>$1";
const HIDDEN: Fate = Fate::Refused(Cause::HiddenEdit);

static FEATURES: [Feature; 19] = [
    feature("plain", ""),
    feature("export-ignore", "export-ignore"),
    feature("eol", "text eol=crlf"),
    Feature { write: CRLF, ..feature("text", "text") },
    Feature { write: CRLF, ..feature("auto", "text=auto") },
    Feature { write: CRLF, ..feature("binary", "-text") },
    Feature { write: r#"echo "\$Id: old \$ $2" >>$1"#, ..feature("ident", "ident") },
    Feature {
        write: "echo $2 | iconv -t UTF-16LE >>$1",
        ..feature("wide", "text working-tree-encoding=UTF-16LE")
    },
    Feature { write: "echo $2 >>$1; chmod +x $1", ..feature("executable", "") },
    Feature { write: "ln -sfn $2 $1", ..feature("link", "") },
    Feature { prepare: "echo $d/add >>.gitignore", ..feature("ignored", "") },
    Feature { settings: "echo $d/add >>.git/info/exclude", ..feature("excluded", "") },
    Feature {
        settings: r#"echo "$d/* text" >>.git/info/attributes"#,
        write: CRLF,
        ..feature("own-attributes", "")
    },
    Feature {
        afterwards: "git update-index --skip-worktree *; echo private >>other",
        fates: &[(Append, HIDDEN), (Delete, HIDDEN), (Chmod, HIDDEN)],
        ..feature("skipped", "")
    },
    Feature {
        afterwards: "git update-index --assume-unchanged *; echo private | tee -a other append",
        fates: &[(Append, HIDDEN), (Delete, HIDDEN), (Chmod, HIDDEN)],
        ..feature("assumed", "")
    },
    Feature {
        prepare: GIT_CRYPT,
        write: "echo private $2 >>$1",
        fates: &[(Append, Fate::Refused(Cause::EditedCiphertext)), (Add, Fate::OnlyPulled)],
        ..feature("secrets", "filter=git-crypt")
    },
    Feature {
        prepare: "git config filter.strip.clean 'sed /output/d'",
        write: r"printf '%s\noutput\n' $2 >>$1",
        fates: &[(Append, Fate::OnlyPulled), (Add, Fate::OnlyPulled)],
        ..feature("stripped", "filter=strip -text")
    },
    Feature {
        write: "if test $1 = add; then git init -q add; (cd add; touch file; save inner); else echo $2 >>$1; fi",
        fates: &[(Add, Fate::Refused(Cause::NestedRepository))],
        ..feature("nested", "")
    },
    Feature {
        prepare: "(cd $d; git init -q; save inner); mv $d ../library; git submodule -q add ~/library $d",
        fates: &[
            (Append, Fate::OnlyPulled),
            (Add, Fate::OnlyPulled),
            (Delete, Fate::OnlyPulled),
            (Chmod, Fate::OnlyPulled),
        ],
        ..feature("submodule", "")
    },
];

static LFS: Feature =
    Feature { settings: "git lfs install --local --skip-repo", ..feature("large", "filter=lfs") };

/// Settings for a whole repository.
const SETTINGS: [&str; 3] = [
    "git config core.autocrlf true",
    "git config core.filemode false",
    r"git config core.sparseCheckout true; printf '/*\n!/plain/other\n' >.git/info/sparse-checkout",
];

/// Prints `MODE ID PATH` for the files of the commit `$1`, with those of its submodules in place of their gitlinks.
const LIST: &str = r#"list() { git ls-tree -r $1 | while read mode kind id path; do
    if test $kind = commit; then (cd $path; list $id $path/); else echo $mode $id $2$path; fi; done; }"#;
/// A check that depends on every file, and on git's opinion of them.
const CHECK: &str = "git status --porcelain; git ls-files -s
    find . -name .git -prune -o ! -type d -printf '%p %y %l' \\( -perm -u+x -printf ' x' -o -true \\) -printf '\\n' | sort
    find . -name .git -prune -o -type f -exec cksum {} + | sort";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Agent {
    LeavesUncommitted,
    Commits,
}

impl Feature {
    fn fate(&self, edit: Edit) -> &Fate {
        self.fates.iter().find(|(other, _)| *other == edit).map_or(&Fate::Delivered, |(_, fate)| fate)
    }

    /// Runs `script` in its folder.
    fn inside(&self, script: &str) -> String {
        format!("(write() {{ {}; }}; mkdir -p {1}; cd {1}; {script})", self.write, self.name)
    }
}

struct Case {
    features: Vec<&'static Feature>,
    setting: &'static str,
    edits: Vec<(&'static Feature, Edit)>,
}

impl Case {
    /// Has the edits that `is_wanted` selects, and one that is unrelated to all features.
    fn new(
        features: impl IntoIterator<Item = &'static Feature>,
        setting: &'static str,
        mut is_wanted: impl FnMut(&Fate) -> bool,
    ) -> Self {
        // In a sparse checkout, git takes `skip-worktree` off every file that exists.
        let fits = |feature: &&Feature| !(setting.contains("sparse") && feature.name == "skipped");
        let features = Vec::from_iter(features.into_iter().filter(fits));
        let mut edits = Vec::new();
        for feature in &features {
            for edit in Edit::ALL.into_iter().filter(|edit| is_wanted(feature.fate(*edit))) {
                edits.push((*feature, edit));
            }
        }
        Self { features, setting, edits }
    }

    fn for_features(&self, script: impl Fn(&Feature) -> String) -> String {
        Vec::from_iter(self.features.iter().map(|feature| format!("d={}; {}", feature.name, script(feature))))
            .join("\n")
    }

    fn settings(&self) -> String {
        format!(
            "mkdir -p .git/info; {}\n{}",
            self.setting,
            self.for_features(|feature| feature.settings.into())
        )
    }

    /// The person's clone is `a`, and their server is `remote`.
    fn create_world(&self) -> World {
        let create = self.for_features(|feature| {
            let files =
                feature.inside("for file in append delete chmod other; do write $file $d-$file; done");
            format!("{files}; echo \"$d/* {}\" >>.gitattributes; {}", feature.attributes, feature.prepare)
        });
        World::new(&format!(
            "git init -q; echo first >unrelated\n{}\n{create}
            git add -A --sparse; git commit -qm first; git ls-files -s | grep -v ^16 | cut -f2 | xargs rm; git reset -q --hard
            git clone -q --bare . ../remote\n{}",
            self.settings(),
            self.for_features(|feature| feature.inside(feature.afterwards)),
        ))
    }

    fn edit_script(&self) -> String {
        let edits = Vec::from_iter(self.edits.iter().map(|(feature, edit)| feature.inside(edit.script())));
        format!("echo second >>unrelated\n{}", edits.join("\n"))
    }

    fn expected_refusals(&self) -> BTreeSet<String> {
        let mut refusals = BTreeSet::new();
        for (feature, edit) in &self.edits {
            if let Fate::Refused(cause) = feature.fate(*edit) {
                refusals.insert(format!("{}/{} {cause:?}", feature.name, edit.file()));
            }
        }
        refusals
    }

    /// Returns the files that git commits in a copy of the person's clone. It leaves a fresh clone of them in `clone`.
    fn ask_git(&self, world: &World) -> String {
        let delivered =
            self.edits.iter().filter(|(feature, edit)| !matches!(feature.fate(*edit), Fate::Refused(_)));
        let delivered = Self { features: Vec::new(), setting: "", edits: delivered.copied().collect() };
        world.sh(
            "",
            &format!(
                "{LIST}; cp -a a oracle; cd oracle; {}
                git submodule -q foreach 'git add -A; git diff --cached --quiet || git commit -qm work'; save work; list HEAD
                {{ git clone -qn . ../clone; cd ../clone; {}
                if test -d ../oracle/.git/lfs; then cp -a ../oracle/.git/lfs .git; fi; git reset -q --hard; }} >&2",
                delivered.edit_script(),
                self.settings()
            ),
        )
    }

    fn run(&self, agents: &[Agent]) {
        let mut world = self.create_world();
        let first = world.upload("a").checkpoint;
        let before = world.sh("a", &format!("{LIST}; list HEAD"));
        let expected = self.ask_git(&world);
        let start = world.sh("a", "git rev-parse HEAD");
        for &agent in agents {
            println!("{agent:?}, with `{}`", self.setting);
            let tree = format!("{agent:?}");
            world.base = Some(first.clone());
            world.restore(&tree);
            assert!(!world.has_stored("private"));
            world.sh(&tree, &self.edit_script());
            if agent == Agent::Commits {
                world.sh(&tree, "git add -A; git commit -qam work");
            }
            let last = world.take(&tree).checkpoint;

            let vault = world.fetch(world.new_vault());
            let refusals = vault.delivered(&last, &[&start]).unwrap().refusals;
            let refusals = refusals.iter().filter(|refusal| refusal.blocks(Route::Pull));
            let refusals =
                refusals.map(|refusal| format!("{} {:?}", refusal.path.escape_ascii(), refusal.cause));
            assert_eq!(BTreeSet::from_iter(refusals), self.expected_refusals());

            // What is refused is missing from the branch. The notes name its folder, if not every file.
            let notes = world.pull("a").unwrap().notes.concat();
            assert_eq!(world.sh("a", &format!("{LIST}; list s")), expected, "{notes}");
            assert!(!notes.contains("when the session began"), "{notes}");
            assert!(!world.sh("a", "git cat-file --batch-all-objects --batch").contains("private"));
            for refusal in self.expected_refusals() {
                assert!(notes.contains(refusal.split_inclusive('/').next().unwrap()), "{refusal}: {notes}");
            }

            let sides = Sides { first: first.clone(), last, base_tip: None };
            if self.expected_refusals().is_empty() {
                assert_eq!(
                    changed_files(&vault, &sides.first, &sides.last),
                    differing_paths(&before, &expected)
                );
            }
            let live = LiveTree::read(&world.at(&tree), &[&start]).unwrap().unwrap();
            if self.edits.iter().any(|(feature, edit)| *feature.fate(*edit) != Fate::Delivered) {
                self.assert_publishing_refuses(&live);
                continue;
            }
            assert_check_agrees(&world, &vault, &sides, &format!("{tree}-checked"));
            assert_eq!(live.refusals(Route::Publish), []);
            assert_eq!(publish(&mut world, &tree, &live), world.sh("oracle", "git rev-parse HEAD^{tree}"));
        }
    }

    fn assert_publishing_refuses(&self, live: &LiveTree) {
        let refusals = live.refusals(Route::Publish);
        for (feature, edit) in
            self.edits.iter().filter(|(feature, edit)| *feature.fate(*edit) != Fate::Delivered)
        {
            let path = format!("{}/{}", feature.name, edit.file());
            assert!(
                refusals.iter().any(|refusal| path.as_bytes().starts_with(&refusal.path)),
                "{path}: {refusals:?}"
            );
        }
    }
}

fn changed_files(vault: &Vault, first: &Checkpoint, last: &Checkpoint) -> BTreeSet<String> {
    vault.changed_files(first, last).unwrap().into_iter().map(|change| change.path).collect()
}

/// The arguments are the output of [`LIST`].
fn differing_paths(before: &str, after: &str) -> BTreeSet<String> {
    let differing = &BTreeSet::from_iter(before.lines()) ^ &BTreeSet::from_iter(after.lines());
    differing.iter().map(|line| line.rsplit(' ').next().unwrap().to_owned()).collect()
}

/// The evidence must find what a check finds in the oracle's clone.
fn assert_check_agrees(world: &World, vault: &Vault, sides: &Sides, tree: &str) {
    let comparison = vault.compare(sides, &CheckSettings::default()).unwrap();
    let overlay = &comparison.overlays[&Variant::Change];
    vault.restore_variant(&sides.last, overlay, &(&world.at(tree)).into(), None).unwrap();
    assert_eq!(world.sh(tree, CHECK), world.sh("clone", &format!("git submodule -q update --init; {CHECK}")));
}

/// Commits as a host does. Returns the tree of the commit that a node would push.
fn publish(world: &mut World, tree: &str, live: &LiveTree) -> String {
    live.stage().unwrap();
    world.sh(tree, "git commit -q --allow-empty -m work");
    let bench = Workbench::create(&world.at(&format!("{tree}-bench"))).unwrap();
    let checkpoint = world.take_into(tree, &bench);
    let remote = Remote { url: world.at("remote").display().to_string(), ..Remote::default() };
    let target = Target { remote, branch: "stratavore/s".into(), base: "main".into(), ..Target::default() };
    match bench.examine(&checkpoint, &target, &[]).unwrap() {
        Examination::Ready(push) => world.sh(tree, &format!("git rev-parse {}^{{tree}}", push.commit)),
        other => panic!("{other:?}"),
    }
}

const BOTH: [Agent; 2] = [Agent::LeavesUncommitted, Agent::Commits];

fn is_delivered(fate: &Fate) -> bool {
    *fate == Fate::Delivered
}

#[test]
fn g2_an_unrelated_edit_delivers_nothing_else() {
    Case::new(&FEATURES, ":", |_| false).run(&[Agent::Commits]);
}

#[test]
fn g2_edits_are_delivered_as_git_commits_them() {
    Case::new(&FEATURES, ":", is_delivered).run(&BOTH);
}

#[test]
fn g2_what_needs_the_persons_clone_is_pulled_and_not_published() {
    Case::new(&FEATURES, ":", |fate| *fate == Fate::OnlyPulled).run(&[Agent::LeavesUncommitted]);
}

#[test]
fn g2_what_git_would_lose_or_damage_is_refused_and_the_rest_is_pulled() {
    Case::new(&FEATURES, ":", |_| true).run(&BOTH);
}

#[test]
fn g2_lfs_files_are_delivered_as_git_commits_them() {
    if needs::lacks(needs::program("git-lfs")) {
        return;
    }
    Case::new([&LFS], ":", is_delivered).run(&BOTH);
}

#[test]
fn g2_local_settings_count_as_they_do_for_git() {
    for (setting, agent) in SETTINGS.into_iter().zip(BOTH.into_iter().cycle()) {
        Case::new(&FEATURES, setting, is_delivered).run(&[agent]);
    }
}

#[test]
fn g2_random_combinations_are_delivered_as_git_commits_them() {
    let mut state = 1_u64;
    let mut toss = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        state >> 63 == 0
    };
    // Each setting meets the other kind of agent here.
    for (setting, agent) in SETTINGS.into_iter().zip(BOTH.into_iter().cycle().skip(1)) {
        let features = Vec::from_iter(FEATURES.iter().filter(|_| toss()));
        Case::new(features, setting, |fate| !matches!(fate, Fate::Refused(_)) && toss()).run(&[agent]);
    }
}
