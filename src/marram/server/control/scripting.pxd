from marram.server.node.units.scripts cimport count_keys
