//! Measures the CPU and memory that a node needs to serve a thousand open web pages.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::Plan;
use stratavore_chaos::processes::{cpu_time, memory_kib};
use stratavore_chaos::{api, rest};

use crate::bench::{Effort, Figure};

const PAGES: u64 = 1000;
const DEVICES: usize = 20;
const RUNNERS: usize = 200;
/// Every page is notified of each change.
const CHANGE_EVERY: Duration = Duration::from_millis(500);

#[derive(Default)]
struct Counts {
    /// Pages that have had their first answer.
    loaded: AtomicU64,
    answers: AtomicU64,
}

/// Simulates an open page, which long-polls `GetOverview` on its own connection.
async fn page(client: reqwest::Client, browser: rest::Rest, counts: Arc<Counts>) -> reqwest::Result<()> {
    let mut cursor = json!("");
    loop {
        let request =
            client.post(format!("{}/api/v1/rpc/GetOverview", browser.base)).headers(browser.headers.clone());
        let answer = request.json(&json!({"cursor": cursor, "wait_ms": 20_000})).send().await?;
        let next = answer.error_for_status()?.json::<Value>().await?["cursor"].take();
        counts.loaded.fetch_add((std::mem::replace(&mut cursor, next) == "").into(), Ordering::Relaxed);
        counts.answers.fetch_add(1, Ordering::Relaxed);
    }
}

/// Measures the node's CPU time and memory while two runners per second are launched.
#[must_use]
pub fn thousand(effort: Effort) -> Vec<Figure> {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    rustix::process::setrlimit(
        rustix::process::Resource::Nofile,
        rustix::process::Rlimit { current: limit.maximum, ..limit },
    )
    .ok();
    let (farm, anonymous) = rest::farm_with_web(Plan::default().agents(0));
    farm.project("web");
    let admit = |_| anonymous.admitted(&rest::device_link(&farm, &farm.admin_context()));
    let browsers: Vec<_> = (0..DEVICES).map(admit).collect();
    let launch = |count| {
        browsers[0]
            .post("runners", &json!({"project": "web", "count": count, "spec": {"command": ["cat"]}}))
            .ok()
    };
    launch(RUNNERS);
    let (runtime, counts, node) = (api::runtime(), Arc::new(Counts::default()), farm.node_pids()[0]);
    let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().expect("an HTTP client");
    let open = |browser: &rest::Rest| runtime.spawn(page(client.clone(), browser.clone(), counts.clone()));
    let pages: Vec<_> = browsers.iter().cycle().take(PAGES as usize).map(open).collect();
    eventually_true("every page's first answer", SOON, || counts.loaded.load(Ordering::Relaxed) >= PAGES);
    let (began, before, answers_before) =
        (Instant::now(), cpu_time(node), counts.answers.load(Ordering::Relaxed));
    while began.elapsed() < Duration::from_secs(effort.seconds(10)) {
        launch(1);
        std::thread::sleep(CHANGE_EVERY);
    }
    let seconds = began.elapsed().as_secs_f64();
    assert!(pages.iter().all(|page| !page.is_finished()), "a page was refused or cut off");
    vec![
        Figure::new("open_pages_cpu", (cpu_time(node) - before).as_secs_f64() / seconds, "cores", "< 1 core"),
        Figure::new("open_pages_rss", memory_kib(node).0 as f64 / 1024.0, "MiB", "< 200 MiB"),
        Figure::new(
            "open_pages_answers",
            (counts.answers.load(Ordering::Relaxed) - answers_before) as f64 / seconds,
            "1/s",
            "",
        ),
    ]
}
