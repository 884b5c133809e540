//! Git in a sandbox as people use it: over HTTPS, with other repositories on the same server, and with LFS. Gitea is behind nginx.

use std::fs;

use stratavore_chaos::ran::run;
use stratavore_chaos::sessions::SessionFarm;
use stratavore_needs as needs;

use super::git::Gitea;
use super::{Farm, nginx, words};

const SERVER: &str = "https://git.test/tester";
/// Downloads of LFS are sent on to another host, as with object storage.
const LOCATIONS: &str = r#"location / { proxy_pass http://127.0.0.2:3000; }
    location ~ /lfs/objects/(\w\w)(\w\w)(\w\w+)$ { return 302 https://other.test/store/$1/$2/$3; }"#;

#[test]
fn x5_urls_are_real_and_submodules_neighbours_and_lfs_work_without_a_token_inside() {
    needs::require_programs(&["git-lfs"]);
    let dir = nginx::directory();
    let authority = dir.path().join("ca.pem").display().to_string();
    let Some(farm) = Farm::start_with(SessionFarm::start, 1, &[("SSL_CERT_FILE", &authority)]) else {
        return;
    };
    let gitea = Gitea::start_with(&farm, "ROOT_URL = https://git.test/\nLFS_START_SERVER = true");
    let store = format!("location /store/ {{ alias {}/; }}", farm.path("gitea/data/lfs").display());
    let _nginx = nginx::start(&farm, dir.path(), &format!("{LOCATIONS} {store}"));
    for (name, visibility) in [
        ("library", "repo.private=true"),
        ("web-secret", "repo.private=true"),
        ("web-ui", "repo.private=false"),
    ] {
        let url = gitea.url_with_token().replace("/web.git", &format!("/{name}.git"));
        run(farm.at_host("git").args(["push", "-q", "-o", visibility, &url, "main"])).ok();
    }
    farm.laptop(&format!("git remote set-url origin {SERVER}/web.git"));
    farm.cli(&["projects", "set", "web", "--remote", &format!("{SERVER}/library.git")]).ok();
    farm.idle("a", "--isolation sandbox");

    assert_eq!(farm.beside("a", "git remote -v | head -n 1"), format!("origin\t{SERVER}/web.git (fetch)\n"));
    for url in [
        "https://git.test/Tester/Library",
        "https://me@git.test:443/tester/library.git/",
        "git@git.test:tester/library.git",
        "ssh://git@git.test/tester/library",
    ] {
        farm.beside("a", &format!("git ls-remote --exit-code {url} main"));
    }
    farm.beside("a", "GIT_SSL_CAINFO=/etc/ssl/certs/ca-certificates.crt git fetch -q");

    let both_ways = format!(
        "exec 2>&1; export GIT_TRACE=/tmp/trace GIT_CURL_VERBOSE=1 GIT_TRACE_REDACT=0 LFS_DEBUG_HTTP=1
         git lfs install; git lfs track '*.bin'; head -c 3000000 /dev/urandom >large.bin; echo small >small.bin
         git submodule add ../library.git; git add .; git commit -qm large; git push origin HEAD
         git clone --recurse-submodules -b stratavore/a {SERVER}/web /tmp/again
         cmp large.bin /tmp/again/large.bin; cmp README /tmp/again/library/README; cat /tmp/trace"
    );
    let trace = farm.beside("a", &both_ways);
    let requests = || fs::read_to_string(dir.path().join("access.log")).unwrap();
    let login = requests().lines().find_map(|line| Some(line.split_once(" Basic ")?.1.to_owned())).unwrap();
    assert!(
        trace.contains("\"href\"") && !trace.contains(&login) && !trace.contains(&gitea.token),
        "{trace}"
    );
    assert!(farm.attempt("a", "git lfs lock large.bin").contains("takes no locks"));

    // A neighbour is like any other site.
    farm.attempt("a", &format!("timeout 1 git ls-remote {SERVER}/web-ui.git"));
    farm.cli(&["inbox", "answer", &farm.await_question("a", "git.test:443"), "allow"]).ok();
    assert_eq!(
        farm.beside("a", &format!("git clone -q {SERVER}/web-ui.git /tmp/ui; cat /tmp/ui/README")),
        "first\n"
    );
    let refused = farm.attempt("a", &format!("git ls-remote {SERVER}/web-secret.git"));
    assert!(
        refused.contains("this repository gets no token") && !refused.contains("refs/heads"),
        "{refused}"
    );
    for place in ["/web-ui", "/web-secret", "other.test /store/"] {
        let lines = Vec::from_iter(requests().lines().filter(|line| line.contains(place)).map(str::to_owned));
        assert!(!lines.is_empty() && lines.iter().all(|line| line.ends_with(" -")), "{place}: {lines:?}");
    }

    farm.rest("a");
    let late = farm
        .attempt("a", "echo late >late.bin; git add late.bin; git commit -qm late; git lfs push origin HEAD");
    assert!(late.contains("does not run on this host any more"), "{late}");

    // A launch from the repository has the files already, and a setup that fetches them still works.
    farm.cli(&words("resume a -d")).ok();
    farm.await_session("a", "running", |session| session["state"] == "running");
    farm.beside("a", "echo 'workspace: {setup: git lfs pull && git submodule update --init}' >.stratavore.yaml; git add .; git commit -qm setup; git push -q origin HEAD");
    farm.cli(&["new", "site", "--repo", "http://git.test:3000/tester/web.git"]).ok();
    farm.cli(&words("projects set site --remote http://git.test:3000/tester/library.git")).ok();
    for name in ["cold", "warm"] {
        assert_eq!(farm.started(name, "site --branch stratavore/a --isolation sandbox"), "[]");
        assert_eq!(farm.beside(name, "cat small.bin library/README; git status -s"), "small\nfirst\n");
    }
    farm.beside("a", "echo new >new.bin; git add .; git commit -qm new; git push -q origin HEAD");
    farm.started("newer", "site --branch stratavore/a --isolation sandbox");
    assert_eq!(farm.beside("newer", "cat new.bin; git status -s"), "new\n");
}
