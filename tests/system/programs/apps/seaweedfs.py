"""SeaweedFS with its filer's entries in the store, and a client that uploads a file per number.

python -m tests.system.programs.apps.seaweedfs work|send
"""

import json
import os
import sys
from urllib.request import Request, urlopen

from tests.system.programs.apps.calls import DB, PASSWORD, SERVERS, answer


def serve():
    if len(SERVERS) == 1:
        store, settings = "redis2", {"address": SERVERS[0]}
    else:
        store, settings = "redis2_sentinel", {"addresses": SERVERS, "masterName": "mymaster"}
    settings |= {"enabled": True, "password": PASSWORD, "database": DB}
    os.chdir(os.environ["FOLDER"])
    with open("filer.toml", "w") as file:
        print(f"[{store}]", file=file)
        file.writelines(f"{name} = {json.dumps(value)}\n" for name, value in settings.items())
    ports = [f"-{each}.port={os.environ[f'{each.upper()}_PORT']}" for each in ("master", "volume")]
    os.execl(
        os.environ["WEED"],
        *("weed", "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=0.0.0.0", *ports),
        *("-filer", f"-filer.port={os.environ['FILER_PORT']}"),
        *("-master.telemetry=false", "-master.volumeSizeLimitMB=50", "-volume.max=30"),
    )


def upload(kind, number):
    url = f"http://127.0.0.1:{os.environ['FILER_PORT']}/files/{number}"
    request = Request(url, b"%d" % number, {"Content-Type": "text/plain"}, method="PUT")
    urlopen(request, timeout=120).close()


if __name__ == "__main__":
    serve() if sys.argv[1] == "work" else answer(upload)
