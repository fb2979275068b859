"""Typed views whose calls a test can make in the same way on every face."""

from tests.api.client.faces import Blocking


def waited(db, view):
    """Return a view of `db` whose calls are waited for."""
    return Blocking(db._loop, view) if isinstance(db, Blocking) else view


def on(db, view, part):
    """Return view.on(part), for a view that waited() has returned."""
    return waited(db, view.on(part._thing)) if isinstance(db, Blocking) else view.on(part)
