//! What a node pushes, and what it refuses to (rule G2).

use stratavore_checkpoint::{
    Error, Examination, Ownership, Push, Remote, Target, Workbench, WorkflowRefusal, find_keys,
};
use stratavore_needs as needs;

use crate::world::{GIT_CRYPT, SECRET, SMALL, World};

/// A session in `a`, the server in `remote`, and a person's clone in `person`.
struct Scene {
    world: World,
    bench: Workbench,
    target: Target,
}

impl Scene {
    fn new(script: &str) -> Self {
        let mut world = World::new(&format!(
            "{SMALL}; {script}; git clone -q --bare . ../remote; git clone -qn ../remote ../person; git tag start"
        ));
        world.take("a");
        let remote = Remote { url: world.at("remote").display().to_string(), ..Remote::default() };
        let target =
            Target { remote, branch: "stratavore/s".into(), base: "main".into(), ..Target::default() };
        Self { bench: Workbench::create(&world.at("bench")).unwrap(), world, target }
    }

    #[track_caller]
    fn after(&mut self, script: &str) -> Examination {
        self.world.sh("a", &format!("{script}; mkdir -p ../agent; echo >>../agent/plans"));
        let checkpoint = self.world.take_into("a", &self.bench);
        self.bench
            .examine(&checkpoint, &self.target, &[SECRET.into(), "1".into(), "with/a/slash".into()])
            .unwrap()
    }

    #[track_caller]
    fn ready(&mut self, script: &str) -> (String, Option<String>) {
        match self.after(script) {
            Examination::Ready(Push { commit, over, .. }) => (commit, over),
            other => panic!("{script}: {other:?}"),
        }
    }

    #[track_caller]
    fn publish(&mut self, script: &str) -> String {
        let (commit, over) = self.ready(script);
        self.bench.push(&self.target, &commit, over.as_deref()).unwrap();
        assert_eq!(self.world.sh("remote", "git rev-parse stratavore/s"), commit);
        self.target.pushed.clone_from(&commit);
        commit
    }

    #[track_caller]
    fn refuses(&mut self, script: &str, words: &str) {
        let found = self.after(script);
        assert!(
            matches!(&found, Examination::Refused(why) if why.contains(words) && !why.contains(SECRET)),
            "{script}: {found:?}"
        );
        self.world.sh("a", "git reset -q --hard start; git clean -qffd");
    }

    fn person(&self, branch: &str, script: &str) {
        self.world.sh("person", &format!("git fetch -q; git reset -q --hard origin/{branch}; {script}; git push -qf origin HEAD:{branch}"));
    }
}

#[test]
fn g2_what_a_person_does_to_the_branch_is_never_undone() {
    let mut scene = Scene::new(":");
    assert_eq!(scene.after(":"), Examination::Empty);
    assert_eq!(scene.after("echo 2 >f"), Examination::Uncommitted);
    let first = scene.publish("save second");
    scene.bench.push(&scene.target, &first, None).expect("a push whose answer was lost can be repeated");
    scene.target.pushed.clear();
    assert_eq!(scene.after(":"), Examination::UpToDate { commit: first.clone() });

    let (commit, over) = scene.ready("echo 3 >f; save third");
    scene.target.pushed = first;
    scene.person("stratavore/s", "touch theirs; save theirs");
    assert!(matches!(
        scene.bench.push(&scene.target, &commit, over.as_deref()),
        Err(Error::PushOutdated { .. })
    ));
    assert_eq!(scene.after(":"), Examination::Behind);
    let theirs = scene.world.sh("person", "git rev-parse HEAD");
    assert!(matches!(
        scene.bench.push(&scene.target, &commit, Some(&theirs)),
        Err(Error::PushRefused { .. })
    ));
    assert_eq!(
        scene.after("git pull -q --no-rebase --no-commit -s ours ../remote stratavore/s"),
        Examination::Uncommitted
    );
    let merged = scene.publish("save merge");

    scene.person("stratavore/s", "git reset -q --hard HEAD^");
    assert_eq!(scene.after(":"), Examination::UpToDate { commit: merged });
    assert_eq!(scene.after("echo 4 >f; save fourth"), Examination::Behind);
}

