//! Shows the questions of a session that `run` or `init` follows, and takes their answers at the terminal. Nothing blocks, so an
//! answer from the page or a phone works too.

use std::collections::BTreeSet;
use std::io::Write;
use std::time::Duration;

use stratavore_proto::v1::{AnswerQuestionRequest, ListQuestionsRequest, Question};

use crate::app::App;
use crate::errors::Result;
use crate::filter::one_line;
use crate::term::input::Input;
use crate::term::prompt::{can_ask, discard_typed_input};
use crate::{client, view};

const LINES_MAX: usize = 40;

#[derive(Debug, Default)]
pub(crate) struct Questions {
    /// Set for a proof, where a destination is for the project's list, and is refused if nobody can be asked.
    pub(crate) destinations: Option<Destinations>,
    shown: BTreeSet<String>,
    /// The one whose answer is being typed.
    current: Option<(Question, Input)>,
}

#[derive(Debug, Default)]
pub(crate) struct Destinations {
    pub(crate) allowed: BTreeSet<String>,
    pub(crate) refused: BTreeSet<String>,
}

fn destination_of(question: &Question) -> String {
    one_line(question.text.lines().next().unwrap_or_default().trim_end_matches(":443"))
}

impl Questions {
    pub(crate) fn is_asking(&self) -> bool {
        self.current.is_some()
    }

    pub(crate) async fn look(&mut self, app: &App, session: &str) -> Result<()> {
        let request = ListQuestionsRequest { session: session.into(), ..Default::default() };
        let call = async |channel| client::inbox(channel).list_questions(request.clone()).await;
        let mut open = Box::pin(app.client()?.read("list the questions", call)).await?.questions;
        open.retain(|question| question.state == "open");
        let is_gone = |(asked, _): &mut (Question, Input)| {
            asked.session == session && open.iter().all(|other| other.id != asked.id)
        };
        if self.current.take_if(is_gone).is_some() {
            view::print_message("(no longer open)");
        }
        for question in open {
            if !self.is_asking() && self.shown.insert(question.id.clone()) {
                self.show(app, question).await?;
            }
        }
        Ok(())
    }

    async fn show(&mut self, app: &App, question: Question) -> Result<()> {
        // Nobody would raise the cost limit of a repair that a script has started.
        if self.destinations.is_some() && !can_ask(app) && question.choices == ["continue", "stop"] {
            return self.answer(app, &question, "stop").await;
        }
        let prompt = match self.destinations.as_ref().filter(|_| question.kind == "network") {
            Some(known) if !can_ask(app) || known.refused.contains(&destination_of(&question)) => {
                return self.answer(app, &question, "no").await;
            }
            Some(_) => format!(
                "It wants to reach {}. Allow that for the sandboxes of {}? [y/N] ",
                destination_of(&question),
                question.project
            ),
            None => {
                view::print_message(view::inbox::format_question(&question, LINES_MAX).trim_end());
                "Your answer: ".into()
            }
        };
        if can_ask(app) && question.kind != "terminal" {
            discard_typed_input();
            write!(std::io::stderr(), "{prompt}")?;
            self.current = Some((question, Input::open()?));
        }
        Ok(())
    }

    /// Lets the time pass, or less if an answer is typed.
    pub(crate) async fn wait(&mut self, app: &App, pause: Duration) -> Result<()> {
        let Some((question, mut input)) = self.current.take() else {
            tokio::time::sleep(pause).await;
            return Ok(());
        };
        match tokio::time::timeout(pause, input.next()).await {
            Err(_) => self.current = Some((question, input)),
            Ok(Ok(line)) if !line.is_empty() => {
                if let Err(failure) = self.answer(app, &question, String::from_utf8_lossy(&line).trim()).await
                {
                    failure.print();
                    self.shown.remove(&question.id);
                }
            }
            Ok(_) => view::print_message("(it stays in `stratavore inbox`)"),
        }
        Ok(())
    }

    async fn answer(&mut self, app: &App, question: &Question, typed: &str) -> Result<()> {
        let for_list = self.destinations.as_mut().filter(|_| question.kind == "network");
        let offers = |word: &str| question.choices.iter().any(|choice| choice.eq_ignore_ascii_case(word));
        let choice = match typed.to_lowercase().as_str() {
            "y" | "yes" if for_list.is_some() => Some("always"),
            _ if for_list.is_some() => Some("deny"),
            "y" | "yes" if offers("allow") => Some("allow"),
            "n" | "no" if offers("deny") => Some("deny"),
            _ => (offers(typed) || typed.parse().is_ok_and(|at| (1..=question.choices.len()).contains(&at)))
                .then_some(typed),
        };
        let text = match choice {
            None => typed.into(),
            Some("deny") if !can_ask(app) => {
                format!(
                    "nobody could be asked; `stratavore init --allow {}` allows it",
                    destination_of(question)
                )
            }
            Some(_) => String::new(),
        };
        let call = async |channel, request_id| {
            let request = AnswerQuestionRequest {
                request_id,
                question: question.id.clone(),
                choice: choice.unwrap_or_default().into(),
                text: text.clone(),
                through: "cli".into(),
            };
            client::inbox(channel).answer_question(request).await
        };
        let answered = Box::pin(app.client()?.mutate("answer the question", None, call)).await.map(drop);
        match for_list {
            // The question may have closed meanwhile, which refuses too.
            Some(known) if choice == Some("deny") => drop(known.refused.insert(destination_of(question))),
            Some(known) if answered.is_ok() => drop(known.allowed.insert(destination_of(question))),
            _ => return answered,
        }
        Ok(())
    }
}
