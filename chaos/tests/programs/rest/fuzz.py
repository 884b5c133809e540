"""Runs schemathesis on every operation of a test cluster. Usage: fuzz.py URL TOKEN EXAMPLES RECEIVER_URL SPARE_TOKEN_ID"""

import collections
import json
import sys
import tempfile
import urllib.request

import schemathesis
from schemathesis.cli import schemathesis as run

url, token, examples, receiver_url, spare_id = sys.argv[1:]
START_TIMEOUT_SECONDS = 20
# Reading stops after the first heartbeat and one more event. A subscription may have no second event for a long time.
CONFIGURATION = """
max-stream-events = 2
[[operations]]
include-operation-id = ["SubscribeEvents", "get_events"]
max-stream-events = 1
"""


def call(path, body=None):
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    request = urllib.request.Request(f"{url}/api/v1/{path}", body and json.dumps(body).encode(), headers)
    return json.load(urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request))


operations = {
    (method.upper(), path): operation
    for path, methods in call("openapi.json")["paths"].items()
    for method, operation in methods.items()
}
own_name = call("whoami")["name"]
own_id = own_name.removeprefix("api-")
creator = next(it["created_by"] for it in call("tokens")["tokens"] if it["id"] == own_id).removeprefix("user/")
# The fuzzer reuses names from earlier responses. It must not remove its own token, or the admin on whom that token depends.
SUBSTITUTES = {own_name: f"api-{spare_id}", creator: f"api-{spare_id}", own_id: spare_id}
calls = collections.Counter()
internal_errors = []


@schemathesis.hook
def before_call(_context, case, **_kwargs):
    key = (case.operation.method.upper(), case.operation.path)
    rpc = operations[key].get("summary")
    calls[key] += 1
    if rpc == "AddChannel":
        # A token may not add a channel. Should that check break, the node must call only the test's own receiver.
        body = case.body if isinstance(case.body, dict) else {}
        case.body, case.query, case.media_type = {**body, "url": receiver_url}, {}, "application/json"
        if calls[key] % 2 == 0:
            case.body["service"] = "slack"
    elif rpc in {"RemoveUser", "RevokeToken", "SetRoles"}:
        for values in (case.path_parameters, case.query, case.body):
            if isinstance(values, dict):
                values.update({name: SUBSTITUTES.get(value, value) for name, value in values.items() if isinstance(value, str)})
    elif key in {("POST", "/api/v1/rpc/Attach"), ("POST", "/api/v1/rpc/Tunnel")}:
        # Without a first message the node would wait 10 s for one to come through `channels/`.
        if not (isinstance(case.body, dict) and any(value is not None for value in case.body.values())):
            case.body, case.media_type = {"open": {}}, "application/json"


@schemathesis.hook
def after_call(_context, case, response):
    # A stream that fails after its start has the status 200, which the checks of schemathesis accept.
    if b'"code":"INTERNAL"' in response.content:
        internal_errors.append((case.operation.path, response.content))
    # A terminal's request waits this long for its runner to start, and without hosts none does. Once is enough.
    if response.elapsed >= START_TIMEOUT_SECONDS:
        call("rpc/KillRunners", {"all": True})


checks = "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance"
with tempfile.NamedTemporaryFile("w", suffix=".toml") as configuration:
    print(CONFIGURATION, file=configuration, flush=True)
    arguments = [
        "--config-file", configuration.name,
        "run", f"{url}/api/v1/openapi.json", "--url", url, "--header", f"Authorization: Bearer {token}",
        "--phases", "fuzzing", "--mode", "all", "--checks", checks, "--max-examples", examples, "--seed", "17",
        "--suppress-health-check", "all", "--request-timeout", "120", "--generation-database", "none", "--no-color",
    ]
    try:
        run(arguments)
    except SystemExit as end:
        assert call("whoami")["roles"]["global"] == "admin", "the token must have been valid throughout"
        assert calls.keys() == operations.keys(), f"never called: {operations.keys() - calls.keys()}"
        assert not internal_errors, internal_errors
        raise end
