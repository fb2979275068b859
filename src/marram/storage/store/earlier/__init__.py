"""Support for stores of earlier releases. The rest of the store can be understood without it.

upgrade.py       reads such a store through a translation, and upgrades it when it is opened
formats_0_1.py   the formats of 0.1
dropped_rows.py  whether a replica lacks rows that 0.7 has dropped by its own clock
"""