#[test]
fn g2_only_a_branch_of_the_cluster_is_pushed_and_a_refusal_is_told_from_an_outage() {
    let mut scene = Scene::new("git branch stratavore/s");
    assert_eq!(scene.after("echo 2 >f; save second"), Examination::Taken);
    let (commit, _) = scene.ready("git -C ../remote branch -D stratavore/s");
    let push = |branch: &str| {
        scene
            .bench
            .push(&Target { branch: branch.into(), ..scene.target.clone() }, &commit, None)
            .unwrap_err()
    };
    for branch in ["other", "stratavore/../other", "stratavore/a:b"] {
        assert!(matches!(push(branch), Error::PushRefused { .. }));
    }
    scene.world.sh("remote", "mkdir -p hooks; printf '#!/bin/sh\necho it is protected; exit 1' >hooks/pre-receive; chmod +x hooks/*");
    assert!(
        matches!(push("stratavore/internal"), Error::PushRefused { why, .. } if why.contains("it is protected"))
    );
    scene.world.sh("", "mv remote away");
    assert!(matches!(push("stratavore/s"), Error::RemoteAway { .. }));
    scene.refuses("mv ../away ../remote; git checkout -q --orphan new; save new", "no history in common");
    assert!(
        matches!(scene.after("mv .git ../git"), Examination::Refused(why) if why.contains("not a git repository"))
    );
}

#[test]
fn g2_every_new_commit_is_searched_for_secrets() {
    let mut scene = Scene::new("echo ghp_$(seq -s '' 40 57) >fixture; save fixture");
    for (script, words) in [
        ("echo $SECRET >new", "new (holds a secret) is left out"),
        ("echo $SECRET >f; save one; echo 2 >f; save two", "f in commit"),
        ("echo 2 >f; save $SECRET", "the message"),
        ("echo with/a/slash >f; save one; echo 2 >f; save two", "f in commit"),
        ("echo 2 >f; save with/a/slash", "the message"),
        ("(head -c 1048570 /dev/urandom; echo with/a/slash) >binary; save one", "binary in commit"),
        ("(head -c 50 /dev/zero; echo with/a/slash) | base64 >f; save one", "f in commit"),
        ("echo with%2Fa%2Fslash >f; save one", "f in commit"),
        ("echo $SECRET >f; save one; git revert -n HEAD; save two", "rewrite the unpublished commits"),
        ("touch $SECRET; save one", "the name of a file"),
        ("mkdir -p with/a; touch with/a/slash; save one", "the name of a file"),
        ("(head -c 1048570 /dev/urandom; echo $SECRET) >binary; save one", "binary in commit"),
        (
            "touch x; save x; git reset -q --hard start; git merge -q --no-ff --no-commit ORIG_HEAD; echo $SECRET >f; save m",
            "f in commit",
        ),
        ("echo ghp_$(seq -s '' 10 27) >f; save one", "a GitHub token"),
        ("printf -- '-----BEGIN %s KEY-----\n%s\n' PRIVATE $(seq -s '' 10 41) >f; save one", "a private key"),
    ] {
        scene.refuses(script, words);
    }
    scene.world.sh("a", "echo $SECRET >f; git stash -q");
    scene.publish("echo 1 AKIAIOSFODNN7EXAMPLE >>fixture; save harmless");
}

#[test]
fn g2_carried_files_stay_out() {
    let mut scene = Scene::new(
        "echo 'workspace: {carry: [\".env*\"]}' >.stratavore.yaml; printf '.env*\n!.env.sample' >.gitignore
        echo PASSWORD=mine >.env; echo $SECRET >.env.key; save rules",
    );
    assert_eq!(scene.after(":"), Examination::Empty);
    scene.refuses("cp .env notes; save copy", "only carries");
    scene.refuses("echo more >>.env; git add -f .env; save forced", "only carries");
    scene.refuses("echo new >.env.later; git add -f .env.later; save forced", "only carries");
    scene.publish("echo PASSWORD= >.env.sample; save sample");
}

