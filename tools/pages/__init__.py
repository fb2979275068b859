"""The reference pages of docs/, as Markdown. `make pages` writes them, and tests/repo checks them.

python_api.py      api.md, from signatures and docstrings
configuration.py   configuration.md, from the declarations of the options
command_line.py    command-line.md, from the commands' help
markdown.py        what they share: tables, and help texts as Markdown
"""
