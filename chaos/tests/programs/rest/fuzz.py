"""Runs schemathesis against a test cluster. Usage: fuzz.py URL TOKEN EXAMPLES"""

import json
import sys
import urllib.request

from schemathesis.cli import schemathesis

url, token, examples = sys.argv[1:]
# The node would send messages to addresses that the fuzzer has made up.
DIALS = {"AddChannel", "TestChannel"}
# With names out of earlier answers these could shut the fuzzer out. The table of roles sends them.
ENDS_THE_TOKEN = {"RemoveUser", "RevokeToken", "SetRoles"}


def get(path):
    request = urllib.request.Request(f"{url}/api/v1/{path}", headers={"Authorization": f"Bearer {token}"})
    return json.load(urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request))


def is_left_out(operation):
    # A stream may never end.
    return operation.get("summary") in DIALS | ENDS_THE_TOKEN or "text/event-stream" in operation["responses"]["200"]["content"]


operations = [operation for path in get("openapi.json")["paths"].values() for operation in path.values()]
left_out = [operation["operationId"] for operation in operations if is_left_out(operation)]
assert len(operations) - len(left_out) > 100, left_out
checks = "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance"
arguments = [
    "run", f"{url}/api/v1/openapi.json", "--url", url, "--header", f"Authorization: Bearer {token}",
    "--phases", "fuzzing", "--mode", "all", "--checks", checks, "--max-examples", examples, "--seed", "17",
    "--suppress-health-check", "all", "--request-timeout", "120", "--generation-database", "none", "--no-color",
    "--exclude-operation-id-regex", f"^({'|'.join(left_out)})$",
]
try:
    schemathesis(arguments)
except SystemExit as end:
    assert get("whoami")["roles"]["global"] == "admin", "the token must have been valid throughout"
    raise end