#[test]
fn g2_files_of_filters_are_not_published_in_clear_and_conversions_are_no_changes() {
    if needs::lacks(needs::program("git-lfs")) {
        return;
    }
    let mut scene = Scene::new(&format!(
        r"git lfs install --local --skip-repo; {GIT_CRYPT}
        printf '*.bin filter=lfs\n*.bat text eol=crlf\n' >>.gitattributes
        echo clear >a.key; echo large >a.bin; printf 'a\r\n' >a.bat; save filters",
    ));
    assert_eq!(scene.after(":"), Examination::Empty);
    for file in ["a.key", "a.bat", "a.bin"] {
        assert_eq!(scene.after(&format!("git checkout -q .; echo more >>{file}")), Examination::Uncommitted);
    }
    scene.world.sh("a", "git checkout -q .");
    scene.refuses(
        "echo other >b.key; git -c filter.git-crypt.clean=cat add b.key; git commit -qm clear",
        "in clear",
    );
    scene.refuses("sed -i 1d .gitattributes; echo more >>a.key; save clear", "in clear");
    scene.publish("echo secret >a.key; printf 'b\\r\\n' >>a.bat; save encrypted");
}

#[test]
fn g2_lfs_objects_are_searched_and_reach_the_server_before_their_commits() {
    if needs::lacks(needs::program("git-lfs")) {
        return;
    }
    let mut scene = Scene::new(
        "git lfs install --local --skip-repo; echo '*.bin filter=lfs' >.gitattributes; save attributes",
    );
    let damage = "echo 1 >a.bin; git add a.bin; for f in .git/lfs/objects/*/*/*; do rm -f $f; echo 2 >$f; done; git commit -qm a; rm a.bin; touch other";
    for (script, words) in [
        ("echo with/a/slash >a.bin; save leak; echo clean >a.bin", "holds the value of a secret"),
        ("echo absent >../absent; git lfs pointer --file=../absent >a.bin", "the session lacks"),
        (damage, "has damaged"),
        (
            "echo raw >a.bin; git update-index --add --cacheinfo 100644,$(git hash-object -w --no-filters a.bin),a.bin; git commit -qm raw; echo next >a.bin",
            "without its filter",
        ),
        (
            "echo 1 >../one; git lfs pointer --file=../one >a.bin; echo row >>a.bin",
            "an edited Git LFS pointer",
        ),
        ("git config -f .lfsconfig lfs.url file://$PWD/../other; echo far >a.bin", "separate LFS server"),
    ] {
        scene.refuses(&format!("{script}; save work"), words);
    }

    let (commit, _) = scene.ready("echo first >a.bin; save first; echo second >a.bin; save second");
    scene.world.sh("remote", "rm -rf lfs; touch lfs");
    let pushed = scene.bench.push(&scene.target, &commit, None);
    assert!(matches!(pushed, Err(Error::LfsUpload { .. })), "{pushed:?}");
    assert_eq!(scene.world.sh("remote", "rm lfs; git branch --list 'stratavore/*'"), "");
    scene.publish(":");
    assert_eq!(scene.world.sh("remote", "cat lfs/objects/*/*/* | sort"), "first\nsecond");
}

#[test]
fn g2_work_in_a_submodule_is_not_dropped_silently() {
    let mut scene = Scene::new("git clone -q . ../library; git submodule -q add ~/library sub; save sub");
    assert_eq!(scene.after(":"), Examination::Empty);
    scene.refuses("echo 2 >sub/f", "sub/ is a repository of its own");
    assert_eq!(scene.after("(cd sub; save inner)"), Examination::Uncommitted);
    scene.refuses("save outer", "only the session has");
    scene.publish("git -C sub push -q origin HEAD:refs/heads/new; save outer");
}

