//! Tests authentication for the REST API: certificates, tokens and browser logins, and their revocation.

use std::io::{Read, Write};
use std::net::TcpStream;

use reqwest::Method;
use serde_json::json;
use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::ports::Ports;
use stratavore_chaos::ran::run;
use stratavore_chaos::rest::{self, Answer, Rest};

use super::is_cut;
use crate::roles::{person, words};

const FOLLOW: &str = "events?follow=true";

/// Checks that the client is refused. Its first request may still hit the connection that is being closed.
#[track_caller]
fn assert_locked_out(client: &Rest) {
    eventually_true("a refusal", SOON, || {
        client.request(Method::GET, "whoami").send().is_ok_and(|answer| answer.status() == 401)
    });
}

#[test]
fn without_a_certificate_there_is_no_grpc_and_without_a_token_no_rest() {
    let farm = Plan::default().agents(0).start();
    let (nobody, (_, token)) = (Rest::anonymous(&farm), rest::api_token(&farm, "--as admin"));
    let program = nobody.bearing(&token);
    program.get("status").ok();
    // gRPC is refused even on the connection on which the token was accepted.
    for path in [
        "/stratavore.v1.ClusterService/GetStatus",
        "/stratavore.v1.PeerService/Clock",
        "/grpc.health.v1.Health/Check",
    ] {
        let call = |kind| {
            Answer::to(program.request(Method::POST, path).header("content-type", kind).body(vec![0; 5]))
        };
        call("application/grpc").refused(401, "unauthenticated");
        call("application/json").refused(404, "unknown_path");
    }
    nobody.get("status").refused(401, "unauthenticated");
    for wrong in [&format!("sva1.{}", "0".repeat(64)), &token[5..], &token[..40], &token.to_uppercase()] {
        nobody.bearing(wrong).get("status").refused(401, "unauthenticated");
    }
    let person = Rest::certified(&farm, &farm.admin_context(), true);
    person.with("origin", &person.base).get("status").ok();
    person
        .with("origin", "https://other.example")
        .post("projects", &json!({"name": "a"}))
        .refused(403, "foreign_origin");
    person.with("sec-fetch-site", "cross-site").get("status").refused(403, "foreign_origin");
    farm.cli(&["ui", "--phone"]).refused(5, &["web.listen"]);
}

#[test]
fn a_token_and_its_streams_end_when_it_is_revoked_or_expires_or_its_creator_is_demoted() {
    let farm = Plan::default().agents(0).start();
    let (nobody, (id, token)) = (Rest::anonymous(&farm), rest::api_token(&farm, "--as admin"));
    let program = nobody.bearing(&token);
    let new_token = json!({"role": "ROLE_API", "roles": {"global": "admin"}, "secret_sha256": format!("{}=", "A".repeat(43))});
    program.post("rpc/CreateToken", &new_token).refused(403, "not_allowed");
    farm.cli(&words("users remove admin --yes")).refused(5, &["last admin"]);
    farm.cli(&words("token create --role api")).refused(2, &["--as"]);
    farm.cli(&words("token create --role api --as viewer --ttl 400d")).refused(2, &["366 days"]);
    let state = |id: &str| {
        let tokens = farm.cli(&words("token list -o json")).ok().items("TokenList");
        text(tokens.iter().find(|token| token["id"] == id).unwrap(), "state")
    };
    assert_eq!(state(&id), "active");
    let stream = program.events(FOLLOW);
    farm.cli(&["token", "revoke", &id]).ok();
    is_cut(stream);
    assert_locked_out(&program);
    assert_eq!(state(&id), "revoked");

    // On a slow machine a token may expire before it is used.
    let (id, short_lived, stream) = (0..6)
        .find_map(|round| {
            let (id, token) = rest::api_token(&farm, &format!("--as viewer --ttl {}s", 2 << round));
            let short_lived = Rest::anonymous(&farm).bearing(&token);
            let stream = short_lived
                .request(Method::GET, FOLLOW)
                .send()
                .ok()
                .filter(|answer| answer.status() == 200)?;
            Some((id, short_lived, stream))
        })
        .unwrap();
    let mut received = Vec::new();
    stream.take(300).read_to_end(&mut received).ok();
    assert!(
        received.windows(9).filter(|word| word == b"heartbeat").count() < 6,
        "the stream has outlived its token"
    );
    assert_locked_out(&short_lived);
    assert_eq!(state(&id), "expired");

    let other = person(&farm, "other", "--as admin");
    let made = run(&mut farm.cli_command_as(&other, &words("token create --role api --as admin"))).ok();
    let theirs = Rest::anonymous(&farm).bearing(made.stdout.trim());
    let stream = theirs.events(FOLLOW);
    farm.cli(&words("users set other --as viewer")).ok();
    is_cut(stream);
    assert_locked_out(&theirs);
    keeps_nothing_of(&farm, &[&token[5..], &made.stdout.trim()[5..]]);
}

