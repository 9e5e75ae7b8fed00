"""One address and one set of variables, for the package and the command."""

import http.server
import ssl
import subprocess
import threading
import warnings
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import ports
import pytest
import torch
from harness import KEY_ID, MIB, SECRET, Cache, Minio, closed_port, reserve_ports, tree, until
from mirrored import Network, Sandbox, Server
from ports import Full, command, forwarded
from safetensors.torch import save
from samples import contents
from test_directory import forward

from infinicache import Client, fetch_directory
from infinicache.safetensors import load

MODEL = {"config.json": b"{}", "model.safetensors": save({"weight": torch.ones(MIB)})}


@pytest.fixture(scope="module")
def full(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Full]:
    saved = tmp_path_factory.mktemp("saved")
    buckets = ["scratch", f"ckpt=file://{saved},write=back,survive=nodes"]
    with ports.start(buckets, "--proxies 2 --nodes 4 --data 2 --parity 1") as full:
        full.hub.add("acme/tiny", MODEL)
        yield full


def use_everything(variables: dict[str, str], folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Uses the Redis port, the S3 port and the mirror."""
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    with warnings.catch_warnings():
        warnings.filterwarnings("error", ".*not an infinicache")
        for size in 1, MIB:
            Client().put(f"scratch/{folder.name}", bytes(size))
            assert Client().get(f"scratch/{folder.name}") == bytes(size)
        fetch_directory("hf://acme/tiny", folder / "model")
        assert load("hf://acme/tiny")["weight"].sum() == MIB
    assert contents(folder / "model").items() >= MODEL.items()
    assert "active" in command("pool")
    assert "warmed 2 objects" in command("warm", "hf://acme/tiny")


@pytest.mark.parametrize(
    "servers", ["{redis}", "http://{redis}", "{s3}", "http://{s3}/", "{mirror}", "http://{mirror}"]
)
def test_any_port_leads_to_the_others(
    full: Full, servers: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_everything(full.variables(servers), tmp_path, monkeypatch)


def test_secret_of_the_operator_needs_no_password(full: Full, tmp_path: Path) -> None:
    secret = {
        "INFINICACHE_SERVERS": f"http://{full.s3}",
        "INFINICACHE_MIRROR_URL": f"http://{full.mirror}",
        "INFINICACHE_ACCESS_KEY_ID": KEY_ID,
        "INFINICACHE_SECRET_ACCESS_KEY": SECRET,
        # The job's own identity.
        "AWS_ENDPOINT_URL": closed_port(),
        "AWS_SECRET_ACCESS_KEY": "another",
    }
    (tmp_path / "file").write_text("saved")
    command("put", "s3://ckpt/secret/a", str(tmp_path / "file"), **secret)
    assert "is flushed" in command("flush", "ckpt", **secret)
    assert "secret/a" in command("ls", "s3://ckpt/secret/", **secret)
    assert command("get", "s3://ckpt/secret/a", **secret) == "saved"
    command("warm", "hf://acme/tiny", **secret)
    command("doctor", "ckpt/secret", **secret)
    assert "INFINICACHE_PASSWORD_FILE" in command("pool", status=5, **secret)


def test_forwarded_port_is_not_mixed_with_local_ones(
    full: Full, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with forwarded(full.redis) as redis, forwarded(full.s3) as s3, forwarded(full.mirror) as mirror:
        error = command("pool", status=5, **full.variables(f"http://{s3}"))
        assert "is forwarded" in error and "add the Redis port" in error
        # This has always worked if the S3 port keeps its number.
        assert Client(redis).buckets()
        use_everything(full.variables(f"{redis},http://{s3},http://{mirror}"), tmp_path, monkeypatch)


def test_port_of_another_cache_is_not_followed(full: Full, own_cache: Cache) -> None:
    """Only the S3 port is forwarded, with its number, and a local cache has the number of the Redis port."""

    def answer(request: Any) -> Any:
        reply = forward(full.cache.url, request)
        own = f"s3={server.port}"
        reply.headers["X-Infinicache-Port"] = own
        reply.headers["X-Infinicache-Ports"] = f"redis={own_cache.address.split(':')[1]} {own}"
        return reply

    with Sandbox() as sandbox:
        server = Server(sandbox, Network(), answer)
        assert "another server answers" in command("pool", status=5, **full.variables(server.url))


def test_older_gateway_keeps_working_in_silence(full: Full) -> None:
    def answer(request: Any) -> Any:
        request.target = request.target.replace("ic-ports", "older")
        reply = forward(full.cache.url, request)
        reply.headers = {name: value for name, value in reply.headers.items() if "Infinicache-Port" not in name}
        return reply

    full.cache.client().put("scratch/older", b"1")
    with Sandbox() as sandbox, warnings.catch_warnings():
        warnings.simplefilter("error")
        server = Server(sandbox, Network(), answer)
        assert Client(server.url).get("scratch/older") == b"1"
        assert "older release" in command("pool", status=5, **full.variables(server.url))


@pytest.mark.parametrize("variable", ["AWS_ENDPOINT_URL", "INFINICACHE_SERVERS"])
def test_other_s3_server_is_reported(origin: Minio, variable: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(variable, origin.url)
    message = rf"{origin.url} \(from {variable}\) is not an infinicache"
    client = Client()
    with pytest.warns(RuntimeWarning, match=message) as caught:
        for _ in range(2):
            client.put("origin/bypass", b"1")
    assert len(caught) == 1
    with pytest.raises(FileNotFoundError, match=f"{message}.*NoSuchBucket"):
        client.get("missing/key")


def test_command_refuses_other_s3_server(origin: Minio, tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    for servers in origin.url, origin.url.removeprefix("http://"):
        for arguments in ["ls"], ["put", "s3://origin/refused", str(tmp_path / "file")]:
            error = command(*arguments, status=5, INFINICACHE_SERVERS=servers)
            assert f"{servers} (from INFINICACHE_SERVERS) is not an infinicache" in error
    assert not (origin.folder / "data/origin/refused").exists()


def test_hub_endpoint_counts_if_it_is_a_mirror(full: Full) -> None:
    variables = full.variables("{redis}")
    command(
        "warm",
        "hf://acme/tiny",
        **variables | {"INFINICACHE_SERVERS": closed_port()},
        HF_ENDPOINT=f"http://{full.mirror}",
    )
    report = command("doctor", "--server", full.redis, **variables, HF_ENDPOINT=full.hub.url)
    assert f"mirror: http://{full.mirror}" in report
    with pytest.raises(ValueError, match="S3 port, not its mirror"):
        load("hf://acme/tiny", client=full.cache.client(mirror_url=full.cache.url))


def test_sleeping_cache_wakes_to_name_its_ports() -> None:
    with ports.start(["scratch"], "--nodes 3 --data 2 --parity 1 --hibernate-after 1s") as full:
        for servers in "http://{s3}", "{mirror}":
            until(lambda: len(tree(full.cache.process.pid)) == 1)
            assert "asleep" in command("pool", **full.variables(servers))


def test_tls_is_kept_on_the_other_ports(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key -out cert -subj /CN=a"
    request += " -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    subprocess.run(request.split(), cwd=tmp_path, check=True, capture_output=True)
    [port] = reserve_ports(1)
    flags = f"--nodes 3 --data 2 --parity 1 --tls-only --tls-port {port}"
    flags += f" --tls-cert-file {tmp_path}/cert --tls-key-file {tmp_path}/key"
    monkeypatch.setenv("INFINICACHE_CA_FILE", f"{tmp_path}/cert")
    with ports.start(["scratch"], flags) as full:
        full.hub.add("acme/tiny", MODEL)
        for servers in "https://{s3}", f"rediss://127.0.0.1:{port}":
            use_everything(full.variables(servers), tmp_path, monkeypatch)
        assert "https://" in command("pool", status=5, **full.variables("http://{s3}"))

        class Service(http.server.BaseHTTPRequestHandler):
            """Like the operator's Service, it has TLS at the number of the plain port, and not the TLS port."""

            def do_HEAD(self) -> None:
                numbers = [address.rpartition(":")[2] for address in (closed_port(), full.s3, full.mirror)]
                self.send_response(200)
                self.send_header("x-infinicache-port", f"s3={service.server_port}")
                self.send_header("x-infinicache-ports", "redis={} rediss={} s3={} mirror={}".format(port, *numbers))
                self.end_headers()

        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(tmp_path / "cert", tmp_path / "key")
        with http.server.HTTPServer(("127.0.0.1", 0), Service) as service:
            service.socket = context.wrap_socket(service.socket, server_side=True)
            threading.Thread(target=service.handle_request, daemon=True).start()
            assert "active" in command("pool", **full.variables(f"https://127.0.0.1:{service.server_port}"))


@pytest.mark.parametrize("key_id", [KEY_ID, "reader"])
def test_model_without_its_scheme_gets_a_hint(cache: Cache, key_id: str, tmp_path: Path) -> None:
    client = cache.client(access_key_id=key_id)
    for name in "acme/tiny", "Qwen/Qwen3-0.6B", "gpt2":
        with pytest.raises((OSError, ValueError), match=f"write hf://{name}"):
            load(name, client=client)
        with pytest.raises((OSError, ValueError), match=f"write hf://{name}"):
            fetch_directory(name, tmp_path / "model", client=client)
    for path in "./model", "/models/tiny", "~/model":
        with pytest.raises((OSError, ValueError), match="not a local path"):
            load(path, client=client)
        with pytest.raises((OSError, ValueError), match="or hf://OWNER/NAME$"):
            fetch_directory(path, tmp_path / "model", client=client)
    with pytest.raises(ValueError, match="write hf://"):
        load("https://hub.invalid/acme/tiny", client=client)
    with pytest.raises(FileNotFoundError) as caught:
        load("scratch/missing", client=client)
    assert "hf://" not in str(caught.value)
