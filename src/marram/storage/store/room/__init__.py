"""Room: how much memory and disk a store uses, and whether a write may go in.

The engines report their sizes (Engine.sizes()), and only reserve.py reads the disk's free space.

policy.py   every decision and every threshold, as pure functions; start reading here
freeing.py  which batches free room, and so are admitted when the store is full
room.py     Room: admits each batch, has keys evicted for it, and makes room for it in the log
pace.py     starts the checkpoints and compactions that free room, and makes writers wait for them
reserve.py  the file that holds disk space for those steps, and for deletions
"""
