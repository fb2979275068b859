"""The commands that operate replicas and clusters."""
