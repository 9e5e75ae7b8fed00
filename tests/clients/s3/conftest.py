import boto3
import pytest

pytest.register_assert_rewrite("support")

from support import Origin  # noqa: E402


def pytest_sessionfinish(session: pytest.Session) -> None:
    """Fails the run if a test was skipped, because the Rust test that started it could not report that."""
    if session.config.pluginmanager.get_plugin("terminalreporter").stats.get("skipped"):
        print("\na skipped test counts as a failure")
        session.exitstatus = pytest.ExitCode.TESTS_FAILED


@pytest.fixture(scope="session")
def s3():
    return boto3.client("s3")


@pytest.fixture(scope="session")
def origin():
    return Origin()


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
