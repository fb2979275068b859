"""Checkpoints, and the logs that they make unnecessary.

checkpointer.py  runs checkpoints, and retries those that fail
generations.py   the steps from one checkpoint to the next
log_files.py     syncing, switching and ending the current log
retention.py     removes old logs
"""
