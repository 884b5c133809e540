//! The egress proxy with real clients, and its questions in the inbox.

use std::fs;

use stratavore_chaos::eventually::{eventually, eventually_true};
use stratavore_chaos::farm::text;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_chaos::spawned::Spawned;

use super::{Farm, words};

fn open_questions(farm: &Farm) -> usize {
    farm.cli(&words("inbox -o json"))
        .ok()
        .items("QuestionList")
        .iter()
        .filter(|question| question["state"] == "open")
        .count()
}

#[test]
fn x3_a_new_project_reaches_the_registries_of_its_first_files_and_no_agent_adds_one() {
    let Some(farm) = Farm::start(1) else { return };
    farm.project("shop");
    farm.laptop("echo '{}' >package.json");
    // The proxy's list is read from its file, so that no connection is made.
    let await_npm_only = |name: &str| {
        let is_live =
            |session: &serde_json::Value| session["state"] == "running" || session["state"] == "idle";
        let id = text(&farm.await_session(name, "running or idle", is_live), "id");
        let list = eventually("npm on the list", TIMEOUT, || {
            let list = farm.on_host(&format!("cat sessions/{id}/*/*.run/rules.json || true"));
            if list.contains("registry.npmjs.org") { Ok(list) } else { Err(list) }
        });
        assert!(["crates.io", "pypi.org", "debian.org"].iter().all(|other| !list.contains(other)), "{list}");
    };
    let script = "touch Cargo.toml; stratavore launch shop -d --name child --no-tty --from . --agent claude; sleep 3000";
    let _id =
        farm.launch("shop", &words("--name parent --from . --isolation sandbox"), &["sh", "-c", script]);
    await_npm_only("parent");
    eventually("the child", TIMEOUT, || match farm.cli(&words("sessions show child")).code {
        Some(0) => Ok(()),
        _ => Err(farm.cli(&words("logs parent")).to_string()),
    });
    await_npm_only("child");

    farm.rest("child");
    farm.cli(&words("resume child -d")).ok();
    await_npm_only("child");
}

#[test]
fn x4_a_host_that_is_not_listed_is_one_question_and_its_answer_holds_for_the_session_or_the_project() {
    let Some(farm) = Farm::start(1) else { return };
    let _web = (farm.web_server(80), farm.web_server(81), farm.web_server(82));
    farm.idle("a", "--isolation sandbox");

    let fetch = |url: &str, file: &str| format!("curl -sS {url} >{file} 2>&1 </dev/null &");
    farm.beside(
        "a",
        &format!(
            "nohup sh -c '{} {} wait' >/dev/null 2>&1 &",
            fetch("asked.test", "one"),
            fetch("-p asked.test", "two")
        ),
    );
    let question = farm.await_question("a", "asked.test:80");
    assert_eq!((open_questions(&farm), &farm.question(&question)["kind"]), (1, &"network".into()));
    assert_eq!(farm.beside("a", "cat one two; ls /workspace/.agent/run/questions 2>/dev/null || true"), "");

    // The proxy and the question outlive the host agent.
    let agent = farm.agent_pid(0);
    stratavore_chaos::processes::signal(agent, rustix::process::Signal::KILL);
    eventually_true("another agent", TIMEOUT, || farm.agent_pid(0) != agent);
    farm.cli_until_ok(&["inbox", "answer", &question, "allow"]);
    assert_eq!(farm.await_receipt(&question)["state"], "answered");
    eventually_true("both connections to go on", TIMEOUT, || {
        farm.beside("a", "cat one two") == "hello\nhello\n"
    });

    for (port, choice, said) in [
        (81, &["always"][..], "hello"),
        (82, &["--text", "use the mirror"], "The request was denied (use the mirror)"),
    ] {
        farm.attempt("a", &format!("curl -sm 1 other.test:{port}"));
        let question = farm.await_question("a", &format!("other.test:{port}"));
        farm.cli(&[&["inbox", "answer", &question], choice].concat()).ok();
        let answer = farm.attempt("a", &format!("curl -s other.test:{port}"));
        assert!(answer.contains(said), "{answer}");
    }
    let status_line = farm.attempt("a", "curl -sSvp other.test:82");
    assert!(
        status_line.contains("403 Stratavore")
            && status_line.contains("projects set web --allow other.test:82"),
        "{status_line}"
    );
    farm.await_traffic("a", "asked.test:80", |line| {
        line["connections"] == 2 && line["received_bytes"].as_u64() > Some(12)
    });
    farm.await_traffic("a", "other.test:82", |line| line["connections"] == 0 && line["reason"] == "denied");

    // No answer could allow this address, so nobody is asked.
    assert!(farm.attempt("a", "curl -sm 20 --noproxy '' 127.9.9.9").contains("which is not public"));

    // The session keeps its own host on another machine, and another session has only the project's.
    farm.idle("b", "--isolation sandbox");
    assert_eq!(farm.attempt("b", "curl -s other.test:81; curl -sm 1 asked.test"), "hello\n");
    let question = farm.await_question("b", "asked.test:80");
    farm.rest("a");
    farm.cli(&words("resume a -d")).ok();
    farm.await_session("a", "running", |session| session["state"] == "running");
    assert_eq!(farm.attempt("a", "curl -s asked.test"), "hello\n");

    // A change of the project reaches running sandboxes.
    farm.cli(&words("projects set web --network open")).ok();
    assert_eq!(farm.await_receipt(&question)["state"], "closed");
    let open = farm.attempt("b", "curl -s asked.test sneaky.test; curl -s --noproxy '' localhost:80");
    assert!(open.starts_with("hello\n") && open.matches("which is not public").count() == 2, "{open}");
    farm.cli(&words("projects set web --network none")).ok();
    eventually_true("the network to close", TIMEOUT, || {
        farm.attempt("b", "curl -s other.test:81").contains("has no network")
    });
}

