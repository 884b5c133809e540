"""Serves all-MiniLM-L6-v2 at /v1/embeddings on loopback. Usage: embedder.py MODEL_DIRECTORY PORT"""

import json
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import numpy
import onnxruntime
from tokenizers import Tokenizer

directory, port = sys.argv[1], int(sys.argv[2])
model = onnxruntime.InferenceSession(f"{directory}/onnx/model.onnx", providers=["CPUExecutionProvider"])
tokenizer = Tokenizer.from_file(f"{directory}/tokenizer.json")
tokenizer.no_padding()
tokenizer.enable_truncation(256)


def embed(text: str) -> list[float]:
    ids = numpy.array([tokenizer.encode(text).ids], dtype=numpy.int64)
    inputs = {"input_ids": ids, "attention_mask": numpy.ones_like(ids), "token_type_ids": numpy.zeros_like(ids)}
    return model.run(None, inputs)[0][0].mean(axis=0).tolist()


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if self.path != "/v1/embeddings" or request["model"] != "all-MiniLM-L6-v2":
            return self.send_error(404)
        data = [{"index": index, "embedding": embed(text)} for index, text in enumerate(request["input"])]
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({"object": "list", "data": data}).encode())


server = ThreadingHTTPServer(("127.0.0.1", port), Handler)
print("ready", flush=True)
server.serve_forever()
