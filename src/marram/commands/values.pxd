from marram.storage.store.view cimport View

cpdef string_entry(View view, key)
