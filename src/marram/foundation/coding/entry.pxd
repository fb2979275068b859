from marram.foundation.coding.raw cimport triple

cpdef stored(object value, object deadline_ms, object type_)
cpdef entry_of(object entry)
cpdef bint is_expired(object entry, object now_ms) except -1
cpdef deadline_of(object entry)
cpdef lasts_until(object until_ms, object entry)
cpdef string_of(object entry)
