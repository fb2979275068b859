"""What a replica does with its store when it cannot simply append its primary's frames.

install.py    takes over a full copy of another store
rollback.py   undoes the end of the log
unloading.py  drops the old map before either of them loads the new one
diverged.py   saves the batches that a rollback undoes
"""
