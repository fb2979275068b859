"""Redis inside the process of a test."""
