"""A primary and its replicas: marram.cluster's log shipping, on a store.

leadership_source.py    what decides whether a node leads: an operator or an election
replication.py          Replication: a node's links, and what its role refuses
by_operator.py          the source of leadership outside a cluster: --replica-of, REPLICAOF
router.py               which commands a server outside a cluster runs
hooks.py                what the links need of the server around it
admission.py            whether a further replica is accepted
replica_connection.py   the link to a replica, at its upstream
trial.py                single handshakes: with a new upstream, or with a former primary
upstream_connection.py  the link to the upstream, at a replica
intake.py               applying and counting the batches that a replica receives
kept_writes.py          which batches a replica keeps if its primary has lost them
witnesses.py            which replicas contradict this primary, so that it serves nothing
predecessor.py          how a promoted replica deposes a primary that did not answer
chain.py                how a replica contradicts the primary, also through a chain
bucket_link.py          the link to a primary's backups, at a replica
cut_off.py              which keys have expired at a replica without its primary
relay.py                pub/sub messages on their way to the replicas
unsent.py               the messages that wait for one replica
push.py                 when new batches are sent to which replica
ack_levels.py           the commit bound, and the waits for replicas
far_replicas.py         the warning that writes wait long for a replica
room.py                 whether the memory and the replicas have room for a write
waits.py                the commands that wait for replicas, or for a position
record.py               the files in which role and vote survive a restart
role_option.py          whether --replica-of still applies at a restart
expected.py             whether a shard expects a member at this server's address
secrets.py              a cache of the secrets derived from the password
address.py              the addresses that a server announces
shard_copy.py           serving the data of one shard outside its cluster
figures.py              what INFO and ROLE report
problems.py             what is wrong with replication, and what to do
"""