#[test]
fn g2_only_the_sessions_own_changes_of_ci_are_named() {
    let mut scene = Scene::new(
        "mkdir -p .github/workflows; touch .github/workflows/ci.yml Jenkinsfile .drone.yml; save ci",
    );
    scene.person("main", "echo 2 >.drone.yml; echo 2 >f; save theirs");
    let found = scene.after(
        "echo 2 | tee .github/workflows/ci.yml .github/CODEOWNERS; save one; rm Jenkinsfile; save two",
    );
    let Examination::Ready(Push { ci_files, messages, .. }) = found else { panic!("{found:?}") };
    let blob = scene.world.sh("a", "git rev-parse HEAD:.github/workflows/ci.yml");
    assert_eq!(ci_files, [(".github/workflows/ci.yml".into(), blob), ("Jenkinsfile".into(), String::new())]);
    assert_eq!(messages, ["one", "two"]);

    scene.publish("echo 3 >f; save three");
    let conflicts =
        scene.bench.conflicts(&scene.target.remote, "main", &["stratavore/s".into(), "gone".into()]);
    assert_eq!(conflicts.unwrap(), [("stratavore/s".into(), vec!["f".into()])].into());
    let found = scene.after("git pull -q --no-rebase -X ours ../remote main");
    assert!(matches!(&found, Examination::Ready(Push { ci_files, .. }) if ci_files.is_empty()), "{found:?}");
}

#[test]
fn g2_many_checkpoints_leave_few_packs() {
    let mut scene = Scene::new(":");
    for number in 0..66 {
        scene.world.sh("a", &format!("echo {number} >f"));
        scene.world.take_into("a", &scene.bench);
    }
    assert!(scene.world.sh("bench", "find . -name '*.pack'").lines().count() < 10);
    scene.publish("save all");
}

#[test]
fn g2_only_recorded_commits_are_replaced_and_only_by_a_session_that_has_had_them() {
    const SEE: &str = "git update-ref refs/stratavore/seen HEAD";
    const REWORD: &str = "git reset -q --soft HEAD~; save better";
    for (is_recorded, before, is_pushed_to, expected) in [
        (true, SEE, false, "is_rewrite: true"),
        (false, SEE, false, "not on record"),
        (true, SEE, true, "somebody else"),
        (true, ":", false, "Behind"),
    ] {
        let mut scene = Scene::new(":");
        let first = scene.publish("echo 2 >f; save second");
        scene.target.ownership = Ownership::Cluster {
            prefix: "stratavore/".into(),
            commits: Vec::from_iter(is_recorded.then_some(first)),
        };
        if is_pushed_to {
            scene.person("stratavore/s", "touch theirs; save theirs");
        }
        let found = scene.after(&format!("{before}; {REWORD}"));
        assert!(format!("{found:?}").contains(expected), "{found:?}");
        if let Examination::Ready(Push { commit, over, .. }) = found {
            let persons = Target { ownership: Ownership::Person, ..scene.target.clone() };
            assert!(matches!(
                scene.bench.push(&persons, &commit, over.as_deref()),
                Err(Error::PushRefused { .. })
            ));
            scene.person("stratavore/s", "touch late; save late");
            assert!(matches!(
                scene.bench.push(&scene.target, &commit, over.as_deref()),
                Err(Error::PushOutdated { .. })
            ));
        }
    }
}

