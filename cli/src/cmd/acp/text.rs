//! Converts text between an editor and a coding-agent session, for `stratavore acp` (the Agent Client Protocol). Editors render
//! Markdown, so all text except the coding agent's own prose is escaped or put into a code block.

use std::path::Path;

use agent_client_protocol_schema::v1::{ContentBlock, EmbeddedResourceResource};

use crate::errors::{Failure, Result};
use crate::filter::one_line;

const PROMPT_BYTES_MAX: usize = 1 << 20;

/// Wraps text in a Markdown code block. The fence is longer than any run of backticks in the text, so the text cannot close the
/// block.
pub(super) fn code_block(text: &str) -> String {
    let longest_run = text.split(|c| c != '`').map(str::len).max().unwrap_or(0);
    let fence = "`".repeat(longest_run.max(2) + 1);
    format!("{fence}\n{text}\n{fence}")
}

/// Returns the text as one line, with Markdown's special characters escaped.
pub(super) fn escape_markdown(text: &str) -> String {
    let mut escaped = String::new();
    for c in one_line(text).chars() {
        escaped.extend("\\`*_[]<>&~".contains(c).then_some('\\'));
        escaped.push(c);
    }
    escaped
}

/// Joins the blocks of an editor's prompt into one message. Files below `cwd` get relative paths, because the session works on a
/// copy of that directory.
pub(super) fn prompt_to_message(blocks: &[ContentBlock], cwd: &Path) -> Result<String> {
    // `next` is advice for the user on how to fix the prompt.
    let usage_error =
        |cause: &str, next: &str| Failure::usage("cannot send this prompt").cause(cause).advise(next);
    // An embedded file appears as its path in `message`. Its content is collected in `attached`, which goes at the end.
    let (mut message, mut attached) = (String::new(), String::new());
    for block in blocks {
        let part = match block {
            ContentBlock::Text(text) => text.text.clone(),
            ContentBlock::ResourceLink(link) => relative_path(&link.uri, cwd),
            ContentBlock::Resource(embedded) => {
                let EmbeddedResourceResource::TextResourceContents(file) = &embedded.resource else {
                    return Err(usage_error(
                        "it holds a file that is not text",
                        "remove that file from the prompt",
                    ));
                };
                // The editor's text can include unsaved changes that the session's copy of the file lacks. The heading therefore
                // says "in the editor".
                attached += &format!(
                    "\n\n{} in the editor:\n{}",
                    relative_path(&file.uri, cwd),
                    code_block(&file.text)
                );
                relative_path(&file.uri, cwd)
            }
            _ => return Err(usage_error("images and sounds are not passed on", "leave them out")),
        };
        if message.ends_with(|c: char| !c.is_whitespace()) && part.starts_with(|c: char| !c.is_whitespace()) {
            message.push(' ');
        }
        message += &part;
    }
    message += &attached;
    if message.trim().is_empty() || message.len() > PROMPT_BYTES_MAX {
        return Err(usage_error(
            "it is blank or exceeds 1 MiB",
            "refer to large files by path instead of attaching them",
        ));
    }
    Ok(message)
}

/// Converts a `file:` URI below `cwd` to a relative path. Any other URI is returned unchanged.
fn relative_path(uri: &str, cwd: &Path) -> String {
    let below_cwd = |url: url::Url| {
        let path = url.to_file_path().ok().filter(|_| url.scheme() == "file")?;
        // The fragment selects lines of the file.
        let lines = url.fragment().map(|lines| format!("#{lines}")).unwrap_or_default();
        Some(format!("./{}{lines}", path.strip_prefix(cwd).ok()?.display()))
    };
    uri.parse().ok().and_then(below_cwd).unwrap_or_else(|| uri.into())
}
