"""What becomes of the bytes of a large put whose gateway dies."""

import contextlib
import http.client
import json
import os
import time

from mirrors.cache import BINARY
from mirrors.clients import fetch
from mirrors.system import LOCAL, MIB, WAIT_TIMEOUT, until

from .case import VARIABLES, Case
from .origin import client

SEGMENT_BYTES = 8 * MIB
BODY = os.urandom(SEGMENT_BYTES + 2 * MIB)
# The slow put sends so little of its second segment that it opens no write, which the leader would abort as idle.
TRICKLE_BYTES = 256
FIRST_BYTES = SEGMENT_BYTES + TRICKLE_BYTES
# How long the record of a put outlives its gateway.
RECORD_SECONDS = 120


class Abandoned(Case):
    def begin_put(self, port: int, key: str) -> http.client.HTTPConnection:
        """Sends a little more than the first segment."""
        endpoint = f"http://{LOCAL}:{port}"
        url = client(endpoint).generate_presigned_url("put_object", {"Bucket": "ckpt", "Key": key})
        connection = self.enterContext(contextlib.closing(http.client.HTTPConnection(LOCAL, port, WAIT_TIMEOUT)))
        connection.request("PUT", url.removeprefix(endpoint), headers={"Content-Length": str(len(BODY))})
        connection.send(BODY[:FIRST_BYTES])
        return connection

    def count_objects(self) -> int:
        return json.loads(self.page("/report"))["objects"]

    def test_segments_of_a_dead_gateway_are_deleted_and_those_of_a_slow_put_stay(self) -> None:
        self.start(",survive=nodes,backlog=28MiB", hosts="a" * 8)
        port = self.sandbox.port()
        line = f"front --listen {LOCAL}:0 --s3-port {port} --server {LOCAL}:{self.port} --bucket {self.bucket}"
        front = self.sandbox.start([BINARY, *line.split()], self.log, **VARIABLES)
        until(lambda: fetch(f"http://{LOCAL}:{port}", "/").status, "the front listens")

        # The slow put is the older one, so its record would expire first.
        before = self.count_objects()
        slow = self.begin_put(self.port + 2, "slow")
        until(lambda: self.count_objects() == before + 2, "the slow put has a record and a segment")
        self.begin_put(port, "abandoned")
        until(lambda: self.count_objects() == before + 4, "the other put has them too")
        front.kill()

        sent = FIRST_BYTES
        deadline = time.monotonic() + RECORD_SECONDS + WAIT_TIMEOUT
        while self.count_objects() > before + 2:
            self.assertLess(time.monotonic(), deadline, "the abandoned put has left objects")
            slow.send(BODY[sent : sent + TRICKLE_BYTES])
            sent += TRICKLE_BYTES
            time.sleep(1)
        slow.send(BODY[sent:])
        self.assertEqual(slow.getresponse().status, 200)
        self.command("flush ckpt")
        self.assert_origin_has({"slow": BODY})
