"""SeaweedFS as an S3 server on loopback, for benchmarks/bucket.py and tests/system/bucket.

`make test-bucket` installs its program, `weed`; WEED names another one. It listens on 127.0.0.1
only, and its telemetry is off. While it runs, this process's environment has its endpoint and its
keys and no other setting of AWS, so that no request can go anywhere else.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from unittest import mock

from marram.foundation.env import posix_env
from marram.storage.bucket.cloud import CloudObjects
from tests.ports import free_ports

HOST = "127.0.0.1"
KEYS = ("writer", "writer-secret")
READ_ONLY_KEYS = ("reader", "reader-secret")
_LISTENERS = ("master", "volume", "filer", "s3")
_START_S = 180


@contextmanager
def seaweed(directory: Path) -> Iterator[None]:
    """Run a server whose files are in `directory`. It has one bucket, called "bucket"."""
    weed = os.environ.get("WEED") or shutil.which("weed")
    if weed is None:
        raise RuntimeError("SeaweedFS is missing: `make test-bucket` installs it, WEED names it")
    identities = [
        {"name": key, "credentials": [{"accessKey": key, "secretKey": secret}], "actions": actions}
        for (key, secret), actions in ((KEYS, ["Admin"]), (READ_ONLY_KEYS, ["Read", "List"]))
    ]
    (directory / "s3.json").write_text(json.dumps({"identities": identities}))
    flags = [f"-{name}.port{suffix}" for name in _LISTENERS for suffix in ("", ".grpc")]
    ports = dict(zip(flags, free_ports(len(flags)), strict=True))
    command = [
        weed,
        "server",
        "-dir=.",
        f"-ip={HOST}",
        f"-ip.bind={HOST}",
        "-master.telemetry=false",
        "-master.volumeSizeLimitMB=1024",
        "-volume.max=100",
        "-volume.preStopSeconds=0",
        "-filer",
        "-filer.localSocket=filer.sock",
        "-s3",
        "-s3.localSocket=s3.sock",
        "-s3.port.iceberg=0",
        "-s3.iam=false",
        "-s3.config=s3.json",
        *(f"{flag}={port}" for flag, port in ports.items()),
    ]
    variables = {name: text for name, text in os.environ.items() if not name.startswith("AWS_")}
    variables |= {
        "AWS_ENDPOINT_URL": f"http://{HOST}:{ports['-s3.port']}",
        "AWS_REGION": "us-east-1",
        "AWS_EC2_METADATA_DISABLED": "true",
    }
    with (
        (directory / "weed.log").open("wb") as log,
        subprocess.Popen(command, cwd=directory, env=variables, stdout=log, stderr=log) as server,
        mock.patch.dict(os.environ, variables | key_variables(KEYS), clear=True),
    ):
        try:
            _wait_until_ready(server, directory)
            yield
        finally:
            server.kill()


def key_variables(keys: tuple[str, str]) -> dict[str, str]:
    """The environment's variables for these keys."""
    return {"AWS_ACCESS_KEY_ID": keys[0], "AWS_SECRET_ACCESS_KEY": keys[1]}


def _wait_until_ready(server: subprocess.Popen[bytes], directory: Path) -> None:
    """Wait for two uploads to succeed. An administrator's upload creates the bucket.

    A new server takes the first at once, and then holds all others for up to 20 s.
    """
    objects, deadline = CloudObjects(posix_env(), "s3://bucket"), time.monotonic() + _START_S
    while server.poll() is None and time.monotonic() < deadline:
        with suppress(OSError):
            objects.create("first", bytes(100_000))
            objects.create("second", bytes(100_000))
            return
        time.sleep(0.5)
    raise RuntimeError(f"SeaweedFS did not start: see {directory}/weed.log")