#[test]
fn x4_a_thousand_refused_names_leave_the_inbox_and_the_proxy_usable() {
    let Some(farm) = Farm::start(1) else { return };
    let (names, _web) = (farm.name_server(), farm.web_server(80));
    farm.cli(&words("projects set web --allow listed.test")).ok();
    farm.idle("a", "--isolation sandbox");
    let said = farm.attempt("a", "curl -sZm 2 --parallel-immediate 'http://h[1-8].test/' 2>/dev/null; curl -s 'http://h[9-1000].test/' | grep -c 'Too many questions'; curl -s listed.test");
    assert_eq!(said, "992\nhello\n");
    eventually_true("eight questions", TIMEOUT, || open_questions(&farm) == 8);
    farm.rest("a");
    farm.await_traffic("a", "(others)", |line| line["refused"].as_u64() > Some(800));
    farm.await_traffic("a", "listed.test:80", |line| line["connections"] == 1);
    assert_eq!((open_questions(&farm), names.lock().as_str()), (0, ""));
}

/// Makes a package of each kind below `site`, and a certificate for listed.test.
const PUBLISH: &str = r#"mkdir -p site/npm site/simple/tiny site/apt site/crates/ti/ny package tiny-1.0.0/src w/tiny-1.0.dist-info
openssl req -x509 -newkey rsa:2048 -nodes -keyout ca.key -out ca.pem -subj /CN=ca -days 2 2>/dev/null
openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out cert.pem -subj /CN=listed.test -days 2 -CA ca.pem -CAkey ca.key \
  -addext subjectAltName=DNS:listed.test -addext basicConstraints=CA:FALSE 2>/dev/null
echo '{"name":"tiny","version":"1.0.0"}' >package/package.json; tar czf site/npm/tiny.tgz package
echo '{"name":"tiny","dist-tags":{"latest":"1.0.0"},"versions":{"1.0.0":{"name":"tiny","version":"1.0.0","dist":{"tarball":"https://listed.test/npm/tiny.tgz"}}}}' >site/npm/tiny
(cd w; touch tiny.py tiny-1.0.dist-info/RECORD; printf 'Metadata-Version: 2.1\nName: tiny\nVersion: 1.0\n' >tiny-1.0.dist-info/METADATA
 printf 'Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n' >tiny-1.0.dist-info/WHEEL
 python3 -m zipfile -c ../site/simple/tiny/tiny-1.0-py3-none-any.whl *)
