//! Programs that know nothing of the egress proxy, against a strict server.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::ran::run;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};

use super::{Farm, nginx, words};

const LOCATIONS: &str = r#"location / { return 200 "$http_host\n"; }
    location /socket { proxy_pass http://127.0.0.2:5432; proxy_http_version 1.1; proxy_set_header Upgrade $http_upgrade; }"#;

/// Each script runs without proxy variables, unless it uses `$proxy`.
const CASES: [(&str, &str); 13] = [
    ("curl -sS listed.test", "listed.test\n"),
    ("curl -sS $proxy listed.test", "listed.test\n"),
    ("curl -sS -H 'Host: other.test' LISTED.test.", "listed.test\n"),
    ("curl -sS $proxy -H 'Host: other.test' listed.test:8080", "listed.test:8080\n"),
    ("curl -sS $proxy $(getent hosts listed.test | cut -d' ' -f1)", "listed.test\n"),
    ("curl -sS --cacert ca.pem https://listed.test", "listed.test\n"),
    ("curl -sS 192.0.2.7:8080", "192.0.2.7:8080\n"),
    (
        "bash -c 'exec 3<>/dev/tcp/listed.test/5432; read greeting <&3; echo say $greeting >&3; tail -n 1 <&3'",
        "say HTTP/1.1 101 Go\n",
    ),
    (
        r#"bash -c 'exec 3<>/dev/tcp/listed.test/80; printf "GET /socket HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n" >&3
           read status <&3; echo say more >&3; grep -m 1 say <&3'"#,
        "say more\n",
    ),
    (
        "curl -sSk --connect-to ::listed.test: https://other.test 2>&1 | grep -o 'access denied'",
        "access denied\n",
    ),
    ("curl -s sneaky.test sneaky.test:8080 | grep -c 'which is not public'", "2\n"),
    ("curl -s 192.0.2.8; echo $?; curl -s 198.19.0.9 || curl -s a.invalid; echo $?", "7\n6\n"),
    ("bash -c 'echo a >/dev/udp/listed.test/53' 2>/dev/null || echo no UDP", "no UDP\n"),
];

/// A server that speaks first, as some databases do, and then repeats one line.
fn greeting_server(farm: &Farm) {
    let listener =
        farm.network().within("host-0", || TcpListener::bind("127.0.0.2:5432")).expect("a free port");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            stream.write_all(b"HTTP/1.1 101 Go\nUpgrade: websocket\n\n").ok();
            let line =
                BufReader::new(&stream).lines().map_while(Result::ok).find(|line| line.starts_with("say"));
            writeln!(stream, "{}", line.unwrap_or_default()).ok();
        }
    });
}

#[test]
fn x3_a_program_without_proxy_settings_has_the_same_list_questions_and_record() {
    let settings = [("STRATAVORE_AGENT__EGRESS_PRIVATE", "127.0.0.2,192.0.2.7")];
    let Some(farm) = Farm::start_with(SessionFarm::start, 1, &settings) else { return };
    run(farm.at_host("ip").args(words("address add 192.0.2.7/24 dev lo"))).ok();
    let dir = nginx::directory();
    let _nginx = nginx::start(&farm, dir.path(), LOCATIONS);
    let queries = farm.name_server();
    greeting_server(&farm);
    std::fs::copy(dir.path().join("ca.pem"), farm.work().join("ca.pem")).unwrap();
    let list = "listed.test,listed.test:8080,listed.test:5432,192.0.2.7:8080,sneaky.test,sneaky.test:8080";
    farm.cli(&["projects", "set", "web", "--allow", list]).ok();

    for (name, level) in ["sandbox", "container"].into_iter().zip(farm.levels()) {
        farm.idle(name, &level);
        let bare = |script: &str| {
            farm.attempt(
                name,
                &format!(
                    "proxy=-x$http_proxy; unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY; {script}"
                ),
            )
        };
        for (script, expected) in CASES {
            assert_eq!(bare(script), expected, "{name}: {script}");
        }
        bare("curl -sSk https://asked.test >fetched 2>&1 </dev/null &");
        farm.cli(&["inbox", "answer", &farm.await_question(name, "asked.test:443"), "allow"]).ok();
        eventually_true("the connection to go on", TIMEOUT, || bare("cat fetched") == "asked.test\n");
        bare("curl -sm 1 asked.test:8080/given-up");
        farm.cli(&["inbox", "answer", &farm.await_question(name, "asked.test:8080"), "allow"]).ok();
        assert_eq!(bare("curl -sS asked.test:8080"), "asked.test:8080\n");
        bare("curl -sm 1 https://unknown.test");
        farm.cli(&["inbox", "answer", &farm.await_question(name, "unknown.test:443"), "deny"]).ok();
        assert!(bare("curl -sSk https://unknown.test").contains("access denied"));
        farm.await_traffic(name, "unknown.test:443", |line| line["reason"] == "denied");
        farm.await_traffic(name, "listed.test:5432", |line| line["connections"] == 1);
    }
    assert!(!std::fs::read_to_string(dir.path().join("access.log")).unwrap().contains("given-up"));
    assert_eq!(*queries.lock(), "");
}

#[test]
fn a_sessions_own_server_answers_under_each_of_its_names_and_nobody_is_asked() {
    let Some(farm) = Farm::start(1) else { return };
    farm.idle("a", "--isolation sandbox");
    farm.beside("a", "python3 -m http.server --bind :: 80 >/dev/null 2>&1 </dev/null & until curl -s localhost; do sleep 0.1; done");
    for host in ["0.0.0.0", "[::]", "[::1]", "$(hostname)", "app.localhost", "198.18.0.1", "127.0.1.1"] {
        let script = format!(
            r#"for way in --noproxy\ x -p --noproxy\ \*; do set -f; curl -sSgm 20 $way "http://{host}/README"; done"#
        );
        assert_eq!(farm.attempt("a", &script), "first\n".repeat(3), "{host}");
    }
    assert!(farm.attempt("a", "curl -s 0.0.0.0:81").contains("is this sandbox itself, and nothing listens"));
    assert!(farm.cli(&words("inbox --all -o json")).ok().items("QuestionList").is_empty());
}
