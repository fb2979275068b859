from marram.server.node.features.scripts cimport count_keys
