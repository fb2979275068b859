"""The page in the browser: the files of server/console, as they are.

Owns which files there are, and with what headers they leave; everything that the page shows it asks
of the API (http.py), as anybody may.

G1  only what the folder held when it was read is served: a name is looked up among those, and never
    becomes a path.
G2  the browser runs no script and no style but these files, sends nothing elsewhere, and makes no
    markup of text.

Threading: the event loop's.
"""

from __future__ import annotations

import gzip
import hashlib
from functools import cache
from importlib.resources import files
from typing import TYPE_CHECKING, Final, NamedTuple

from starlette.requests import Request
from starlette.responses import Response

from marram.server.listeners.refused import Refused

if TYPE_CHECKING:
    from marram.server.listeners.http.app import Api

START: Final = "index.html"

_KINDS: Final = {
    "html": "text/html; charset=utf-8",
    "css": "text/css; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "svg": "image/svg+xml",
    "txt": "text/plain; charset=utf-8",
}
_HEADERS: Final = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
        "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
        "require-trusted-types-for 'script'"
    ),
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "Vary": "Accept-Encoding",
    # Ask each time whether it is still the same: files of two versions would not fit together.
    "Cache-Control": "no-cache",
}


class _File(NamedTuple):
    kind: str
    tag: str
    plain: bytes
    packed: bytes


async def get_page(api: Api, request: Request) -> Response:
    """The page."""
    return _answer(request, START)


async def get_page_file(api: Api, request: Request) -> Response:
    """A file of the page."""
    return _answer(request, request.path_params["file"])


def _answer(request: Request, name: str) -> Response:
    file = _files().get(name)
    if file is None:
        raise Refused(404, "no_such_route", "the page has no such file")
    headers = {**_HEADERS, "ETag": file.tag}
    if file.tag in request.headers.get("if-none-match", ""):
        return Response(status_code=304, headers=headers)
    if "gzip" not in request.headers.get("accept-encoding", ""):
        return Response(file.plain, headers=headers, media_type=file.kind)
    headers["Content-Encoding"] = "gzip"
    return Response(file.packed, headers=headers, media_type=file.kind)


@cache
def _files() -> dict[str, _File]:
    """All files by name (G1); read when the first one is asked for."""
    found = {}
    for entry in files("marram.server").joinpath("console").iterdir():
        kind = _KINDS.get(entry.name.rpartition(".")[2])
        if kind is not None and entry.is_file():
            data = entry.read_bytes()
            tag = f'"{hashlib.sha256(data).hexdigest()[:20]}"'
            found[entry.name] = _File(kind, tag, data, gzip.compress(data, mtime=0))
    return found
