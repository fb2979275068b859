"""Continuous backups in a bucket of an object store, or in a directory with the same layout.

A store's log is uploaded in numbered *segments*, about one a second, and now and then a *copy* of
its whole state. A restore takes a copy and replays the segments after it. No object ever changes.
An unbroken chain of segments is a *series*, and all objects below one URL are the *archive*.
docs/formats/bucket.md has the names, the bytes and the reasons.

    objects.py     the interface of an object store, and its implementation in a directory
    cloud.py       its implementation for S3, Google Cloud Storage and Azure, with obstore
    bucket.py      objects with an envelope: compressed, encrypted, and read several at a time
    segment.py     the bytes of a segment
    archive.py     the names of the objects; finding and reading segments and copies
    copies.py      the files of a copy: uploading them from a store, downloading them
    uploader.py    appends a store's log to an archive; decides which of two writers continues
    upkeep.py      joins small segments, and deletes what is no longer needed
    continuous.py  the threads that do all this in the background, with statistics
    plan.py        a program's backup options, in a form that another process can receive
    restore.py     turns an archive into a store, takes over from its writer, and verifies it
    clock_steps.py refuses a restore to a time that a step of the clock has made ambiguous
    lost.py        refuses a new store where another one's backups are, or may be
    follower.py    reads new segments, for a replica
    folder.py      periodic backups: adds a store's new writes to an archive in a folder
    choice.py      which of a folder's backups a restore takes, and verifying them all

Not here: single copies, which can be opened as stores (tools/).
"""
