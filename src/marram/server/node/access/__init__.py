"""Who a client is, and what it may do.

logins.py      AUTH
users.py       the ACL users, and ACL LOG
rights.py      what a user may do
categories.py  the categories of a command, and the rights that it needs
passwords.py   the digests of the server's password
"""
