"""Many groups that share the keys: who has which slots, and who should.

atlas.py      what a group knows of slots and of other groups; how hearsay is taken over
moves.py      what of a group's slots comes and goes
placement.py  which slots should move when groups come, go, or grow

All of it is values and pure functions; marram.server.cluster moves the keys.
"""
