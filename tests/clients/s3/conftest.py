import boto3
import pytest

pytest.register_assert_rewrite("support")

from support import Origin  # noqa: E402


@pytest.fixture(scope="session")
def s3():
    return boto3.client("s3")


@pytest.fixture(scope="session")
def origin():
    return Origin()


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
