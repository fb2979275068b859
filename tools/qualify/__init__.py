"""`make qualify`: the fixed campaign that the source of a release must pass.

steps.py      what is run, and what each step needs
results.py    what has passed on which source, and the table for the manual
running.py    running a step in a clone, within its time
__main__.py   the command line
"""