/// Checks that neither the node's files nor its log contain any of `secrets`.
#[track_caller]
fn keeps_nothing_of(farm: &LocalFarm, secrets: &[&str]) {
    for secret in secrets {
        assert!(!farm.nodes[0].process.as_ref().unwrap().log().contains(secret));
        run(farm.command("grep".as_ref()).args(["-rqF", secret]).arg(farm.node_data())).exits(1);
    }
}

#[test]
fn a_link_admits_one_device_which_loses_access_when_it_or_its_user_is_removed() {
    let (farm, nobody) = rest::farm_with_web(Plan::default().agents(0));
    let (dev, colleague) =
        (person(&farm, "dev", "--as developer"), person(&farm, "colleague", "--as developer"));
    let by = |context, line: &str| run(&mut farm.cli_command_as(context, &words(line)));
    let shown = by(&dev, "ui --phone --name <b>=1+1").ok().stdout;
    let link = shown.lines().last().unwrap();
    assert!(shown.contains('█') && link.starts_with(&format!("{}/#login=", nobody.base)), "{shown}");
    let secret = link.split_once('=').unwrap().1;
    nobody.with("cookie", &format!("stratavore={secret}")).get("whoami").refused(401, "unauthenticated");

    let mut answers: Vec<_> = std::thread::scope(|scope| {
        let racing: Vec<_> = (0..8).map(|_| scope.spawn(|| nobody.login(link))).collect();
        racing.into_iter().map(|one| one.join().unwrap()).collect()
    });
    answers.sort_by_key(|answer| answer.status);
    assert_eq!(
        answers.iter().map(|answer| answer.status).collect::<Vec<_>>(),
        [200, 401, 401, 401, 401, 401, 401, 401]
    );
    let (cookie, flags) = answers[0].headers["set-cookie"].to_str().unwrap().split_once(';').unwrap();
    assert!(flags.contains("HttpOnly") && flags.contains("SameSite=Strict"), "{flags}");
    let phone = nobody.with("cookie", cookie);
    let me = phone.get("whoami").ok();
    assert_eq!((text(&me, "name"), text(&me["roles"], "global")), ("dev".into(), "developer".into()));
    phone
        .with("origin", "http://127.0.0.1:1")
        .post("projects", &json!({"name": "a"}))
        .refused(403, "foreign_origin");
    phone.with("origin", "null").get("status").refused(403, "foreign_origin");
    phone.with("host", "other.example").get("status").refused(403, "foreign_host");
    Rest::anonymous(&farm).with("cookie", cookie).get("status").refused(401, "unauthenticated");
    let new_link = json!({"name": "more", "secret_sha256": format!("{}=", "A".repeat(43))});
    phone.post("rpc/CreateDeviceLink", &new_link).refused(403, "not_allowed");
    keeps_nothing_of(&farm, &[secret, cookie.split_once('=').unwrap().1]);

    let (id, listed) =
        (text(&me, "device"), |context| by(context, "users devices -o json").ok().items("DeviceList"));
    let admin = farm.admin_context();
    assert_eq!((listed(&dev), listed(&colleague)), (listed(&admin), vec![]));
    assert_eq!(
        listed(&dev).iter().map(|row| (text(row, "id"), text(row, "label"))).collect::<Vec<_>>(),
        [(id.clone(), "<b>=1+1".into())]
    );
    by(&colleague, &format!("users devices --remove {id}")).refused(3, &["no device"]);
    let (stream, mut socket) = (phone.events(FOLLOW), phone.socket(FOLLOW).unwrap());
    by(&dev, &format!("users devices --remove {id}")).ok();
    is_cut(stream);
    assert_eq!(
        super::streams::frames(&mut socket).take(6).last().unwrap()["error"]["code"],
        "UNAUTHENTICATED"
    );
    assert_locked_out(&phone);
    phone.get("whoami").refused(401, "device_removed");

    let invited = by(&dev, "ui --phone -o json").ok().json();
    let browser = nobody.admitted(&text(&invited, "url"));
    by(&dev, &format!("users devices --remove {}", text(&invited, "id")))
        .refused(3, &["differs from the id of the link"]);
    browser.post("logout", &json!({})).ok();
    assert_locked_out(&browser);

    // A separate client, so that it does not share a connection with the others.
    let (tablet, unused) =
        (Rest::plain(&nobody.base).admitted(&rest::device_link(&farm, &dev)), rest::device_link(&farm, &dev));
    let stream = tablet.events(FOLLOW);
    farm.cli(&words("users remove dev --yes")).ok();
    is_cut(stream);
    assert_locked_out(&tablet);
    tablet.get("whoami").refused(401, "device_removed");
    Rest::plain(&nobody.base).login(&unused).refused(401, "unauthenticated");
}

