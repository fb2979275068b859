from marram.server.node.scripts cimport count_keys
