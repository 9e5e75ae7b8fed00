"""Saves and loads tensors in another process, with the Python package or its rivals."""

import json
import os
import select
import subprocess
from pathlib import Path

from .processes import Failed, Processes

TARGET = Path(__file__).resolve().parents[2] / "target"


class Worker:
    """A process with `size` bytes of tensors, and clients for one S3 endpoint. See `python_worker.Work`."""

    def __init__(
        self, processes: Processes, size: int, endpoint: str, key_id: str, secret: str, package: Path = TARGET / "python"
    ) -> None:
        if not package.exists():
            raise Failed("the Python package is missing: run scripts/build-python --release")
        self.size = size
        variables = {
            "AWS_ENDPOINT_URL": endpoint,
            "AWS_ACCESS_KEY_ID": key_id,
            "AWS_SECRET_ACCESS_KEY": secret,
            "AWS_REGION": "us-east-1",
            "AWS_EC2_METADATA_DISABLED": "true",
            # As under torchrun. Idle OpenMP threads would spin.
            "OMP_NUM_THREADS": "1",
            "PYTHONPATH": f"{package}:{TARGET}/rivals",
            "no_proxy": "127.0.0.1",
        }
        words = [TARGET / "tools/s3/bin/python", "-P", Path(__file__).with_name("python_worker.py"), size]
        # It exits at the end of its input.
        self.process = subprocess.Popen(
            list(map(str, words)), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=os.environ | variables
        )
        processes.started.append(self.process)
        self.reply("start")

    def run(self, request: str, url: str) -> dict[str, float]:
        """Returns the `seconds` and `cpu` of a request such as `save` or `load`."""
        print(json.dumps([request, url]), file=self.process.stdin, flush=True)
        return self.reply(f"{request} {url}")

    def reply(self, what: str) -> dict[str, float]:
        replies = self.process.stdout
        if not (replies and select.select([replies], [], [], 300)[0] and (line := replies.readline())):
            raise Failed(f"the Python worker failed to {what}")
        return json.loads(line)
