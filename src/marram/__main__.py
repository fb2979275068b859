"""`python -m marram`: the `marram` command, for when its script is not on the PATH."""

from marram.cli.main import main

main()
