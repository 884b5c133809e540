"""Serves the working directory on $PORT, and tells a test about its own process."""

import os
import uuid
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

INSTANCE = uuid.uuid4().hex


class Handler(SimpleHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/instance":
            self.reply(INSTANCE)
        elif self.path == "/environment":
            self.reply("".join(f"{name}={value}\n" for name, value in os.environ.items()))
        elif self.path == "/headers":
            self.reply(str(self.headers))
        elif self.path == "/overwrite":
            Path("version").write_text("overwritten")
            self.reply("done")
        else:
            super().do_GET()

    def reply(self, text):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(text.encode())


ThreadingHTTPServer.request_queue_size = 64
ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
