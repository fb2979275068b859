"""marram as a storage backend for other libraries, one module for each.

    location.py         what they share: a directory or a server, opened on first use
    _shares.py          the handles of a process's locations, and when they are closed
    _pickles.py         signed pickles and plain data, for the caches at a URL
    _strict_serde.py    the classes that LangGraph's checkpoints may name at a URL
    django.py           Django's cache
    django_tasks.py     Django's tasks
    docket.py           Docket's backend for marram:///directory
    dogpile.py          dogpile.cache
    requests_cache.py   requests-cache
    dbm.py              like dbm: shelve, Scrapy's HTTP cache
    langchain.py        LangChain's key/value store
    langgraph.py        LangGraph's checkpoints
    openai_agents.py    conversations of OpenAI's Agents SDK
    key_value.py        py-key-value, which FastMCP uses
    zarr.py             zarr's arrays

They use only marram's public API. `import marram` imports none of them, and each one needs the
library that it is for.
"""
