//! Tests the paths, JSON bodies and error responses of the REST API.

use reqwest::Method;
use serde_json::{Value, json};
use stratavore_chaos::api;
use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::ran::run;
use stratavore_chaos::rest::{self, Answer, Rest};

use super::HOSTILE;

fn admin(farm: &LocalFarm) -> Rest {
    Rest::certified(farm, &farm.admin_context(), true)
}

#[test]
fn curl_gets_the_same_by_certificate_and_by_token_in_both_versions_of_http() {
    let farm = Plan::default().agents(0).start();
    let (context, (id, token)) =
        (api::context(&farm.admin_context()).unwrap(), rest::api_token(&farm, "--as viewer"));
    let ca = farm.cli(&["context", "ca"]).ok().stdout;
    for (name, pem) in [("ca.pem", &ca), ("cert.pem", &context.certificate), ("key.pem", &context.key)] {
        std::fs::write(farm.work().join(name), pem).unwrap();
    }
    let (bearer, url) = (
        format!("Authorization: Bearer {token}"),
        format!("https://{}/api/v1/whoami", farm.nodes[0].endpoint()),
    );
    let ways = [
        (vec!["--cert", "cert.pem", "--key", "key.pem"], "admin".to_owned()),
        (vec!["-H", &bearer], format!("api-{id}")),
    ];
    for (flags, name) in &ways {
        for version in ["1.1", "2"] {
            let mut curl = farm.command("curl".as_ref());
            curl.args([
                "-sSf",
                "--cacert",
                "ca.pem",
                "-w",
                "\n%{http_version}",
                &format!("--http{version}"),
                &url,
            ]);
            let output = run(curl.args(flags)).ok().stdout;
            let (body, used_version) = output.rsplit_once('\n').unwrap();
            assert_eq!((&text(&serde_json::from_str(body).unwrap(), "name"), used_version), (name, version));
        }
    }
}

#[test]
fn runners_are_launched_and_stopped_through_legacy_paths_and_resource_paths() {
    let farm = LocalFarm::start();
    let api = admin(&farm);
    assert_eq!(api.get("health").ok()["components"][0]["health"], "HEALTH_WELL");
    assert_eq!(api.get("status").ok()["quorum"], true);
    assert_eq!(api.post("reconcile", &json!({})).ok()["quorum"], true);
    api.post("projects/create", &json!({"name": "web", "path": farm.work(), "command": ["cat"]})).ok();
    api.post("projects", &json!({"name": "web"})).refused(409, "project_exists");
    assert_eq!(api.get("projects/list").ok()["projects"], api.get("projects/web").ok()["projects"]);

    let once = api.with("idempotency-key", &uuid::Uuid::new_v4().to_string());
    let launch =
        || text(&once.post("runners/launch", &json!({"project_name": "web"})).ok()["runners"][0], "id");
    let first = launch();
    assert_eq!(launch(), first, "the same key is the same launch");
    let second = text(&api.post("runners", &json!({"project": "web"})).ok()["runners"][0], "id");
    for id in [&first, &second] {
        farm.await_runner(id, "running");
    }
    let runner = api.get(&format!("runners/get?id={first}")).ok()["runner"].take();
    assert_eq!(runner["state"], "RUNNER_STATE_RUNNING");
    assert!(
        runner["created_at_unix_ms"].is_u64() && runner["restarts"] == 0 && runner.get("exit").is_none(),
        "{runner}"
    );
    let listed = |path: &str| api.get(path).ok()["runners"].as_array().unwrap().len();
    assert_eq!(listed("runners/list?project=web"), 2);
    assert_eq!(listed("runners?states=running&states=pending&page_size=1&read.stale=true"), 1);

    api.post("runners/stop", &json!({"runner_id": first, "force": true})).ok();
    Answer::to(api.request(Method::DELETE, &format!("runners/{second}?force=true"))).ok();
    for id in [&first, &second] {
        farm.await_runner(id, "terminated");
    }
    assert_eq!((listed("runners"), listed("runners?include_ended=true")), (0, 2));
    Answer::to(api.request(Method::DELETE, "projects/web")).ok();
    api.get(&format!("runners/{first}")).refused(404, "runner_not_found");
}

#[test]
fn the_node_makes_the_command_and_the_session_from_the_choices_of_a_launch() {
    let farm = Plan::default().agents(0).start();
    let api = admin(&farm);
    farm.project("web");
    let choices = json!({"agent": "claude", "model": "sonnet", "task": "Fix the tests"});
    let launched = api.post("runners", &json!({"project": "web", "choices": choices})).ok();
    let spec = &launched["runners"][0]["spec"];
    assert_eq!(spec["command"], json!(["claude", "--model=sonnet", "-p", "--", "Fix the tests"]));
    assert_eq!(spec["session"]["agent"], "claude", "{spec}");
    assert_eq!(spec["on_disconnect"], "ON_DISCONNECT_STOP", "{spec}");

    let plain = json!({"project": "web", "spec": {"command": ["cat"]}, "choices": {"model": "sonnet"}});
    let refusal = api.post("runners", &plain);
    assert_eq!(refusal.json["error"]["field"], "choices.model", "{refusal:?}");
    refusal.refused(400, "bad_argument");
    api.post("runners", &json!({"project": "shop", "choices": choices})).refused(404, "project_not_found");

    let listed = api.post("rpc/ListCodingAgents", &json!({})).ok();
    assert!(listed["agents"].as_array().unwrap().iter().any(|it| it["agent"] == "claude"), "{listed}");
}

