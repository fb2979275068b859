"""Replication: the machines on both ends of a replica's connection, and the election of a leader;
no sockets, no files, no clock.

Read in this order: messages.py (what the two ends say), codec.py (its bytes), effects.py (what a
machine asks of its shell), primary.py (Feed: one replica's connection), agreement.py (where two
histories part), replica.py (Follower), acks.py (when a write has reached its ack level), lag.py.
Then the elected group: quorum.py (majorities), members.py (who votes), election.py (who leads),
words.py (what members say to each other). The documents are docs/protocols/replication.md and
members.md.
"""
