from marram.foundation.coding.batch cimport delete, delete_of
from marram.storage.store.read.view cimport View

cpdef delete_keys(View view, args)