#[test]
fn hostile_text_is_treated_as_data_and_malformed_requests_are_refused_with_a_reason() {
    let farm = Plan::default().agents(0).start();
    let api = Rest::certified(&farm, &farm.admin_context(), false);
    farm.project("web");
    api.post("runners", &json!({"project": "web", "spec": {"command": ["echo", HOSTILE]}})).ok();
    let mut watch = api.events("rpc/WatchRunners");
    let (_, shown) = watch.find(|(name, _)| name != "heartbeat").unwrap();
    assert_eq!(shown["runners"][0]["spec"]["command"][1], HOSTILE);

    let escaped: String = HOSTILE.bytes().map(|byte| format!("%{byte:02X}")).collect();
    let as_json = api.post("rpc/GetRunner", &json!({"runner": HOSTILE})).json;
    for path in [format!("runners/{escaped}"), format!("runners/get?id={escaped}")] {
        let answer = api.get(&path);
        assert_eq!((answer.status, &answer.json), (404, &as_json), "{path}");
        assert_eq!(answer.headers["content-type"], "application/json");
        assert_eq!(answer.headers["x-content-type-options"], "nosniff");
        assert!(!answer.headers.contains_key("set-cookie"));
    }
    api.get(&format!("runners?{escaped}=1")).refused(400, "bad_argument");
    api.with("idempotency-key", "<b>")
        .post("runners", &json!({"project": "web"}))
        .refused(400, "bad_argument");
    api.with("last-event-id", "<b>").get("events").refused(400, "bad_argument");

    let raw = |body: String| Answer::to(api.request(Method::POST, "runners").body(body));
    for body in ["{", "[]", r#"{"colour":1}"#, r#"{"count":-1}"#, r#"{"count":"many"}"#, &"[".repeat(100_000)]
    {
        raw(body.to_owned()).refused(400, "bad_argument");
    }
    raw(json!({"name": "x".repeat(1 << 20)}).to_string()).refused(413, "bad_argument");
    for path in ["nothing", "runners/a/b", "rpc/Renew", "rpc/Join", "/answer/x", "/../Cargo.toml"] {
        api.get(path).refused(404, "unknown_path");
    }
    let other = api.get("rpc/KillRunners?all=true");
    assert_eq!((other.status, other.headers["allow"].to_str().unwrap()), (405, "POST"));
    assert_eq!(api.get("runners").ok()["runners"].as_array().unwrap().len(), 1);
}

#[test]
fn the_page_is_served_compressed_with_a_security_policy_and_an_etag() {
    let farm = Plan::default().agents(0).start();
    let nobody = Rest::anonymous(&farm);
    let page = nobody.request(Method::GET, "/").send().unwrap();
    let headers = page.headers().clone();
    let html = include_str!("../../../../node/ui/dist/index.html");
    assert_eq!(page.text().unwrap(), html);
    assert!(headers["content-security-policy"].to_str().unwrap().contains("script-src 'self';"));
    assert_eq!(nobody.with("if-none-match", headers["etag"].to_str().unwrap()).get("/").status, 304);
    for path in ["/", "openapi.json"] {
        assert_eq!(nobody.with("accept-encoding", "br, gzip").get(path).headers["content-encoding"], "gzip");
        assert!(
            !nobody.with("accept-encoding", "gzip;q=0").get(path).headers.contains_key("content-encoding")
        );
    }
    assert_eq!(headers["cache-control"], "no-cache");
    let script = html.split('"').find_map(|word| word.strip_prefix("./index-")).unwrap();
    let kept = nobody.request(Method::GET, &format!("/index-{script}")).send().unwrap();
    assert_eq!(kept.headers()["cache-control"], "max-age=31536000, immutable");
    let version: Value = headers["stratavore-page"].to_str().unwrap().into();
    assert_eq!(admin(&farm).get("whoami").ok()["page"], version);
}

#[test]
fn after_a_node_is_removed_an_http_client_needs_only_the_new_ca() {
    let mut farm = Plan::default().agents(0).start();
    let ca = |farm: &LocalFarm| farm.cli(&["context", "ca"]).ok().stdout;
    let (first, (_, token), second) = (ca(&farm), rest::api_token(&farm, "--as viewer"), farm.add_node());
    farm.cli(&["cluster", "remove", &farm.node_id(second)]).ok();
    eventually_true("the new CA to be trusted", SOON, || {
        run(&mut farm.cli_command_as(&farm.admin_context(), &["status"])).ok();
        let client =
            Rest::trusting(&format!("https://{}", farm.nodes[0].endpoint()), &ca(&farm)).bearing(&token);
        ca(&farm) != first
            && client.request(Method::GET, "status").send().is_ok_and(|answer| answer.status() == 200)
    });
}
