"""Continuous backups in a bucket of an object store, or in a directory with the same layout.

A store's log is uploaded in numbered *segments*, about one a second, and now and then a *copy* of
its whole state. A restore takes a copy and plays the segments after it. No object ever changes.
docs/formats/bucket.md has the names, the bytes and the reasons.

    objects.py     what is needed of an object store, and a directory that provides it
    cloud.py       the same for S3, Google Cloud Storage and Azure, by obstore
    bucket.py      objects with an envelope: compressed, encrypted, and read several at a time
    segment.py     the bytes of a segment
    archive.py     the names of the objects; finding and reading segments and copies
    copies.py      the files of a copy: uploading them from a store, downloading them
    uploader.py    appends a store's log to an archive; decides which of two writers goes on
    upkeep.py      joins small segments, and deletes what is no longer needed
    continuous.py  the threads that do all this in the background, with statistics
    plan.py        a program's backup options, in a form that another process can receive
    restore.py     turns an archive into a store, takes over from its writer, and verifies it
    follower.py    reads new segments, for a replica

Backups that open as stores, as those of --backup-dir do, are in tools/.
"""
