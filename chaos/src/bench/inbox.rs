//! Measures how fast a coding agent's permission question reaches a client, and how fast the answer takes effect. It
//! uses the real Claude Code in a terminal, and three nodes.

use std::time::{Duration, SystemTime};

use stratavore_chaos::api;
use stratavore_chaos::farm::Plan;
use stratavore_chaos::inbox::ASKING_CLAUDE;
use stratavore_chaos::samples::Samples;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_proto::v1::inbox_service_client::InboxServiceClient;
use stratavore_proto::v1::{AnswerQuestionRequest, WatchQuestionsRequest};

use crate::bench::Figure;

const QUESTIONS: usize = 30;

/// Measures the time from the model's tool call until a watching client has the question, and from the answering RPC
/// until the command runs. Both include Claude Code's own processing time.
#[must_use]
pub fn answers() -> Vec<Figure> {
    let farm = SessionFarm::with_real_agents(Plan::default().nodes(3), 1);
    let (runtime, mut asked, mut answered) = (api::runtime(), Samples::default(), Samples::default());
    let mut inbox =
        InboxServiceClient::new(runtime.block_on(api::connect(&farm.admin_context())).expect("connect"));
    let mut watch = runtime
        .block_on(inbox.watch_questions(WatchQuestionsRequest::default()))
        .expect("watch")
        .into_inner();
    let script = (0..=QUESTIONS).map(|n| format!("run: touch {n}")).collect::<Vec<_>>().join(" ;; ");
    farm.project("web");
    farm.running("web", &["--workspace", "scratch"], &[&ASKING_CLAUDE[..], &[&script]].concat());
    let session = farm.session("web-1");
    let tree =
        farm.agents[0].data.join("sessions").join(stratavore_chaos::farm::text(&session, "id")).join("tree");
    for n in 0..=QUESTIONS {
        let question = loop {
            let next = runtime.block_on(async { tokio::time::timeout(TIMEOUT, watch.message()).await });
            let questions =
                next.expect("a question in time").expect("the stream").expect("a message").questions;
            if let Some(open) =
                questions.into_iter().find(|it| it.state == "open" && it.text == format!("touch {n}"))
            {
                break open.id;
            }
        };
        let since_call = farm.stub.requests().last().and_then(|request| request.at.elapsed().ok());
        // A person does not answer while the program still draws its dialog.
        std::thread::sleep(Duration::from_millis(300 + n as u64 * 37 % 200));
        let (request_id, began) = (uuid::Uuid::now_v7().to_string(), SystemTime::now());
        let answer =
            AnswerQuestionRequest { request_id, question, choice: "allow".into(), ..Default::default() };
        runtime.block_on(inbox.answer_question(answer)).expect("answer");
        let file = tree.join(n.to_string());
        let file_created = async {
            while !file.exists() {
                tokio::time::sleep(Duration::from_millis(2)).await
            }
        };
        runtime
            .block_on(async { tokio::time::timeout(TIMEOUT, file_created).await })
            .expect("the command to run");
        // The first sample is skipped, because it includes starting Claude Code's shell.
        if n > 0 {
            answered.push(began.elapsed().unwrap_or_default());
            asked.push(since_call.unwrap_or_default());
        }
    }
    vec![
        Figure::new("question_to_watcher_p50", asked.p50(), "ms", "< 200 ms"),
        Figure::new("answer_to_command_p50", answered.p50(), "ms", "< 300 ms"),
        Figure::new("answer_to_command_max", answered.max(), "ms", ""),
    ]
}
