"""Raft's election and changes of members, as state machines without sockets, files or a clock.

    election.py         votes and heartbeats: which member leads; start reading here
    members.py          voters and learners, and joint consensus
    member_messages.py  the other messages between members

docs/internals/raft.md maps Raft's paper to the code, and docs/internals/members.md has the
messages.

Not here: Raft's log replication, because a primary without elections ships its log in the same way.
The leader's end is replication/primary.py, the follower's is replication/replica.py, and
replication/acks.py has the rule for commits. marram.server.raft carries the effects out.
"""
