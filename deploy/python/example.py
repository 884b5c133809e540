"""Runs a command on the farm through a generated client: see "A client in Python" in docs/reference/rest.md.

Usage: example.py URL CA_FILE PROJECT, with an API token in STRATAVORE_API_TOKEN
"""

import os
import ssl
import sys
import time
import uuid
from typing import TypeVar

import httpx
from stratavore_client import AuthenticatedClient
from stratavore_client.api.runner_service import get_runner, launch_runners
from stratavore_client.models import Error, GetRunnerRequest, LaunchRunnersRequest, RunnerSpec

Answer = TypeVar("Answer")


def granted(answer: Answer | Error | None) -> Answer:
    if isinstance(answer, Error):
        sys.exit(f"error: {answer.error.message}\nnext: {answer.error.next_step}")
    assert answer is not None
    return answer


url, ca_file, project = sys.argv[1:]
trust = ssl.create_default_context(cafile=ca_file)
token = os.environ["STRATAVORE_API_TOKEN"]

with AuthenticatedClient(url, token=token, verify_ssl=trust, timeout=httpx.Timeout(30)) as client:
    # With an id, the request can be repeated after a timeout without launching twice.
    launch = LaunchRunnersRequest(request_id=str(uuid.uuid4()), project=project, spec=RunnerSpec(command=["true"]))
    runner = granted(launch_runners.sync(client=client, body=launch)).runners[0]
    print(f"launched {runner.name}")

    while not runner.ended_at_unix_ms:
        time.sleep(0.2)
        runner = granted(get_runner.sync(client=client, body=GetRunnerRequest(runner=runner.id))).runner
    print(f"{runner.name} has ended with code {runner.exit_.code}")

    refused = get_runner.sync(client=client, body=GetRunnerRequest(runner="no-such-runner"))
    if isinstance(refused, Error):
        print(f"{refused.error.reason}: {refused.error.message}")
