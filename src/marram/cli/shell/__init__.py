"""`marram shell`."""
