"""An S3 client for public buckets, which never repeats a request."""

import http.client
import re
from collections.abc import Iterable

from .processes import Failed


class S3Client:
    """One connection to a gateway. A target is `BUCKET/KEY`, optionally with a query."""

    def __init__(self, host: str, port: int) -> None:
        self.connection = http.client.HTTPConnection(host, port, timeout=120)

    def send(self, method: str, target: str, body: bytes = b"", **headers: str) -> tuple[str, bytes]:
        """Returns the ETag and the body of a successful response."""
        try:
            self.connection.request(method, f"/{target}", body, {k.replace("_", "-"): v for k, v in headers.items()})
            response = self.connection.getresponse()
            document = response.read()
        except (OSError, http.client.HTTPException) as error:
            self.connection.close()
            raise Failed(f"{method} {target}: {error!r}") from error
        # A slow operation has the status 200 even if it fails.
        if response.status >= 300 or method != "GET" and b"<Error>" in document:
            raise Failed(f"{method} {target}: {response.status} {document[:300]!r}")
        return response.getheader("ETag", ""), document

    def send_parts(self, key: str, parts: Iterable[bytes]) -> tuple[str, bytes]:
        """Creates an upload and sends its parts. Returns the target and the body of its completion."""
        created = self.send("POST", f"{key}?uploads")[1].decode()
        upload, listed = f"{key}?uploadId={re.findall('<UploadId>(.*?)<', created)[0]}", ""
        for number, part in enumerate(parts, 1):
            etag, _ = self.send("PUT", f"{upload}&partNumber={number}", part)
            listed += f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"
        return upload, f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()

    def upload(self, key: str, parts: Iterable[bytes]) -> None:
        self.send("POST", *self.send_parts(key, parts))
