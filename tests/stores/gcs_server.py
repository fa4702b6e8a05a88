"""gcp-storage-emulator behind TLS, with one bucket. Usage: gcs_server.py CERTIFICATE KEY PORT BUCKET"""

import ssl
import sys
from functools import partial
from http.server import ThreadingHTTPServer
from urllib.parse import parse_qs, urlparse

from gcp_storage_emulator.handlers import buckets
from gcp_storage_emulator.server import RequestHandler
from gcp_storage_emulator.storage import Storage


class Handler(RequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def send_header(self, keyword, value):
        super().send_header(keyword, value)
        # pgBackRest reads the id of an upload from this header, which the emulator lacks.
        if keyword == "Location":
            super().send_header("X-GUploader-UploadID", parse_qs(urlparse(value).query)["upload_id"][0])


certificate, key, port, bucket = sys.argv[1:]
storage = Storage(use_memory_fs=True)
buckets.create_bucket(bucket, storage)
server = ThreadingHTTPServer(("127.0.0.1", int(port)), partial(Handler, storage))
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(certificate, key)
server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
print("listening", flush=True)
server.serve_forever()
