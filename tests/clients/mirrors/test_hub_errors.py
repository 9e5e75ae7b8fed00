"""Tests that the command waits out a hub's rate limits, and reports its other errors with their own cause."""

from concurrent.futures import ThreadPoolExecutor

from .cache import mirror_of
from .case import Case, together
from .clients import fetch
from .hub import Hub, random_model
from .system import MIB, until

# A wait must outlast both the 10 s for which other failures are retried, and the client's timeout.
WAIT_SECONDS = 12
TIMEOUT = "--timeout=8s"
MAX_WAIT_SECONDS = 15 * 60


class RateLimits(Case):
    """Each client is another user with its own private repository, so that they can all wait at the same time."""

    def setUp(self) -> None:
        super().setUp()
        self.hub = Hub(self.sandbox)
        self.files: dict[str, dict[str, bytes]] = {}

    def limit(self, user: str, bucket: str, *waits: int) -> str:
        """Adds the repository acme/USER, and limits its reader. Returns the reader's token."""
        self.files[user] = random_model(user, MIB)
        self.hub.add(f"acme/{user}", self.files[user], access="private", readers=[user])
        for seconds in waits:
            self.hub.limits.exhaust(bucket, seconds, user=user)
        return self.hub.token(user)

    def limited_bucket(self, user: str, bucket: str, seconds: int) -> str:
        """Returns the flag for the cache's bucket USER, whose origin is limited."""
        token_file = self.sandbox.directory() / "token"
        token_file.write_text(self.limit(user, bucket, seconds))
        return self.hub.bucket(user, f"acme/{user},origin-token-file={token_file}")

    def test_commands_wait_as_long_as_the_hub_says(self) -> None:
        buckets = [self.limited_bucket(f"origin-{it}", it, WAIT_SECONDS) for it in ("api", "resolvers")]
        buckets += [self.limited_bucket(f"long-{it}", it, MAX_WAIT_SECONDS - 60) for it in ("api", "resolvers")]
        cache = self.start(*mirror_of("huggingface", self.hub), *buckets).wake()
        root = self.sandbox.root

        variables = cache.client_variables() | {"HF_TOKEN": self.limit("patient", "resolvers", MAX_WAIT_SECONDS - 60)}
        patient = {}
        for name in "hf://acme/patient", "s3://long-api/", "s3://long-resolvers/":
            log = self.sandbox.directory() / "log"
            words = [cache.binary, "get", "-r", name, log.with_name("copy"), TIMEOUT]
            patient[name] = self.sandbox.start(words, log, **variables), log

        with ThreadPoolExecutor(8) as pool:

            def submit(line: str, token: str = ""):
                return pool.submit(cache.command, *line.split(), TIMEOUT, check=False, HF_TOKEN=token)

            runs = {}
            for bucket in ("api", "resolvers"):
                user = f"get-{bucket}"
                runs[user] = submit(f"get hf://acme/{user} {user}", self.limit(user, bucket, WAIT_SECONDS))
                user = f"warm-{bucket}"
                runs[user] = submit(f"warm hf://acme/{user}", self.limit(user, bucket, WAIT_SECONDS))
                user = f"origin-{bucket}"
                runs[user] = submit(f"get -r s3://{user}/ {user}")
            # Each of these waits is below the maximum, but their sum is not.
            token = self.limit("twice", "api", WAIT_SECONDS, MAX_WAIT_SECONDS - 5)
            twice = submit("get hf://acme/twice/config.json", token)

        for user, run in runs.items():
            with self.subTest(user):
                result = run.result()
                self.assertEqual(result.returncode, 0, result.stderr)
                # The cache itself waits out a short limit of a bucket's origin.
                self.assertEqual("rate limit" in result.stderr, not user.startswith("origin"))
                self.assertNotIn("rate limit", result.stdout)
                # Only the requests that were under way. Polling would be refused more often.
                self.assertIn(self.hub.refusals_of(user), range(1, 7))
                if not user.startswith("warm"):
                    self.assert_same({it: (root / user / it).read_bytes() for it in self.files[user]}, self.files[user])
        with self.subTest("twice"):
            self.assertNotEqual(twice.result().returncode, 0)
            self.assertIn("rate limit", twice.result().stderr.splitlines()[-1])
        for name, (process, log) in patient.items():
            with self.subTest(name):
                until(lambda p=process, log=log: p.poll() is not None or "rate limit" in log.read_text(), "it waits")
                self.assertIsNone(process.poll(), log.read_text())

    def test_an_anonymous_get_waits_for_a_new_link_within_a_file(self) -> None:
        self.hub.add(
            "acme/model", files := {"model.safetensors": random_model("midway", 17 * MIB)["model.safetensors"]}
        )
        self.start(*mirror_of("huggingface", self.hub)).wake()

        def expire_links_at_the_limit(request):
            self.hub.downloads.answer = download
            self.hub.downloads.links.clear()
            self.hub.limits.exhaust("resolvers", WAIT_SECONDS)
            return download(request)

        download = self.hub.downloads.answer
        self.hub.downloads.answer = expire_links_at_the_limit
        result = self.cache.command("get", "hf://acme/model", "copy", TIMEOUT)
        self.assert_same((self.sandbox.root / "copy/model.safetensors").read_bytes(), files["model.safetensors"])
        self.assertIn("rate limit", result.stderr)

    def test_a_longer_wait_fails_immediately(self) -> None:
        # A command that waited would exceed the test's timeout.
        seconds = MAX_WAIT_SECONDS + 100
        self.start(*mirror_of("huggingface", self.hub), self.limited_bucket("origin", "resolvers", seconds)).wake()
        lines = {"get": "get hf://acme/get copy", "warm": "warm hf://acme/warm", "origin": "get -r s3://origin/ origin"}
        for user, line in lines.items():
            with self.subTest(user):
                token = "" if user == "origin" else self.limit(user, "resolvers", seconds)
                result = self.cache.command(*line.split(), check=False, HF_TOKEN=token)
                self.assertNotEqual(result.returncode, 0)
                self.assertIn("rate limit", result.stderr)

    def test_the_anonymous_limit_does_not_stop_a_user(self) -> None:
        self.hub.add("acme/model", files := random_model("user", MIB))
        self.start(*mirror_of("huggingface", self.hub)).wake()
        for bucket, target in ("api", "/api/models"), ("resolvers", "/acme/model/resolve/main/README.md"):
            self.hub.limits.exhaust(bucket, 600)
            self.assertEqual(fetch(self.hub.url, target).status, 429)
        self.assert_same(self.get_directory("hf://acme/model", HF_TOKEN=self.hub.token("alice")), files)


