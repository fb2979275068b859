"""What a replica does with its store when it cannot simply append its primary's frames.

install.py   takes over a full copy of another store
rollback.py  undoes the end of the log
diverged.py  saves the batches that a rollback undoes
"""
