"""Counts the cells of guarantees, interfaces and situations, and says why some have no sense."""

from __future__ import annotations

from collections import Counter
from itertools import product

from tests.system.guarantees.situations import SITUATIONS
from tests.system.guarantees.test_guarantees import INTERFACES, WITHOUT_A_CALL

calls, cells = 0, Counter[str]()
numbers = {each.number for it in SITUATIONS.values() for each in it.guarantees}
for situation, interface in product(SITUATIONS.values(), INTERFACES):
    excuse = situation.excuse_for(interface)
    calls += not excuse
    checked = {each.number for each in situation.guarantees if each.concerns(interface.traits)}
    cells[excuse or "checked"] += len(numbers if excuse else checked)
    if not excuse:
        cells["the guarantee is about another kind of call or setup"] += len(numbers - checked)

print(f"{len(numbers)} guarantees, {len(INTERFACES)} interfaces, {len(SITUATIONS)} situations")
print(f"{cells.pop('checked'):6} cells are checked, by {calls} calls")
print(f"{cells.total():6} have no sense:")
for why, count in cells.most_common():
    print(f"{count:6} {why}")
print("Without a call:", *(f"{name}: {why}" for name, why in WITHOUT_A_CALL.items()), sep="\n    ")
