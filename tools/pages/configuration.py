"""docs/configuration.md: every option, in the groups of `marram serve --help-all`."""

from __future__ import annotations

from marram.cli.serve import grouped_options, shown_default
from marram.foundation.options import Declaration, Options, declarations
from marram.server.config import AUTO, Option
from marram.server.node.settings import ReplicationSettings, Settings
from tools.pages.markdown import contents, prose, table

INTRODUCTION = """# Configuration

These are the options of `marram serve`. The option `resp_port` is the flag `--resp-port`, the
variable `MARRAM_RESP_PORT`, or a line in `marram.toml`: see [the server](server.md#options).
`--config FILE` and `--processes N` can only be flags. [Tuning](tuning.md) says which options
matter most.

Options in **bold** are also keyword arguments of `marram.open()`. Its other arguments are in
the [Python reference](api.md#open)."""

OF_STORE = declarations(Options)
DECLARED = {
    declared.name or name: declared
    for cls in (Options, Settings, ReplicationSettings)
    for name, declared in declarations(cls).items()
}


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
    return "\n\n".join(parts)


def row(option: Option) -> list[str]:
    """Return an option's name, default and meaning."""
    name = f"`{option.name}`"
    default = shown_default(option, option.default)
    meaning = [sentence(option.help)]
    if choices := [f"`{each}`" for each in option.choices if each]:
        meaning.append(f"Values: {', '.join(choices)}.")
    if option.name in DECLARED:
        meaning.append(at_run_time(DECLARED[option.name]))
    if option.name in OF_STORE:
        name = f"**{name}**"
        embedded = OF_STORE[option.name].default
        if option.default not in (embedded, AUTO):
            default += f"; with `open()` {shown_default(option, embedded)}"
    return [name, default, " ".join(meaning).rstrip()]


def at_run_time(declared: Declaration) -> str:
    """Say how an option is changed while the server runs, if it can be."""
    return f"`CONFIG SET {declared.redis.split()[0]}` changes it." if declared.changeable else ""


def sentence(text: str) -> str:
    """Return an option's help as a sentence."""
    return prose(f"{text[:1].upper()}{text[1:]}.")
