"""An S3 server for tests: moto behind TLS, with one bucket. Prints its port. Usage: s3_server.py CERTIFICATE KEY BUCKET [ADDRESS]"""

import os
import sys
import time

from cheroot.ssl.builtin import BuiltinSSLAdapter
from cheroot.wsgi import Server
from moto.s3.models import s3_backends
from moto.server import DomainDispatcherApplication, create_backend_app

certificate, key, bucket, *address = sys.argv[1:]
s3_backends["123456789012"]["aws"].create_bucket(bucket, "us-east-1")
moto = DomainDispatcherApplication(create_backend_app)


def application(environment, respond):
    time.sleep(int(os.environ.get("DELAY_MS", "0")) / 1000)
    return moto(environment, respond)


server = Server((address[0] if address else "127.0.0.1", 0), application, request_queue_size=128)
server.ssl_adapter = BuiltinSSLAdapter(certificate, key)
server.prepare()
print(server.bind_addr[1], flush=True)
server.serve()