printf '[package]\nname="tiny"\nversion="1.0.0"\n' >tiny-1.0.0/Cargo.toml; touch tiny-1.0.0/src/lib.rs; tar czf site/crates/tiny.crate tiny-1.0.0
echo '{"dl":"https://listed.test/crates/{crate}.crate"}' >site/crates/config.json
echo '{"name":"tiny","vers":"1.0.0","deps":[],"features":{},"cksum":"'$(sha256sum <site/crates/tiny.crate | cut -c-64)'"}' >site/crates/ti/ny/tiny
printf 'Package: tiny\nVersion: 1\nArchitecture: all\nFilename: tiny.deb\nSize: 4\nSHA256: %s\n' $(echo deb | tee site/apt/tiny.deb | sha256sum | cut -c-64) >site/apt/Packages
git clone -q --bare . site/public.git; git -C site/public.git update-server-info"#;
const SERVE: &str = "import http.server as h, ssl, threading, os
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER); context.load_cert_chain('cert.pem', 'key.pem'); os.chdir('site')
plain, tls = (h.ThreadingHTTPServer(('127.0.0.2', port), h.SimpleHTTPRequestHandler) for port in (80, 443))
tls.socket = context.wrap_socket(tls.socket, server_side=True)
threading.Thread(target=tls.serve_forever).start(); print('ready', flush=True); plain.serve_forever()";
/// Each program is told its registry and the certificate, and nothing about a proxy.
const INSTALL: &str = r#"ca=$PWD/ca.pem; mkdir -p /tmp/try/src /tmp/try/lists/partial; cd /tmp/try
npm install --silent --no-audit --offline=false --cafile $ca --registry https://listed.test/npm/ tiny; ls node_modules
/usr/bin/python3 -m venv v; v/bin/pip -q --disable-pip-version-check --isolated install --cert $ca -i https://listed.test/simple tiny; v/bin/python -c 'import tiny; print("pip")'
printf '[package]\nname="a"\nversion="1.0.0"\n[dependencies]\ntiny={version="1",registry="own"}\n' >Cargo.toml; touch src/lib.rs
PATH=$TOOLCHAIN/bin:$PATH CARGO_HTTP_CAINFO=$ca CARGO_REGISTRIES_OWN_INDEX=sparse+https://listed.test/crates/ cargo fetch -q; ls ~/.cargo/registry/cache/*
echo 'deb [trusted=yes] http://listed.test/apt ./' >sources; mkdir none; echo "Dir::Etc::parts \"$PWD/none\";" >apt.conf
apt="env APT_CONFIG=apt.conf apt-get -qq -o Dir::Etc::sourcelist=$PWD/sources -o Dir::Etc::sourceparts=$PWD/none -o Dir::State::lists=$PWD/lists -o Dir::Cache=$PWD"
$apt update; $apt download tiny; cat tiny*.deb
git -c http.sslCAInfo=$ca clone -q https://listed.test/public.git; cat public/README"#;

