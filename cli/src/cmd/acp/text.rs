//! Converts text between editor and session. Editors render Markdown, so everything but the agent's own prose is escaped or fenced.

use std::path::Path;

use agent_client_protocol_schema::v1::{ContentBlock, EmbeddedResourceResource};

use crate::errors::{Failure, Result};
use crate::filter::one_line;

const PROMPT_BYTES_MAX: usize = 1 << 20;

/// As a block of code, which nothing in the text can end.
pub(super) fn fenced(text: &str) -> String {
    let longest = text.split(|c| c != '`').map(str::len).max().unwrap_or(0);
    let fence = "`".repeat(longest.max(2) + 1);
    format!("{fence}\n{text}\n{fence}")
}

/// As one line without markup.
pub(super) fn plain(text: &str) -> String {
    let mut escaped = String::new();
    for c in one_line(text).chars() {
        escaped.extend("\\`*_[]<>&~".contains(c).then_some('\\'));
        escaped.push(c);
    }
    escaped
}

/// The blocks of a prompt as one message. Files below `cwd` get the names that they have in the session's tree.
pub(super) fn message(blocks: &[ContentBlock], cwd: &Path) -> Result<String> {
    let refused = |cause: &str, next: &str| Failure::usage("cannot send this prompt").cause(cause).next(next);
    let (mut message, mut attached) = (String::new(), String::new());
    for block in blocks {
        let part = match block {
            ContentBlock::Text(text) => text.text.clone(),
            ContentBlock::ResourceLink(link) => name(&link.uri, cwd),
            ContentBlock::Resource(embedded) => {
                let EmbeddedResourceResource::TextResourceContents(file) = &embedded.resource else {
                    return Err(refused("it holds a file that is no text", "leave that out"));
                };
                attached += &format!("\n\n{} in the editor:\n{}", name(&file.uri, cwd), fenced(&file.text));
                name(&file.uri, cwd)
            }
            _ => return Err(refused("images and sounds are not passed on", "leave them out")),
        };
        if message.ends_with(|c: char| !c.is_whitespace()) && part.starts_with(|c: char| !c.is_whitespace()) {
            message.push(' ');
        }
        message += &part;
    }
    message += &attached;
    if message.trim().is_empty() || message.len() > PROMPT_BYTES_MAX {
        return Err(refused("it is blank, or has over 1 MiB", "name large files instead of attaching them"));
    }
    Ok(message)
}

fn name(uri: &str, cwd: &Path) -> String {
    let within = |url: url::Url| {
        let path = url.to_file_path().ok().filter(|_| url.scheme() == "file")?;
        let lines = url.fragment().map(|lines| format!("#{lines}")).unwrap_or_default();
        Some(format!("./{}{lines}", path.strip_prefix(cwd).ok()?.display()))
    };
    uri.parse().ok().and_then(within).unwrap_or_else(|| uri.into())
}
