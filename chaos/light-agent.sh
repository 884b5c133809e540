#!/bin/sh
# Stands in for Claude Code where a test needs more sessions than the machine could run. It asks the model $ROUNDS times, each
# when the file ~/go-N or ~/go is there, and fails at the first answer that is not whole. A request has $PADDING spaces, and
# ends with the stub's $SCRIPT; $LOOK is the seconds between two looks for the file.
[ "$1" = --version ] && exec echo "2.1.353 (Claude Code)"
echo "$ANTHROPIC_BASE_URL $ANTHROPIC_API_KEY" >~/"ready-$STRATAVORE_SESSION_ID"
message=$(printf '{"role": "user", "content": "%s %*s.%s"}' "$STRATAVORE_SESSION_ID" "${PADDING:-400}" "" "${SCRIPT:+\\n\\n$SCRIPT}")
for round in $(seq "$ROUNDS"); do
  until [ -e ~/go ] || [ -e ~/"go-$round" ]; do sleep "${LOOK:-0.3}"; done
  answer=$(curl -sS "$ANTHROPIC_BASE_URL/v1/messages" -H "x-api-key: $ANTHROPIC_API_KEY" \
    -H "authorization: Bearer $CLAUDE_CODE_OAUTH_TOKEN" -d "{\"model\": \"light\", \"stream\": true, \"messages\": [$message]}")
  case $answer in *message_stop*) ;; *) echo "$answer"; exit 1 ;; esac
done
