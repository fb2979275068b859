"""`marram shell`: run commands interactively or from a pipe, on a directory or a server.

    command.py      the click command, and its three modes: terminal, pipe and -c
    session.py      runs one line and shows its reply
    parse.py        splits a line into words; quoting
    vocabulary.py   the shell's own commands, and help topics for all commands
    backends.py     runs a command on an embedded node or on a server
    all_shards.py   commands that must be sent to every shard of a cluster
    prompt.py       line editing, history and colours on a terminal
    completion.py   suggestions and the syntax hint while typing
    grammar.py      which arguments may come next in a command

Threading: the main thread.
"""