#[test]
fn g2_a_rebase_replaces_commits_of_people_only_by_exact_copies() {
    const REBASE: &str = "git rebase -q origin/main";
    const LOST: &str = "lost or changed";
    let update = "git merge -q --no-commit --no-ff origin/main";
    // Whether the repository needs rebases, what the person pushes, what the session does with it, and the finding.
    for (is_rebased, pushed, script, expected) in [
        (true, String::new(), REBASE.to_owned(), "is_rewrite: true"),
        (true, format!("{update}; save Update"), REBASE.into(), "is_rewrite: true"),
        (true, format!("{update}; touch hidden; save Update"), REBASE.into(), LOST),
        (true, String::new(), format!("git reset -q --hard HEAD^; {REBASE}"), LOST),
        (
            true,
            String::new(),
            format!("{REBASE}; echo other >theirs; git commit -qa --amend --no-edit"),
            LOST,
        ),
        (true, String::new(), format!("{REBASE}; git commit -q --amend -m Reworded"), LOST),
        (true, String::new(), format!("{REBASE}; git commit -q --amend --no-edit --author 'A <a@b>'"), LOST),
        (
            true,
            String::new(),
            format!("git update-ref refs/stratavore/seen HEAD^; {REBASE}"),
            "somebody else has",
        ),
        (false, String::new(), REBASE.into(), "somebody else has"),
    ] {
        let mut scene = Scene::new(":");
        let own = scene.publish("echo 2 >f; save second");
        scene.target.ownership = Ownership::Cluster { prefix: "stratavore/".into(), commits: vec![own] };
        scene.target.is_rebased = is_rebased;
        scene.person("main", "touch moved; save Moved");
        scene.person("stratavore/s", &format!("touch theirs; save Theirs\n{pushed}\n:"));
        let found = scene.after(&format!(
            "git remote add origin ../remote; git fetch -q origin; git merge -q --ff-only origin/stratavore/s
            git update-ref refs/stratavore/seen HEAD; git rebase -qf start; {script}"
        ));
        assert!(format!("{found:?}").contains(expected), "{pushed}; {script}: {found:?}");
        if let Examination::Ready(Push { commit, over, commits, has_merges, .. }) = found {
            assert!(
                commits.len() == 1 && !commits.contains(&commit) && !has_merges,
                "the copy is not the cluster's"
            );
            scene.bench.push(&scene.target, &commit, over.as_deref()).unwrap();
            assert_eq!(scene.world.sh("remote", "git log --format=%s main..stratavore/s"), "Theirs\nsecond");
        }
    }
}

#[test]
fn g2_a_refusal_for_workflows_is_traced_to_the_session_or_to_its_base() {
    const PATH: &str = ".github/workflows/internal.yml";
    let refusing = |login: &str, lacks: &str| {
        format!("refusing to allow {login} to create or update workflow `{PATH}` without {lacks}")
    };
    let [oauth, token, app] = [
        refusing("an OAuth App", "`workflow` scope"),
        refusing("a Personal Access Token", "`workflow` scope"),
        refusing("a GitHub App", "`workflows` permission"),
    ];
    let timeout = "Unable to determine if workflow can be created or updated due to timeout; `workflows` scope may be required.";
    let (edit, add) = (format!("echo 2 >{PATH}"), "touch .github/workflows/new.yml");
    let changed = || WorkflowRefusal::Changed(vec![PATH.into()]);
    // GitHub's answer, and the changes of the base and of the session.
    for (answer, of_base, own, expected) in [
        (oauth.as_str(), edit.as_str(), ":", WorkflowRefusal::Outdated),
        (token.as_str(), edit.as_str(), ":", WorkflowRefusal::Outdated),
        (app.as_str(), edit.as_str(), add, WorkflowRefusal::Outdated),
        (app.as_str(), ":", edit.as_str(), changed()),
        (token.as_str(), add, edit.as_str(), changed()),
        (token.as_str(), ":", ":", WorkflowRefusal::Unexplained),
        (timeout, ":", ":", WorkflowRefusal::TimedOut),
    ] {
        let mut scene = Scene::new(&format!("mkdir -p .github/workflows; echo 1 >{PATH}; save CI"));
        scene.person("main", &format!("{of_base}; touch moved; save Moved"));
        let (commit, _) = scene.ready(&format!("{own}; echo 2 >f; save second"));
        std::fs::write(scene.world.at("remote").join("answer"), answer).unwrap();
        scene.world.sh(
            "remote",
            "mkdir -p hooks; printf '#!/bin/sh\ncat answer; exit 1' >hooks/pre-receive; chmod +x hooks/*",
        );
        let error = scene.bench.push(&scene.target, &commit, None).unwrap_err();
        assert!(
            matches!(&error, Error::WorkflowRefused { cause, .. } if *cause == expected),
            "{of_base}; {own}: {error:?}"
        );
    }
}

