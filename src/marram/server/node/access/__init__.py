"""Passwords and rights, as values. The users that have them are in features/users.py.

rights.py        what a user may do
categories.py    the categories of a command, and the rights that it needs
passwords.py     the digests of the server's password
default_user.py  which passwords the user "default" has at a server
"""
