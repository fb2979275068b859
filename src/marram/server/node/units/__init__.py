"""Units: several commands whose changes become one batch. They are run through runner.py.

transactions.py  MULTI ... EXEC
scripts.py       EVAL
libraries.py     FUNCTION and FCALL
"""
