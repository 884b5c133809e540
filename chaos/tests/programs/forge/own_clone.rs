//! A task that starts from a person's clone delivers only what git would commit there.

use super::changes::{GIT, changed_paths, checked_farm, push_to_main};

/// Behaves like git-crypt in an unlocked clone.
const UNLOCK: &str = r#"git config filter.git-crypt.clean 'c=$(cat); printf "\0GITCRYPT\0%.12s" "$(echo "$c" | md5sum)"; echo "$c" | tr a-z b-za'
    git config filter.git-crypt.smudge 'tail -c +23 | tr b-za a-z'; echo 'prod.yml filter=git-crypt' >.gitattributes"#;

#[test]
fn secrets_and_hidden_edits_stay_on_the_laptop_and_a_nested_repository_is_repaired() {
    let farm = checked_farm();
    push_to_main(&farm, &format!("{UNLOCK}; echo plain-text >prod.yml; echo port >app.ini"));
    farm.laptop("git update-index --skip-worktree app.ini; echo own-password >>app.ini");
    let pulled = |name: &str| {
        let notes = farm.cli(&["pull", name]).ok().stderr;
        assert!(!notes.contains("when the session began"), "{notes}");
        farm.laptop(&format!("git diff --name-only main stratavore/{name}"))
    };

    let unrelated = format!(
        "run: echo second >>src/shared; cat prod.yml app.ini >src/seen; git add src; {GIT} commit -qam Edit"
    );
    let ran = farm.cli(&["run", "--pr", "--name", "unrelated", &unrelated]).ok();
    assert!(
        ran.stderr.contains("prod.yml as git stores it") && ran.stderr.contains("content in app.ini"),
        "{ran}"
    );
    assert_eq!(changed_paths(&farm, "unrelated"), ["src/seen", "src/shared"]);
    assert_eq!(pulled("unrelated"), "src/seen\nsrc/shared\n");
    let seen = farm.laptop("git show stratavore/unrelated:src/seen");
    assert!(
        seen.contains("GITCRYPT") && !seen.contains("plain-text") && !seen.contains("own-password"),
        "{seen}"
    );
    let pull = farm.await_ready("unrelated");
    assert!(farm.repo.files(&pull.branch).contains(&"src/seen".to_owned()));

    // The model learns of both in one round, since each refusal names its path.
    farm.stub.teach("tools/gen", "run: rm -rf tools/gen/.git; git rm -q --cached tools/gen; git update-index --no-skip-worktree app.ini");
    let generate = format!(
        "run: echo line >>app.ini; mkdir -p tools; cd tools; git init -q gen; cd gen; touch gen.js; git add .; {GIT} commit -qm New; \
         cd ../..; git add -A; {GIT} commit -qm Generate"
    );
    farm.cli(&["run", "--name", "nested", &generate]).ok();
    assert_eq!(farm.session("nested")["turns"], 2);
    assert_eq!(changed_paths(&farm, "nested"), ["app.ini", "tools/gen/gen.js"]);
    assert_eq!(pulled("nested"), "app.ini\ntools/gen/gen.js\n");
    assert_eq!(farm.laptop("git show stratavore/nested:app.ini"), "port\nline\n");
}
