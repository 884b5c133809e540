# A demanding user's home and monorepo. It runs in the laptop's empty work directory; Claude Code is then started in `app`.
put() { mkdir -p "$(dirname "$1")"; cat >"$1"; chmod 755 "$1"; }
work=$PWD claude=$HOME/.claude

put "$claude/CLAUDE.md" <<'END'
Mark-personal. See @RULES.md and @~/docs/style.md but not `@~/docs/private.md`.
END
echo 'Mark-rules.' | put "$claude/RULES.md"
echo 'Mark-style. @../deeper/more.md' | put ~/docs/style.md
echo 'Mark-deeper.' | put ~/deeper/more.md
echo 'Never-sent.' | put ~/docs/private.md
echo '- Mark-memory.' | put "$claude/projects/$(echo "$work" | sed 's/[^A-Za-z0-9]/-/g')/memory/MEMORY.md"
printf -- '---\nname: knit\ndescription: Mark-skill.\n---\nRun ~/.claude/skills/knit/knit.sh\n' | put "$claude/skills/knit/SKILL.md"
echo 'echo knitted' | put "$claude/skills/knit/knit.sh"

plugin=$claude/plugins/cache/shop/sew/1.0.0
echo '{"name": "sew", "version": "1.0.0"}' | put "$plugin/.claude-plugin/plugin.json"
printf -- '---\nname: hem\ndescription: Mark-plugin.\n---\nHem.\n' | put "$plugin/skills/hem/SKILL.md"
mkdir -p "$claude/plugins/marketplaces/shop" && cp -r "$plugin" "$claude/plugins/marketplaces/shop/sew"
put "$claude/plugins/marketplaces/shop/.claude-plugin/marketplace.json" <<END
{"name": "shop", "owner": {"name": "shop"}, "plugins": [{"name": "sew", "source": "./sew"}]}
END
put "$claude/plugins/known_marketplaces.json" <<END
{"shop": {"source": {"source": "github", "repo": "example/shop"}, "installLocation": "$claude/plugins/marketplaces/shop", "lastUpdated": "2026-01-01T00:00:00.000Z"}}
END
put "$claude/plugins/installed_plugins.json" <<END
{"version": 2, "plugins": {"sew@shop": [{"scope": "user", "installPath": "$plugin", "version": "1.0.0"}]}}
END

echo 'print("Mark-hook.")' | put "$claude/hooks/note.py"
printf 'import sys\nfrom words import BAD\nif BAD in sys.stdin.read(): print("Mark-guard.", file=sys.stderr); sys.exit(2)\n' | put ~/bin/guard.py
echo 'BAD = "shred"' | put ~/bin/words.py
put "$claude/settings.json" <<'END'
{"enabledPlugins": {"sew@shop": true},
 "env": {"MCP_CONNECTION_NONBLOCKING": "false", "MCP_CONNECT_TIMEOUT_MS": "120000", "MCP_TIMEOUT": "120000"},
 "hooks": {
  "UserPromptSubmit": [{"hooks": [{"type": "command", "command": "python3 ~/.claude/hooks/note.py"}]}],
  "PreToolUse": [{"matcher": "Bash", "hooks": [{"type": "command", "command": "python3 -B $HOME/bin/guard.py"}]}]}}
END

# The settings above and `alwaysLoad` make Claude Code wait for its servers, so that its requests do not depend on timing.
put ~/bin/server.py <<'END'
import json, sys
for line in sys.stdin:
    call = json.loads(line)
    result = {
        "initialize": {"protocolVersion": "2025-06-18", "capabilities": {"tools": {}}, "serverInfo": {"name": "s", "version": "1"}, "instructions": "Mark-" + sys.argv[1]},
        "tools/list": {"tools": [{"name": "ping", "description": "Answers.", "inputSchema": {"type": "object"}}]},
    }.get(call.get("method"))
    answer = {"result": result} if result else {"error": {"code": -32601, "message": "unknown"}}
    if "id" in call:
        print(json.dumps({"jsonrpc": "2.0", "id": call["id"], **answer}), flush=True)
END
put ~/.claude.json <<END
{"mcpServers": {"mine": {"command": "python3", "args": ["$HOME/bin/server.py", "user-server"], "alwaysLoad": true, "env": {"API_TOKEN": "Never-sent."}}},
 "projects": {"$work": {"hasTrustDialogAccepted": true}}}
END

printf '.env\n*.orig\n' | put ~/.config/git/ignore
git init -qb main ~/library && echo shared >~/library/shared && git -C ~/library add . && git -C ~/library commit -qm library
git init -qb main
git -c protocol.file.allow=always submodule add -q ~/library library
printf 'settings.local.json\nCLAUDE.local.md\n' >.gitignore
echo 'workspace: {carry: [.env]}' >.stratavore.yaml
echo 'Mark-top.' >CLAUDE.md
echo 'Mark-app.' | put app/CLAUDE.md
echo 'Mark-local.' >app/CLAUDE.local.md
cp ~/bin/server.py app/
echo '{"mcpServers": {"ours": {"command": "python3", "args": ["server.py", "project-server"], "alwaysLoad": true}}}' >app/.mcp.json
echo '{"enabledMcpjsonServers": ["ours"], "permissions": {"deny": ["Bash(rm:*)"]}}' | put app/.claude/settings.local.json
printf '#!/bin/sh\necho Mark-git-hook; exit 1\n' | put .githooks/pre-commit
echo 'PASSWORD=Mark-env' >.env
git add . && git commit -qm first
git config core.hooksPath .githooks
git config commit.gpgsign true
