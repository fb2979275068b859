"""docs/configuration.md: every option, in the groups of `marram serve --help-all`."""

from __future__ import annotations

from marram.cli.serve import flags_of, grouped_options, shown_default
from marram.foundation.options import Declaration, Options, declarations
from tools.pages.markdown import contents, prose, table

INTRODUCTION = """# Configuration

These are the options of `marram serve`. The option `resp_port` is the flag `--resp-port`, the
variable `MARRAM_RESP_PORT`, or a line in `marram.toml`: see [the server](server.md#options).
If an option has two flags, both names also work as a variable and in the file. `--processes N` and
`--probe ROUTE` can only be flags. [Tuning](tuning.md) says which options matter most.

Options in **bold** are also keyword arguments of `marram.open()`. Its other arguments are in
the [Python reference](api.md#open)."""

PATHS = """## Paths and files

A path may begin with `~`, and a relative path starts at the working directory. If `marram.toml`
names a file of passwords, users, keys or certificates that is not there, the server looks for it
beside `marram.toml`.

These files may be saved as UTF-8, with or without a byte order mark. All but the TLS files may also
be UTF-16 with a byte order mark.

The password is the whole first line of its file. Spaces at its ends are part of it, and the server
logs a warning about them. Clients need not send a byte order mark, but between servers it counts as
part of the password. So give all replicas and nodes the same password file."""

OF_STORE = declarations(Options)


def page() -> str:
    """Return the page."""
    groups = grouped_options()
    parts = [INTRODUCTION, contents(groups)]
    for title, options in groups.items():
        parts += [f"## {title}", table(["option", "default", "meaning"], map(row, options))]
    rows = [
        [f"**`{name}`**", f"`{each.default}`", sentence(each.help)]
        for name, each in OF_STORE.items()
        if not each.has_flag
    ]
    parts += ["## Only for `marram.open()`", table(["option", "default", "meaning"], rows)]
    return "\n\n".join([*parts, PATHS])


def row(option: Declaration) -> list[str]:
    """Return an option's name, default and meaning."""
    name = f"`{option.name}`"
    default = shown_default(option, option.server_default)
    meaning = [sentence(option.help)]
    if choices := [f"`{each}`" for each in option.server_choices if each]:
        meaning.append(f"Values: {', '.join(choices)}.")
    if len(flags := [f"`{each}`" for each in flags_of(option)]) > 1:
        meaning.append(f"Its flag is {' or '.join(flags)}.")
    if option.changeable:
        meaning.append(f"`CONFIG SET {option.redis.split()[0]}` changes it.")
    if option.name in OF_STORE:
        name = f"**{name}**"
        if option.server_default != option.default:
            default += f"; with `open()` {shown_default(option, option.default)}"
    return [name, default, " ".join(meaning)]


def sentence(text: str) -> str:
    """Return an option's help as a sentence."""
    return prose(f"{text[:1].upper()}{text[1:]}.")
