"""The commands that act on a session or on the node, and the table of all commands."""
