"""Take the pictures of the web console in docs/pictures (`make pictures`).

It starts a cluster of three nodes on loopback, fills it with the keys of a small shop, keeps it
busy until the charts have something to show, and looks at it with Debian's `chromium`. The
pictures show this machine's latencies, so take them while it is idle.

Threading: one thread.
"""

from __future__ import annotations

import json
import math
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from playwright.sync_api import sync_playwright

import marram
from tests.ports import free_ports
from tests.system.console.browsing import show, typed

PICTURES = Path(__file__).parents[3] / "docs" / "pictures"
BUSY_S = 40
NAMES = ("ada", "alan", "barbara", "edsger", "grace", "guido", "leslie", "margaret")
COMMANDS = (
    "HGETALL cart:ada",
    "INCR visits",
    "ZRANGE bestsellers 0 1 REV WITHSCORES",
    "TTL session:ada",
)


@contextmanager
def cluster(folder: str) -> Iterator[int]:
    """Three nodes. Gives the RESP port of the first, which leads; its HTTP port is the next one."""
    port = free_ports(3, apart=10)[0]
    command = [sys.executable, "-m", "marram.cli.main", "cluster", "try", "--port", str(port)]
    with subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            if not process.stdout.readline().startswith("marram cluster ready"):
                sys.exit("the cluster has not started")
            yield port
        finally:
            process.terminate()


def fill(db: marram.Handle) -> None:
    for number, name in enumerate(NAMES):
        user = {
            "name": name.title(),
            "email": f"{name}@example.com",
            "orders": number + 3,
            "newsletter": number % 2 == 0,
            "interests": ["tea", "engines"],
        }
        db.put(f"user:{name}".encode(), json.dumps(user).encode())
    for name in NAMES[:3]:
        db.put(f"session:{name}".encode(), b"logged in", ttl=1800)
        db.hash(f"cart:{name}".encode()).update({b"tea": b"2", b"scones": b"6"})
    db.sorted_set(b"bestsellers").update({b"tea": 412, b"scones": 230, b"jam": 97})
    db.list(b"mails").extend([b"welcome", b"receipt"])


def keep_busy(db: marram.Handle) -> None:
    """A load that rises and falls."""
    begin = time.monotonic()
    while (passed := time.monotonic() - begin) < BUSY_S:
        db.increment(b"visits")
        for name in NAMES[: round(5 + 3 * math.sin(passed / 4))]:
            db.get(f"user:{name}".encode())
        time.sleep(0.05)


def fill_queues(db: marram.Handle) -> list[marram.Job[Any]]:
    """Return the jobs that are running."""
    mails, reports = db.queue("mails", attempts=1), db.queue("reports")
    failures = ("SMTPRecipientsRefused: 550 no such user", "TimeoutError: timed out")
    for order, (name, reason) in enumerate(zip(NAMES, failures, strict=False), 1041):
        mails.put({"to": f"{name}@example.com", "order": order})
        mails.take().retry(reason=reason)
    mails.put_many({"to": f"{name}@example.com"} for name in NAMES * 3)
    mails.put_many([{"to": "ada@example.com"}] * 5, delay=3600)
    db.queue("thumbnails").put_many(range(1280))
    worker = marram.Worker({})
    worker.schedule(reports, "sales", "today", every=1)
    scheduler = threading.Thread(target=worker.run)
    scheduler.start()
    report = reports.take()
    worker.stop()
    scheduler.join()
    return [report, *(mails.take() for _ in range(4))]


def take(page: Any, db: marram.Handle) -> None:
    def save(name: str, height: int) -> None:
        page.set_viewport_size({"width": 1200, "height": height})
        page.screenshot(path=PICTURES / f"page-{name}.png")

    page.goto("/#/overview")
    page.locator("main figure canvas").first.wait_for()
    keep_busy(db)
    save("overview", 740)
    show(page, b"user:ada")
    save("keys", 560)
    page.goto("/#/nodes")
    page.get_by_text("All nodes are there").wait_for()
    page.locator("td", has_text=marram.__version__).nth(2).wait_for()
    save("nodes", 520)
    page.goto("/#/console")
    for command in COMMANDS:
        typed(page, command)
    save("console", 560)
    running = fill_queues(db)
    keep_busy(db)
    page.goto("/#/queues")
    page.get_by_role("link", name="thumbnails", exact=True).wait_for()
    save("queues", 440)
    for job in running:
        job.done()


def main() -> None:
    chromium = shutil.which("chromium") or sys.exit("there is no chromium: apt install chromium")
    with (
        TemporaryDirectory() as folder,
        cluster(folder) as port,
        marram.connect(f"marram://127.0.0.1:{port}") as db,
        sync_playwright() as tool,
    ):
        browser = tool.chromium.launch(executable_path=chromium, args=["--no-sandbox"])
        page = browser.new_page(
            base_url=f"http://127.0.0.1:{port + 1}",
            viewport={"width": 1200, "height": 740},
            color_scheme="light",
            reduced_motion="reduce",
        )
        fill(db)
        take(page, db)


if __name__ == "__main__":
    main()
