"""Lets a test speak through the MCP SDK: mcp_client.py MODE SERVER-COMMAND...

Each line on stdin is {"id", "method", "params"}, with tools/list or tools/call. What the SDK makes of the server's answer
goes to stdout as {"id", "result"} or {"id", "error"}. MODE is the SDK's: auto or legacy.
"""

import asyncio
import json
import os
import sys

from mcp import Client, StdioServerParameters


async def main():
    mode, command, *arguments = sys.argv[1:]
    server = StdioServerParameters(command=command, args=arguments, env=dict(os.environ))
    async with Client(server, mode=mode) as client:
        while line := await asyncio.to_thread(sys.stdin.readline):
            request = json.loads(line)
            try:
                if request["method"] == "tools/list":
                    result = await client.list_tools()
                else:
                    result = await client.call_tool(request["params"]["name"], request["params"]["arguments"])
                answer = {"result": result.model_dump(mode="json", by_alias=True)}
            except Exception as error:
                answer = {"error": {"message": repr(error)}}
            print(json.dumps({"id": request["id"], **answer}), flush=True)


asyncio.run(main())
