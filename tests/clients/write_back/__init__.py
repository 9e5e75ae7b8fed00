"""Tests of write-back buckets, with boto3 as the client and MinIO as the origin."""
