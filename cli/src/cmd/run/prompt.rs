//! Reads a task's text and images, before anything is started.

use std::io::Read;
use std::path::Path;

use stratavore_adapter::images;
use stratavore_journal::{names, remote};
use uuid::Uuid;

use super::RunArgs;
use crate::app::App;
use crate::cmd::shared::chat::FIRST_MESSAGE_BYTES_MAX;
use crate::errors::{Failure, Result};
use crate::session::store::{Operation, Store};
use crate::term::input::{self, Input};
use crate::view;

/// A new task is one argument of its coding agent.
const TASK_BYTES_MAX: usize = 100 * 1024;
/// UTF-16 and CRLF can make a text four times as long.
const INPUT_BYTES_MAX: usize = 4 * TASK_BYTES_MAX + 2;

#[derive(Debug)]
pub(super) struct Prompt {
    text: String,
    /// Each with its name in the store.
    images: Vec<(String, Vec<u8>)>,
}

pub(super) fn missing() -> Failure {
    Failure::usage("the task is missing")
        .cause("the coding agent would have nothing to do")
        .advise("stratavore run 'fix the failing test'")
}

fn too_long() -> Failure {
    Failure::usage("the task is too long")
        .cause(format!("the limit is {} KiB, or {} KiB with --continue", TASK_BYTES_MAX / 1024, FIRST_MESSAGE_BYTES_MAX / 1024))
        .advise(
            "put the text into a file of the repository or, with `stratavore cp`, of the session, and name that file in the task",
        )
}

impl Prompt {
    pub(super) async fn read(args: &RunArgs) -> Result<Option<Self>> {
        let is_redirected = input::stdin_kind() == input::Kind::Stream;
        let text = match args.task.split_last() {
            Some((last, words)) if last == "-" => format!("{}\n\n{}", words.join(" "), read_stdin().await?),
            None if is_redirected && args.session.is_none() => read_stdin().await?,
            _ => {
                // In a loop or in CI, stdin belongs to somebody else, and may never end.
                if is_redirected {
                    view::print_message(
                        "note: stdin is not read; to add piped input to the prompt, pass `-` as the last argument",
                    );
                }
                args.task.join(" ")
            }
        };
        let mut text = text.trim().to_owned();
        if text.is_empty() {
            return if args.task.is_empty() && args.images.is_empty() { Ok(None) } else { Err(missing()) };
        }
        if args.images.len() > images::COUNT_MAX {
            let cause = format!("a message can have {}", images::COUNT_MAX);
            return Err(Failure::usage("there are too many images").cause(cause).advise("leave some out"));
        }
        let images: Vec<(String, Vec<u8>)> =
            args.images.iter().map(|path| read_image(path)).collect::<Result<_>>()?;
        text.extend(images.iter().map(|(name, _)| format!("\n[image {name}]")));
        let bytes_max = if args.session.is_some() { FIRST_MESSAGE_BYTES_MAX } else { TASK_BYTES_MAX };
        if text.len() > bytes_max { Err(too_long()) } else { Ok(Some(Self { text, images })) }
    }

    pub(super) fn has_images(&self) -> bool {
        !self.images.is_empty()
    }

    /// Stores the images, and returns the text that names them.
    pub(super) async fn upload(self, app: &App) -> Result<String> {
        for (name, content) in &self.images {
            Box::pin(remote::put(&Store::new(app, Operation::UploadImage), &names::image(name), content))
                .await?;
        }
        Ok(self.text)
    }
}

async fn read_stdin() -> Result<String> {
    if input::stdin_kind() == input::Kind::Terminal {
        view::print_message("type the task, and end it with Ctrl-D");
    }
    let mut input = Input::open()?;
    let mut bytes = Vec::new();
    loop {
        match input.next().await? {
            chunk if chunk.is_empty() => break,
            chunk if bytes.len() + chunk.len() > INPUT_BYTES_MAX => return Err(too_long()),
            chunk => bytes.extend(chunk),
        }
    }
    let text = stratavore_settings::file::decode(&bytes).ok().filter(|text| !text.contains('\0'));
    text.map(|text| text.replace("\r\n", "\n")).ok_or_else(|| {
        Failure::usage("cannot read the task from stdin")
            .cause("it is not text in UTF-8 or UTF-16")
            .advise("save it as UTF-8; to attach an image, use --image")
    })
}

fn read_image(path: &Path) -> Result<(String, Vec<u8>)> {
    let refusal = |why: &str, next: &str| {
        Failure::usage(format!("cannot attach {}", path.display())).cause(why).advise(next)
    };
    let mut content = Vec::new();
    let read =
        std::fs::File::open(path).and_then(|file| file.take(images::BYTES_MAX + 1).read_to_end(&mut content));
    read.map_err(|error| {
        refusal(
            &error.to_string(),
            "name a PNG or JPEG file; a container's image is set with `stratavore projects set`",
        )
    })?;
    let ending = match content[..] {
        _ if content.len() as u64 > images::BYTES_MAX => {
            return Err(refusal("it is larger than 3.75 MB", "scale it down"));
        }
        [0x89, b'P', b'N', b'G', ..] => "png",
        [0xff, 0xd8, 0xff, ..] => "jpg",
        _ => return Err(refusal("it is neither PNG nor JPEG", "convert it to one of these")),
    };
    Ok((format!("{}.{ending}", Uuid::now_v7()), content))
}
