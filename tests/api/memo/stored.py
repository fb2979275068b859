"""What memoize() has left in a store."""

from marram.api.memo.code import PYTHON


def without_records(keys):
    """Return these keys in order, less the one record that each name and version keeps."""
    return sorted(key for key in keys if not key.endswith(f"/{PYTHON}/claim".encode()))
