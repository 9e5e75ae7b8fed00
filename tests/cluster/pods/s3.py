"""The S3 and HTTP clients of a pod that has the cache's Secret in its environment."""

import os
import ssl
import urllib.request
from typing import Any

import boto3
from botocore.config import Config

# The cache's certificate, if it uses TLS.
AUTHORITY = "/tls/ca.crt" if os.path.exists("/tls/ca.crt") else None


def connect(config: Config | None = None, endpoint: str | None = None) -> Any:
    """Returns a client, by default with boto3's own timeouts and retries."""
    # Without one of these variables, boto3 would turn to AWS.
    return boto3.client(
        "s3",
        endpoint_url=endpoint or os.environ["AWS_ENDPOINT_URL"],
        aws_access_key_id=os.environ["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=os.environ["AWS_SECRET_ACCESS_KEY"],
        verify=AUTHORITY,
        config=config,
    )


def read(client: Any, bucket: str, key: str, **options: str) -> bytes | None:
    """Returns an object, or None if it does not exist."""
    try:
        return client.get_object(Bucket=bucket, Key=key, **options)["Body"].read()
    except client.exceptions.NoSuchKey:
        return None


def download(url: str) -> bytes:
    context = ssl.create_default_context(cafile=AUTHORITY) if url.startswith("https:") else None
    with urllib.request.urlopen(url, timeout=60, context=context) as response:
        return response.read()
