//! Sessions in a subdirectory of a repository, or without git. A checkpoint and a work tree must agree with each other.

use stratavore_checkpoint::{Cause, Checkpoint, PlainTree, SetupWatch};

use crate::world::{GIT_CRYPT, World};

const POINTER: &str = "printf 'version https://git-lfs.github.com/spec/v1\\noid sha256:%064d\\nsize 9\\n' 1";
/// What is uploaded, and where it is in the person's repository.
const KINDS: [(&str, &str); 2] = [("a/d", "d/"), ("loose", "")];

/// The person's clone is `a`, with the folder `d`. `loose` is a copy of that folder. The session works in `b`.
struct Session {
    world: World,
    first: Checkpoint,
}

impl Session {
    fn new(from: &str, start: &str) -> Self {
        let mut world = World::new(&format!(
            "git init -q; mkdir d; echo deps >.gitignore; cd d; echo 1 | tee f g; {start}
            git add -A ..; git commit -qm first; cp -a . ~/loose; cat ../.gitignore >>~/loose/.gitignore"
        ));
        let first = world.upload(from).checkpoint;
        let mut session = Self { world, first };
        session.move_to_another_host();
        session
    }

    fn move_to_another_host(&mut self) {
        self.world.sh("", "rm -rf b agent");
        self.world.restore("b");
        self.world.vault.note_plain_tree(self.world.last(), &self.world.at("agent")).unwrap();
    }

    fn set_up(&self, script: &str) {
        let watch = SetupWatch { top: &self.world.at("b"), home: &self.world.at("agent") };
        watch.begin().unwrap();
        self.world.sh("b", script);
        watch.record().unwrap();
    }

    fn work(&mut self, script: &str) {
        self.world.sh("b", &format!("{script}; echo $RANDOM$RANDOM >~/agent/plans"));
        self.world.take("b");
    }

    fn live(&self) -> PlainTree {
        PlainTree::open(&self.world.at("b"), &self.world.at("agent")).unwrap().unwrap()
    }

    #[track_caller]
    fn changed(&self) -> String {
        let last = self.world.last();
        let changes = self.world.fetch(self.world.new_vault()).changed_files(&self.first, last).unwrap();
        assert_eq!(last.files_changed as usize, changes.len(), "{changes:?}");
        Vec::from_iter(changes.into_iter().map(|change| change.path)).join(" ")
    }

    /// The pulled files with their contents.
    fn pulled(&self, folder: &str) -> String {
        self.world.pull("a").unwrap();
        let extract = format!("mkdir ~/out; git archive s | tar -xC ~/out; cd ~/out/{folder}");
        self.world.sh("a", &format!("{extract}; echo $(grep -r . --exclude=.gitignore | sort)"))
    }
}

#[test]
fn the_edits_of_the_setup_are_not_the_work_of_a_session_without_a_repository() {
    let setup = "echo setup | tee f made; rm g; mkdir deps; touch deps/x";
    // The session's work, the pulled files, the diff, and what the result names as the setup's.
    for (work, pulled, changed, named) in [
        (":", "f:1 g:1", "", "f g later made"),
        ("echo own | tee f made new", "f:own g:1 made:own new:own", "f made new", "g later"),
        ("rm made; echo own >g", "f:1 g:own", "g", "f later"),
        ("git init -q; echo own >new; save all", "f:1 g:1 new:own", "new", "f g later made"),
    ] {
        for (from, folder) in KINDS {
            let mut session = Session::new(from, ":");
            session.set_up(setup);
            session.work(work);
            session.move_to_another_host();
            session.set_up("echo setup >later");
            session.work(":");
            assert_eq!(session.changed(), changed, "{from}: {work}");
            let paths = session.live().setup_edits().unwrap();
            assert_eq!(Vec::from_iter(paths.iter().map(|path| path.to_str().unwrap())).join(" "), named);
            assert_eq!(session.pulled(folder), pulled, "{from}: {work}");
            let World { vault, .. } = &session.world;
            let delivered = vault.without_setup_edits(session.world.last()).unwrap();
            vault.restore(&delivered, &session.world.at("copy"), &|_| ()).unwrap();
            assert_eq!(session.world.sh("copy", "echo $(grep -r . * | sort)"), pulled, "{from}: {work}");
        }
    }
}

#[test]
fn a_repository_that_the_session_has_cloned_keeps_the_record_of_later_setups() {
    let mut session = Session::new("loose", ":");
    session.work("git init -q; git fetch -q ~/a main:refs/remotes/origin/main; git reset -q --hard origin/main; echo own >d/f");
    session.set_up("echo setup >d/f");
    session.work(":");
    assert_eq!(session.pulled("d"), "f:own g:1");
}

#[test]
fn a_checkpoint_in_the_middle_of_the_setup_has_no_work() {
    for (from, folder) in KINDS {
        let mut session = Session::new(from, ":");
        session.work("echo own >f");
        SetupWatch { top: &session.world.at("b"), home: &session.world.at("agent") }.begin().unwrap();
        session.work("echo half | tee f made; rm g");
        assert_eq!(session.changed(), "f", "{from}");
        session.move_to_another_host();
        session.set_up("echo whole >f");
        session.work(":");
        assert_eq!(session.pulled(folder), "f:own g:1", "{from}");
    }
}

#[test]
fn the_guards_of_a_session_without_a_repository_go_by_content() {
    let carry =
        "echo .env >.gitignore; echo 'workspace: {carry: [.env]}' >.stratavore.yaml; echo KEY=mine >.env";
    let pointer = &format!("{POINTER} >a.csv");
    let locked = &format!(
        "{GIT_CRYPT}; echo secret >a.key; git add a.key; git show :d/a.key >copy; mv copy a.key
        git config --remove-section filter.git-crypt"
    );
    for (start, work, expected) in [
        (":", "git init -q gen; echo 1 >gen/x", None),
        (carry, "echo more >>.env; echo 2 >f", None),
        (carry, "cp .env f", Some(("f", Cause::CopyOfCarried))),
        (&format!("{carry}; cp .env example"), "cp example other", None),
        (pointer, "echo row >>a.csv", Some(("a.csv", Cause::EditedPointer))),
        (pointer, "echo row >a.csv", None),
        (pointer, "mv a.csv b.csv", None),
        (":", &format!("echo An example: >>f; {POINTER} >>f"), None),
        (locked, "echo row >>a.key", Some(("a.key", Cause::EditedCiphertext))),
        (locked, "mv a.key b.key", None),
    ] {
        for (from, _) in KINDS {
            let mut session = Session::new(from, start);
            session.work(work);
            let world = &session.world;
            let refusals = world.fetch(world.new_vault()).delivered(world.last(), &[]).unwrap().refusals;
            let found = refusals
                .iter()
                .map(|refusal| (str::from_utf8(&refusal.path).unwrap(), refusal.cause.clone()));
            assert_eq!(Vec::from_iter(found), Vec::from_iter(expected.clone()), "{from}: {work}");
            assert_eq!(session.live().refusals().unwrap(), refusals, "{from}: {work}");
            if let Some((path, _)) = expected.as_ref().filter(|_| from == "a/d") {
                let notes = world.pull("a").unwrap().notes.concat();
                assert!(notes.contains(&format!("Not pulled: {path} is")), "{work}: {notes}");
                assert_eq!(world.sh("a", "git diff --name-only main s"), "", "{work}");
            }
        }
    }
}
