"""What programs call: the handles that marram.open() and marram.connect() return.

handles/   what all kinds of handles share: the mapping protocol, collections, watches
embedded/  a handle on a store in this process
client/    a handle on a server or a cluster
recipes/   locks, queues, memoization and typed views, built on the methods of any handle
"""
