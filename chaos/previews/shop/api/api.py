"""An API with a login cookie, whose items are the lines of a file."""

import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

ITEMS = Path("items.ignored")


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/exit":
            print("<b>the last words", flush=True)
            os._exit(37)
        self.reply(200 if ITEMS.exists() else 500, ITEMS.read_text() if ITEMS.exists() else "no items")

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        if self.path == "/login":
            self.reply(200, "", ("Set-Cookie", f"user={body}; Path=/; HttpOnly"))
        elif self.headers["Cookie"] == "user=demo" and self.headers["Origin"] == os.environ["PREVIEW_WEB_URL"]:
            ITEMS.write_text(f"{ITEMS.read_text()}{body}\n")
            self.reply(200, "")
        else:
            self.reply(403, "")

    def reply(self, status, text, *headers):
        self.send_response(status)
        for header in headers:
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(text.encode())


ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
