"""Serves the web console: the files of server/console, unchanged.

The console has no routes of its own for data. It uses the HTTP API like any other client.

* The folder is read once, and a request's file name is only looked up among those files. It never
  becomes a path.
* The Content-Security-Policy lets the browser run no script or style but these files, connect to
  no other server, and turn no text into markup.

Threading: the event loop's thread.
"""

from __future__ import annotations

import gzip
import hashlib
from functools import cache
from importlib.resources import files
from typing import Final, NamedTuple

from starlette.responses import Response

from marram.server.listeners.http.api import Api, Request
from marram.server.listeners.http.route import ERROR, Routes
from marram.server.listeners.refused import Refused

routes: Final = Routes()

START: Final = "index.html"

_MEDIA_TYPES: Final = {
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
    # Revalidate on every use: files of two versions of marram would not work together.
    "Cache-Control": "no-cache",
}


class _File(NamedTuple):
    media_type: str
    etag: str
    plain: bytes
    gzipped: bytes


@routes.add(
    "GET",
    "/",
    name="page",
    summary="Returns the web console.",
    is_public=True,
    responses={200: ("The console's page.", "text/html")},
)
async def _get_page(api: Api, request: Request) -> Response:
    return _answer(request, START)


@routes.add(
    "GET",
    "/page/{file}",
    name="page_file",
    summary="Returns a file of the web console.",
    is_public=True,
    parameters=[{"name": "file", "in": "path", "required": True, "schema": {"type": "string"}}],
    responses={200: ("The file.", "text/*"), 404: ("There is no such file.", ERROR)},
)
async def _get_page_file(api: Api, request: Request) -> Response:
    return _answer(request, request.path_params["file"])


def _answer(request: Request, name: str) -> Response:
    file = _files().get(name)
    if file is None:
        raise Refused(404, "no_such_route", "the web console has no such file")
    headers = {**_HEADERS, "ETag": file.etag}
    if file.etag in request.headers.get("if-none-match", ""):
        return Response(status_code=304, headers=headers)
    if "gzip" not in request.headers.get("accept-encoding", ""):
        return Response(file.plain, headers=headers, media_type=file.media_type)
    headers["Content-Encoding"] = "gzip"
    return Response(file.gzipped, headers=headers, media_type=file.media_type)


@cache
def _files() -> dict[str, _File]:
    """Return all files by name. They are read at the first request for one."""
    found = {}
    for entry in files("marram.server").joinpath("console").iterdir():
        media_type = _MEDIA_TYPES.get(entry.name.rpartition(".")[2])
        if media_type is not None and entry.is_file():
            data = entry.read_bytes()
            etag = f'"{hashlib.sha256(data).hexdigest()[:20]}"'
            found[entry.name] = _File(media_type, etag, data, gzip.compress(data, mtime=0))
    return found
