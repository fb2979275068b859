"""Who a client is, and what it may do.

logins.py     AUTH
users.py      the ACL users, and ACL LOG
rights.py     what a user may do
passwords.py  the digests of the server's password
"""
