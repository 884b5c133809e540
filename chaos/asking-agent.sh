#!/bin/sh
# The smallest agent that speaks ACP, for tests: each message is a shell command, for which it asks permission.
#   stratavore launch PROJECT --agent acp -- sh asking-agent.sh
say() { printf '%s\n' "$1"; }
while read -r line; do
  case $line in
    *'"session/prompt"'*)
      # It stays as JSON spells it. Notices before it are for a model.
      command=$(say "$line" | sed -E 's/.*"text":"(([^"\\]|\\.)*)".*/\1/; s/^\[Stratavore\].*\\n\\n//')
      options='[{"optionId":"chosen-yes","name":"Yes","kind":"allow_once"},{"optionId":"chosen-no","name":"No","kind":"reject_once"}]'
      call='{"toolCallId":"call","kind":"execute","rawInput":{"command":"'$command'"}}'
      say '{"id":1,"method":"session/request_permission","params":{"toolCall":'"$call"',"options":'"$options"'}}' ;;
    *'"initialize"'*) say '{"id":"initialize","result":{"protocolVersion":1}}' ;;
    *'"session/new"'*) say '{"id":"session/new","result":{"sessionId":"s'$$'"}}' ;;
    *'"outcome"'*)
      case $line in
        *chosen-yes*) sh -c "$command" </dev/null >&2; word=Done. ;;
        *) word=Refused. ;;
      esac
      say '{"method":"session/update","params":{"update":{"sessionUpdate":"agent_message_chunk","content":{"text":"'$word'"}}}}'
      say '{"id":"session/prompt","result":{"stopReason":"end_turn"}}' ;;
  esac
done
