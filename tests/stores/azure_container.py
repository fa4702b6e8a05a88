"""Creates a container in Azurite. Usage: azure_container.py CERTIFICATE PORT ACCOUNT KEY CONTAINER"""

import hmac
import ssl
import sys
from base64 import b64decode, b64encode
from email.utils import formatdate
from http.client import HTTPSConnection

certificate, port, account, key, container = sys.argv[1:]
path = f"/{account}/{container}"
headers = {"x-ms-date": formatdate(usegmt=True), "x-ms-version": "2021-06-08"}
# The signature covers eleven standard headers, which are empty here.
signed = ["PUT", *[""] * 11, *map(":".join, headers.items()), f"/{account}{path}", "restype:container"]
signature = b64encode(hmac.digest(b64decode(key), "\n".join(signed).encode(), "sha256")).decode()
connection = HTTPSConnection("localhost", int(port), timeout=10, context=ssl.create_default_context(cafile=certificate))
connection.request("PUT", f"{path}?restype=container", headers=headers | {"Authorization": f"SharedKey {account}:{signature}"})
response = connection.getresponse()
if response.status != 201:
    sys.exit(response.read().decode())