#[test]
fn x3_npm_pip_cargo_apt_and_git_work_through_the_proxy_and_through_the_companys_behind_it() {
    let sysroot = std::process::Command::new("rustc").args(["--print", "sysroot"]).output().unwrap().stdout;
    let toolchain = String::from_utf8(sysroot).unwrap().trim().to_owned();
    let npm = std::env::split_paths(&std::env::var_os("PATH").unwrap())
        .find(|dir| dir.join("npm").exists())
        .unwrap();
    let paths = format!("{toolchain},{}", npm.parent().unwrap().display());
    let settings = [
        ("STRATAVORE_AGENT__SANDBOX_PATHS", paths.as_str()),
        ("HTTPS_PROXY", "http://me:pw@127.0.0.2:3128"),
        ("NO_PROXY", "10.0.0.0/8,other.test"),
    ];
    let Some(farm) = Farm::start_with(SessionFarm::start, 1, &settings) else { return };
    farm.laptop(PUBLISH);
    let server =
        Spawned::start("registry", farm.at_host("python3").args(["-c", SERVE]), &farm.path("logs/registry"));
    fs::write(farm.path("company.conf"), "Port 3128\nListen 127.0.0.2\nBasicAuth me pw\nLogLevel Connect\n")
        .unwrap();
    let mut company = farm.at_host("unshare");
    company
        .args([
            "-m",
            "sh",
            "-c",
            "mount --bind $0/etc/hosts /etc/hosts; exec tinyproxy -d -c ../company.conf",
        ])
        .arg(farm.disk(0));
    let company = Spawned::start("tinyproxy", &mut company, &farm.path("logs/company"));
    eventually("the registry", TIMEOUT, || {
        server.log().contains("ready").then_some(()).ok_or_else(|| server.log())
    });

    farm.cli(&words("projects set web --allow listed.test,other.test")).ok();
    farm.idle("a", &format!("--isolation sandbox -e TOOLCHAIN={toolchain}"));
    assert_eq!(
        farm.attempt("a", &format!("PATH={}:$PATH; {INSTALL}", npm.display())),
        "tiny\npip\ntiny-1.0.0.crate\ndeb\nfirst\n"
    );
    assert!(
        company.log().contains("CONNECT listed.test:443")
            && company.log().contains("GET http://listed.test/apt"),
        "{}",
        company.log()
    );

    // The same server under a name that was not asked for, and without the company's proxy.
    let fronted = farm.attempt("a", "curl -sSk --connect-to asked.test:443:other.test:443 https://asked.test/apt/tiny.deb; curl -sk https://other.test/apt/tiny.deb");
    assert!(fronted.contains("access denied") && fronted.ends_with("\ndeb\n"), "{fronted}");
    assert!(!company.log().contains("other.test"));
    farm.await_traffic("a", "other.test:443", |line| line["reason"] == "another name in TLS");
}

#[test]
fn x3_the_model_proxy_takes_only_the_placeholder_and_no_web_tool_unless_the_project_allows_it() {
    let Some(farm) = Farm::start(1) else { return };
    let ask = |name: &str, key: &str, tools: &str| {
        let body = format!(
            r#"{{"model":"m","max_tokens":9,"messages":[{{"role":"user","content":"hi"}}],"tools":[{tools}]}}"#
        );
        farm.attempt(name, &format!("curl -s -H \"{key}\" -d '{body}' $ANTHROPIC_BASE_URL/v1/messages"))
    };
    let (own, web) =
        ("x-api-key: $ANTHROPIC_API_KEY", r#"{"type":"web_search_20250305","name":"web_search"}"#);
    farm.idle("a", "--isolation sandbox");
    assert!(ask("a", own, "").contains("Heard: hi"));
    assert!(ask("a", "x-api-key: sk-ant-of-a-stranger", "").contains("only the key that it was given"));
    assert!(ask("a", own, web).contains("--allow @web-tools"));
    assert_eq!(farm.stub.requests().len(), 1);

    let bedrock = words("--name bedrock --from . --isolation sandbox -e CLAUDE_CODE_USE_BEDROCK=1");
    let refused = farm.ended(&text(&farm.launch("web", &bedrock, &["true"]), "id"));
    assert!(
        refused["state"] == "failed"
            && farm.cli(&["describe", "bedrock"]).ok().stdout.contains("@host-login"),
        "{refused}"
    );

    farm.cli(&words("projects set web --allow @web-tools")).ok();
    farm.idle("b", "--isolation sandbox -e CLAUDE_CODE_OAUTH_TOKEN=sk-ant-oat-made-up");
    assert!(ask("b", "authorization: Bearer $CLAUDE_CODE_OAUTH_TOKEN", web).contains("Heard: hi"));
    assert!(!farm.attempt("b", "cat /proc/[0-9]*/environ").contains("sk-ant-oat"));
}