class Causes(Case):
    def setUp(self) -> None:
        super().setUp()
        self.hub = Hub(self.sandbox)
        self.start(*mirror_of("huggingface", self.hub)).wake()

    def assert_fails_with(self, message: str, name: str, token: str = "") -> None:
        for arguments in ["get", name, self.sandbox.directory() / "copy"], ["warm", name]:
            with self.subTest(f"{arguments[0]} {name}"):
                result = self.cache.command(*arguments, check=False, HF_TOKEN=token)
                self.assertNotEqual(result.returncode, 0)
                self.assertIn(message, result.stderr)

    def test_a_refusal_has_the_message_of_the_hub(self) -> None:
        self.hub.add("acme/model", random_model("model", MIB))
        self.hub.add("acme/gated", random_model("gated", MIB), access="gated", readers=["alice"])
        for token in ("", self.hub.token("bob")):
            self.assert_fails_with("Access to model acme/gated is restricted.", "hf://acme/gated", token)
        self.assert_fails_with("OAuth token has expired", "hf://acme/gated", self.hub.token("alice", seconds=0))
        self.assert_fails_with("Invalid rev id: absent", "hf://acme/model@absent")

    def test_wrong_bytes_are_blamed_on_their_digest(self) -> None:
        cases = [(command, path) for command in ("get", "warm") for path in ("model.safetensors", "config.json")]

        def run(number: int):
            command, path = cases[number]
            repository = self.hub.add(f"acme/{number}", random_model(number, MIB))
            file = repository.commits[repository.refs["main"]][path]
            file.etag = str(number) * len(file.etag)
            output = [f"copy-{number}"] if command == "get" else []
            return self.cache.command(command, f"hf://acme/{number}", *output, check=False)

        # Concurrently, because each command retries for some seconds.
        for case, result in zip(cases, together(len(cases), run)):
            with self.subTest(case):
                self.assertNotEqual(result.returncode, 0)
                self.assertIn("digest", result.stderr)

    def test_a_name_may_have_a_control_character(self) -> None:
        # macOS keeps a folder's icon in this file.
        self.hub.add("acme/model", files := {"Icon\r": b"", "sub/Icon\r": b"icon", "config.json": b"{}"})
        self.assertEqual(self.get_directory("hf://acme/model"), files)
        self.cache.command("warm", "hf://acme/model")
