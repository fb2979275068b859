"""A node's part in replication: who takes the writes, and what its links do to the store.

Read in this order: record.py (what survives a restart), levels.py (ack levels), downlink.py (a
replica, at its upstream), uplink.py (the upstream, at its replica), role.py (Replication: the
node's part that holds them together), waits.py (clients that wait for replicas), figures.py (what
it tells about itself).

Then the elected group: peers.py (a connection between members), whereabouts.py (where members are
reached), outbox.py (what leaves once it is committed), broadcast.py (PUBLISH for all servers),
membership.py (this server as a member), routing.py (where clients are sent), overview.py (what it
tells about the group), recover.py (a group that lost its majority).

The state machines are marram.cluster.replication's; sockets.py has the sockets.
"""
