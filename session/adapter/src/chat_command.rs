//! The format in which a program, such as `stratavore mcp`, sends a message or a cancellation to a chat. Unlike a line that a
//! person types, an encoded message can contain line breaks. It is also never mistaken for the answer to a question that the
//! coding agent has asked.

/// The character Ctrl-P, which begins every encoded command. A terminal passes it on unchanged. It must equal `MESSAGE_MARK` in
/// `node/src/api/runner_calls.rs`.
pub(crate) const ENCODED_COMMAND_PREFIX: char = '\x10';
const CANCEL: &str = "cancel";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChatCommand {
    /// Sends a message to the coding agent.
    Say(String),
    /// Interrupts the coding agent's work on the current message.
    Cancel,
    /// Does both. It is encoded as one after the other, so a program that does not know it still gets the message.
    Interrupt(String),
}

impl ChatCommand {
    /// Encodes the command as one line for the chat's stdin.
    pub fn encode(&self) -> String {
        match self {
            // JSON does not escape DEL, but a terminal would treat that character as Backspace.
            ChatCommand::Say(text) => {
                format!("{ENCODED_COMMAND_PREFIX}{}\n", serde_json::Value::from(text.as_str()))
                    .replace('\x7f', "\\u007f")
            }
            ChatCommand::Cancel => format!("{ENCODED_COMMAND_PREFIX}{CANCEL}\n"),
            ChatCommand::Interrupt(text) => {
                format!("{ENCODED_COMMAND_PREFIX}{CANCEL}{}", ChatCommand::Say(text.clone()).encode())
            }
        }
    }

    /// Decodes a line. Returns `None` if the line has no [`ENCODED_COMMAND_PREFIX`], which means that a person typed it.
    /// Text before the prefix is dropped: it is an unfinished line that someone else was writing to the same stdin.
    pub fn decode(line: &str) -> Option<serde_json::Result<ChatCommand>> {
        let (before, command) = line.rsplit_once(ENCODED_COMMAND_PREFIX)?;
        Some(if command == CANCEL {
            Ok(ChatCommand::Cancel)
        } else if before.rsplit_once(ENCODED_COMMAND_PREFIX).is_some_and(|(_, first)| first == CANCEL) {
            serde_json::from_str(command).map(ChatCommand::Interrupt)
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
            let line = command.encode();
            assert_eq!(line.matches(char::is_control).collect::<String>(), "\x10\n");
            let after_unfinished_line = format!("ye{}", line.trim_end());
            assert_eq!(ChatCommand::decode(&after_unfinished_line).unwrap().unwrap(), command);
        }
        let both = ChatCommand::Interrupt("stop\n\x10cancel".into());
        assert_eq!(ChatCommand::decode(both.encode().trim_end()).unwrap().unwrap(), both);
        assert!(ChatCommand::decode("yes").is_none());
        assert!(ChatCommand::decode("\x10\"unterminated").unwrap().is_err());
    }
}
