//! The format in which another program, such as the MCP server, writes a message or a cancellation to a chat's stdin. Unlike a line
//! that a person types, such a message can contain line breaks, and the chat never takes it as the answer to a question.

/// Ctrl-P, which begins each such line. A terminal passes it on unchanged. `node/src/api/for_runner.rs` has the same constant.
pub(crate) const MARK: char = '\x10';
const CANCEL: &str = "cancel";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChatCommand {
    /// The next message.
    Say(String),
    /// Ends the running turn.
    Cancel,
}

impl ChatCommand {
    /// Encodes the command as one line for the chat's stdin.
    pub fn line(&self) -> String {
        match self {
            // A terminal would take DEL for the key that erases.
            ChatCommand::Say(text) => {
                format!("{MARK}{}\n", serde_json::Value::from(text.as_str())).replace('\x7f', "\\u007f")
            }
            ChatCommand::Cancel => format!("{MARK}{CANCEL}\n"),
        }
    }

    /// Decodes a line, or returns `None` if a person typed it. Any text before [`MARK`] is another writer's unfinished line, and is
    /// dropped.
    pub(crate) fn read(line: &str) -> Option<serde_json::Result<ChatCommand>> {
        let (_, command) = line.rsplit_once(MARK)?;
        Some(if command == CANCEL {
            Ok(ChatCommand::Cancel)
        } else {
            serde_json::from_str(command).map(ChatCommand::Say)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_encoded_as_one_line_without_other_control_characters() {
        for command in [ChatCommand::Say("yes\r\nyes\n\x10cancel\x7f\x04".into()), ChatCommand::Cancel] {
            let line = command.line();
            assert_eq!(line.matches(char::is_control).collect::<String>(), "\x10\n");
            assert_eq!(ChatCommand::read(&format!("ye{}", line.trim_end())).unwrap().unwrap(), command);
        }
        assert!(ChatCommand::read("yes").is_none());
        assert!(ChatCommand::read("\x10\"torn").unwrap().is_err());
    }
}
