"""Uses MinIO through the proxy with boto3, which signs its requests and verifies checksums."""

import io
import os
import random
import time
import urllib.request
from typing import Any

import boto3
from boto3.s3.transfer import TransferConfig
from botocore.config import Config

BUCKET = "files"
TEXT = b"0123456789" * 1000

s3 = boto3.client(
    "s3",
    endpoint_url="https://localhost",
    region_name="us-east-1",
    aws_access_key_id="ann",
    aws_secret_access_key="test-password",
    verify=os.environ["SSL_CERT_FILE"],
    # A retry would hide a failure.
    config=Config(signature_version="s3v4", retries={"total_max_attempts": 1}),
)


def put(key: str, **options: str) -> None:
    s3.put_object(Bucket=BUCKET, Key=key, Body=TEXT, ContentType="text/plain", **options)


def get(key: str, **options: str) -> dict[str, Any]:
    response = s3.get_object(Bucket=BUCKET, Key=key, **options)
    return {**response["ResponseMetadata"]["HTTPHeaders"], "body": response["Body"].read()}


def check_unusual_keys() -> None:
    for key in ["a b+c", "dir/ü;v=1", "100%", "a%2Fb", "a..b/.c", "q?x=1&y#z", "shop/login"]:
        put(key)
        assert get(key)["body"] == TEXT, key
        assert s3.list_objects_v2(Bucket=BUCKET, Prefix=key)["Contents"][0]["Key"] == key
        url = s3.generate_presigned_url("get_object", {"Bucket": BUCKET, "Key": key})
        assert urllib.request.urlopen(url).read() == TEXT, key
        s3.delete_object(Bucket=BUCKET, Key=key)


def check_multipart_transfer() -> None:
    data, received = random.Random(1).randbytes(6 << 20), io.BytesIO()
    parts = TransferConfig(multipart_threshold=5 << 20, multipart_chunksize=5 << 20)
    s3.upload_fileobj(io.BytesIO(data), BUCKET, "large", Config=parts)
    s3.download_fileobj(BUCKET, "large", received, Config=parts)
    assert received.getvalue() == data


def check_cached_range() -> None:
    put("fresh", CacheControl="public, max-age=3600")
    assert "x-amz-checksum-crc32" in get("fresh")
    while "hit" not in get("fresh")["cache-status"]:
        time.sleep(0.1)
    part = get("fresh", Range="bytes=2-4")
    assert part["body"] == b"234" and "hit" in part["cache-status"], part


def check_expired_object() -> None:
    put("expired", CacheControl="public, max-age=0")
    get("expired")
    assert s3.head_object(Bucket=BUCKET, Key="expired")["ContentLength"] == len(TEXT)
    assert get("expired", Range="bytes=2-4")["body"] == b"234"
    assert get("expired", IfNoneMatch='"other"')["body"] == TEXT


def check_ignored_parameter() -> None:
    put("page", CacheControl="public, max-age=3600")
    assert get("page", ResponseContentLanguage="de")["content-language"] == "de"
    assert "content-language" not in get("page")


s3.create_bucket(Bucket=BUCKET)
check_unusual_keys()
check_multipart_transfer()
check_cached_range()
check_expired_object()
check_ignored_parameter()
