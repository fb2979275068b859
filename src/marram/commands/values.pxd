from marram.storage.store.read.view cimport View

cpdef string_entry(View view, key)
