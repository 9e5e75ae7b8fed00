"""nginx as an origin and as a cache, and Varnish."""

import os
from collections.abc import Sequence
from pathlib import Path

from .processes import Processes, until
from .servers import page


def start_nginx(processes: Processes, binary: str, address: str, location: str, within: Sequence[str] = ()) -> int:
    """Starts an nginx that handles all requests by the directives in `location`. Returns its process ID."""
    (folder := processes.folder / f"nginx-{address.replace(':', '-')}").mkdir()
    paths = " ".join(f"{name}_temp_path temp;" for name in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (folder / "nginx.conf").write_text(f"""
        {"user root;" * (os.geteuid() == 0)} daemon off; worker_processes auto; pid nginx.pid; events {{}}
        http {{
            sendfile on; access_log off; keepalive_requests 1000000000; {paths}
            proxy_cache_path cache keys_zone=cache:40m inactive=1h;
            server {{
                listen {address} reuseport;
                location = /ready {{ return 200 ready; }}
                location / {{ {location} }}
            }}
        }}
    """)
    process = processes.start([*within, binary, "-e", "stderr", "-p", folder, "-c", "nginx.conf"])
    until(lambda: page(address, "ready"), "nginx")
    return int(process.pid)


def caching(origin: str) -> str:
    """Returns nginx's directives for a cache of `origin`."""
    return f"proxy_pass http://{origin}; proxy_cache cache; proxy_cache_valid 200 1h;"


def start_varnish(processes: Processes, binary: str, address: str, origin: str) -> int:
    """Starts a cache of `origin` in memory. Returns its process ID."""
    line = f"-F -j none -T none -a {address} -b {origin} -s malloc,3G -t 3600 -n"
    process = processes.start([binary, *line.split(), processes.folder / "varnish"])
    until(lambda: page(address, "ready"), "Varnish")
    return int(process.pid)


def write_files(folder: Path, size: int, count: int) -> None:
    """Creates the files 0, 1, 2 and so on. They share their bytes, which no cache here exploits."""
    folder.mkdir(parents=True)
    (first := folder / "0").write_bytes(os.urandom(size))
    for number in range(1, count):
        (folder / str(number)).hardlink_to(first)
