"""Admission control: whether a write is accepted, and which keys are evicted for it.

The engines report their sizes (Engine.sizes()), and disk/ knows the disk's free space.

policy.py          the decision about a batch, as pure functions; start reading here
freeing.py         which batches free room, and so are admitted when the store is full
room.py            Room: admits each batch, has keys evicted for it, and makes room in the log
pace.py            starts the checkpoints and compactions that free room, and makes writers wait
eviction.py        chooses the keys to delete at the memory limit
key_usage.py       when and how often keys were used
random_numbers.py  fast pseudo-random numbers
"""