#[test]
fn the_web_port_shows_the_operators_certificate_and_sets_a_secure_cookie() {
    let (files, port) = (tempfile::tempdir().unwrap(), Ports::free().grpc);
    let make = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem -subj /CN=web \
                -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
    run(std::process::Command::new("openssl").args(words(make)).current_dir(&files)).ok();
    let (url, at) = (format!("https://127.0.0.1:{port}"), files.path().display());
    let section = format!(
        "web: {{listen: '127.0.0.1:{port}', url: '{url}', cert_file: {at}/cert.pem, key_file: {at}/key.pem}}\n"
    );
    let mut farm = Plan::default().agents(0).configured(&section).start();
    let nobody = Rest::trusting(&url, &std::fs::read_to_string(files.path().join("cert.pem")).unwrap());
    let answer = nobody.login(&rest::device_link(&farm, &farm.admin_context()));
    let cookie = answer.headers["set-cookie"].to_str().unwrap();
    assert!(cookie.starts_with("__Host-") && cookie.ends_with("; Secure"), "{cookie}");
    let phone = nobody.with("cookie", cookie.split(';').next().unwrap()).with("origin", &url);
    farm.kill_node();
    farm.start_node();
    eventually_true("the device to be known", SOON, || {
        phone.request(Method::GET, "status").send().is_ok_and(|answer| answer.status() == 200)
    });

    farm.kill_node();
    std::fs::rename(files.path().join("key.pem"), files.path().join("away")).unwrap();
    let other_server = std::net::TcpListener::bind(("127.0.0.1", port)).unwrap();
    farm.start_node();
    let has_alarm = |words: &str| farm.cli(&["status", "-o", "json"]).stdout.contains(words);
    eventually_true("an alarm about the key", SOON, || has_alarm("web.key_file"));
    std::fs::rename(files.path().join("away"), files.path().join("key.pem")).unwrap();
    eventually_true("an alarm about the port", SOON, || has_alarm("taken by another process"));
    drop(other_server);
    eventually_true("the port to open", SOON, || phone.request(Method::GET, "status").send().is_ok());
    assert!(!has_alarm("web port"));
}

#[test]
fn the_web_port_evicts_anonymous_connections_but_not_authenticated_ones() {
    crate::strangers::raise_file_limit();
    let (farm, nobody) = rest::farm_with_web(Plan::default().agents(0));
    let program = nobody.bearing(&rest::api_token(&farm, "--as viewer").1);
    let mut stream = program.events("events?follow=true&types=project.created");
    let connect = |_| {
        let mut stranger = TcpStream::connect(nobody.base.trim_start_matches("http://")).unwrap();
        stranger.write_all(b"GET /api/v1/status HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
        stranger.set_read_timeout(Some(SOON)).unwrap();
        stranger.read_exact(&mut [0; 12]).unwrap();
        stranger
    };
    let mut crowd: Vec<_> = (0..1100).map(connect).collect();
    crowd[0].read_to_end(&mut Vec::new()).expect("the oldest anonymous connection is closed");
    farm.project("web");
    assert!(stream.any(|(_, data)| data["events"][0]["project"] == "web"));
    program.get("status").ok();
}
