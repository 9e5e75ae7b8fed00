"""Sends requests to a hub or a mirror with the standard library."""

from __future__ import annotations

import errno
import http.client
import random
import re
import ssl
import time
import urllib.error
import urllib.request
from email.message import Message
from typing import Any
from urllib.parse import urlsplit

REFUSED = "access denied: check the name and the mirror's rules; a gated or private model requires your own HF_TOKEN"

# Seconds for which a failed request is retried, as in the native client.
_MAX_RETRY_TIME = 10


class _Redirects(urllib.request.HTTPRedirectHandler):
    """Keeps the method, and sends the token to no other host."""

    def redirect_request(self, request: Any, file: Any, code: int, message: str, headers: Any, url: str) -> Any:
        # The download host has another ETag, so the hub describes the file itself.
        if request.method == "HEAD" and "x-linked-size" in headers:
            return None
        redirected = urllib.request.Request(url, headers=request.headers, method=request.method)
        if urlsplit(url)[:2] != urlsplit(request.full_url)[:2]:
            redirected.remove_header("Authorization")
        return redirected


class Server:
    """The server at `url`. Requests fail after `timeout` seconds without progress."""

    def __init__(self, url: str, token: str | None, timeout: float, ca_file: str | None = None) -> None:
        scheme = urlsplit(url).scheme
        if scheme not in ("http", "https"):
            raise ValueError(f"{url!r}: expected the http:// or https:// URL of a mirror or a hub")
        # The standard library's error would show it.
        if token and not re.fullmatch("[!-~]+", token):
            raise ValueError("the hub's token has invalid characters")
        self.url = url.rstrip("/")
        self._headers = {"Authorization": f"Bearer {token}"} if token else {}
        self._timeout = timeout
        context = ssl.create_default_context(cafile=ca_file) if scheme == "https" else None
        self._opener = urllib.request.build_opener(_Redirects, urllib.request.HTTPSHandler(context=context))

    def request(self, method: str, target: str, limit: int, **headers: str) -> tuple[Message, bytes]:
        """Returns the headers, and up to `limit` bytes of the body. Raises the same exceptions as `Client`."""
        request = urllib.request.Request(f"{self.url}/{target}", headers=self._headers | headers, method=method)
        deadline = time.monotonic() + min(self._timeout, _MAX_RETRY_TIME)
        delay = 0.1
        while True:
            try:
                return self._attempt(request, limit)
            except ConnectionError:
                if time.monotonic() + delay >= deadline:
                    raise
            time.sleep(random.SystemRandom().uniform(delay / 2, delay))
            delay *= 2

    def _attempt(self, request: urllib.request.Request, limit: int) -> tuple[Message, bytes]:
        url = request.full_url
        try:
            with self._opener.open(request, timeout=self._timeout) as response:
                body = response.read(limit)
                if len(body) < limit and response.length:
                    raise http.client.IncompleteRead(body)
                return response.headers, body
        except urllib.error.HTTPError as error:
            error.close()
            if error.code < 400 and "x-linked-size" in error.headers:
                return error.headers, b""
            if error.code in (401, 403):
                raise PermissionError(errno.EACCES, REFUSED, url) from None
            reason = f"status {error.code}: {error.headers.get('x-error-message', error.reason)}"
            if error.code == 429 or error.code >= 500:
                raise ConnectionError(errno.ENOTCONN, reason, url) from None
            raise OSError(errno.ENOENT if error.code == 404 else errno.EPROTO, reason, url) from None
        except (OSError, http.client.HTTPException) as error:
            raise ConnectionError(errno.ENOTCONN, str(getattr(error, "reason", error)), url) from None
