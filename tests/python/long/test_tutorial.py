"""The first half of the tutorial. tests/cluster/run has the second."""

import os
import sys
from pathlib import Path

import tutorial
from harness import BINARY, chat_model, reserve_ports
from mirrored import Hub, Sandbox


def test_tutorial_runs_as_written(tmp_path: Path) -> None:
    port, admin_port, s3_port, mirror_port = reserve_ports(4)
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("AWS_", "INFINICACHE_"))}
    environment |= {
        "PATH": f"{Path(BINARY).parent}:{Path(sys.executable).parent}:{os.environ['PATH']}",
        "INFINICACHE_PORT": port,
        "INFINICACHE_ADMIN_PORT": admin_port,
        "INFINICACHE_S3_PORT": s3_port,
        "INFINICACHE_MIRROR_PORT": mirror_port,
        "INFINICACHE_SERVERS": f"127.0.0.1:{port}",
        "INFINICACHE_MIRROR_URL": f"http://127.0.0.1:{mirror_port}",
    }
    with Sandbox() as sandbox:
        hub = Hub(sandbox)
        hub.add("HuggingFaceTB/SmolLM2-135M-Instruct", chat_model())
        replacements = {
            "--mirror huggingface": f"--mirror huggingface={hub.url},origin-redirect-host={hub.downloads.address}",
            # A reader waits for the cache's message.
            " &\n": f" &\ncurl -fs -m 5 --retry 60 --retry-delay 1 --retry-all-errors 127.0.0.1:{admin_port}/readyz\n",
        }
        tutorial.run("On one machine", tmp_path, replacements, environment)