#[test]
fn a_token_of_an_app_is_found_whole_and_a_long_name_is_none() {
    let token =
        ["ghs", "4711", "eyJhbGciOiJFUzI1NiJ9.eyJhdWQiOiJtYWRlLXVwIn0.m4de-up_s1gnature-0f-a-t3st"].join("_");
    for text in [token.clone(), format!("https://x-access-token:{token}@host/"), format!("It is {token}.")] {
        assert_eq!(find_keys(&text), [(token.clone(), "a GitHub token")], "{text}");
    }
    for text in
        ["ghs_APPID_JWT", "a_rare_word_outweighs_a_common_one.and_a_long_session.gains_nothing_by_its_length"]
    {
        assert_eq!(find_keys(text), [], "{text}");
    }
}

#[test]
fn g2_commits_that_the_session_was_given_and_the_base_lacks_are_named() {
    let one = Some("1 commit that is neither the task's nor in main: ");
    // What the session is given, what it does then, and the beginning and the end of the finding.
    let cases = [
        (":", ":", None, ""),
        ("touch x; save Bump", ":", one, "\"Bump\""),
        ("touch x; save Bump; git push -q ../remote main", ":", None, ""),
        ("touch x; save Bump", "git reset -q --hard start", None, ""),
        ("touch x; save Bump", "git commit -q --amend --allow-empty -m Bump -m More", one, "\"Bump\""),
        (
            "touch x; save Bump",
            "git tag bump; git reset -q --hard start; touch z; save First; git cherry-pick bump",
            one,
            "\"Bump\"",
        ),
        ("touch x; save Bump; touch y; save Draft", "git reset -q --hard HEAD^", one, "\"Bump\""),
        (
            "for n in 1 2 3 4 5 6 7; do touch $n; save $n; done",
            ":",
            Some("7 commits that are"),
            "\"3\" and 2 more",
        ),
    ];
    for (given, then, beginning, end) in cases {
        let mut scene = Scene::new(":");
        scene.target.given =
            vec![scene.world.sh("a", &format!("{given}; git rev-parse HEAD")), "0".repeat(40)];
        let found = scene.after(&format!("{then}; echo 2 >f; save Own"));
        let Examination::Ready(Push { foreign, .. }) = found else { panic!("{given}: {found:?}") };
        let tip = scene.world.sh("remote", "git rev-parse main");
        let early = scene.bench.foreign_commits(scene.world.last(), &scene.target.given, ("main", &tip));
        assert_eq!(early.unwrap(), foreign, "{given}");
        let text = foreign.map(|foreign| foreign.to_string());
        assert_eq!(text.is_some(), beginning.is_some(), "{given}; {then}: {text:?}");
        let text = text.unwrap_or_default();
        assert!(text.starts_with(beginning.unwrap_or_default()) && text.ends_with(end), "{text}");
    }
}

#[test]
fn an_upload_names_its_branch_and_the_remote_branch_that_it_follows() {
    for (script, expected) in [
        (":", [Some("main"), None]),
        ("git switch -qc Fix origin/release", [Some("Fix"), Some("release")]),
        ("git switch -qc fix --track main", [Some("fix"), None]),
        ("git switch -q --detach", [None, None]),
    ] {
        let mut world = World::new(&format!(
            "{SMALL}; git branch release; git remote add origin .; git fetch -q origin; {script}"
        ));
        let line = world.upload("a").checkpoint.line;
        assert_eq!(
            [line.uploaded_branch.as_deref(), line.uploaded_upstream.as_deref()],
            expected,
            "{script}"
        );
        assert_eq!(line.uploaded_commit, Some(world.sh("a", "git rev-parse HEAD")));
    }
}
