cimport cython
from libc.math cimport asin, cos, fabs, sin, sqrt
from libc.stdint cimport uint64_t

cdef int _STEPS
cdef double _LONGITUDE_MAX, _LATITUDE_MAX, _DEGREE, _EARTH_RADIUS_M, _HALF_MAP_M, _TWO_TO_63
cdef uint64_t _RUNS_1, _RUNS_2, _RUNS_4, _RUNS_8, _RUNS_16, _RUNS_32
cdef bytes _DIGITS

@cython.locals(aside=double, up=double, share=double)
cpdef double distance_m(
    double longitude, double latitude, double to_longitude, double to_latitude
) noexcept

cpdef uint64_t number_of(double longitude, double latitude) noexcept
@cython.locals(bits=uint64_t)
cpdef (double, double) point_of(double score) except *
@cython.locals(bits=uint64_t, text=bytearray, at=int)
cpdef bytes text_of(double longitude, double latitude)
cdef uint64_t _index_of(double degrees, double most, int steps) noexcept
@cython.locals(size=uint64_t)
cdef double _edge(uint64_t index, double most, int steps) noexcept
cdef double _middle(uint64_t index, double most) noexcept
cdef uint64_t _interleaved(uint64_t column, uint64_t row) noexcept
cdef uint64_t _spread(uint64_t bits) noexcept
cdef uint64_t _gathered(uint64_t bits) noexcept
cdef uint64_t _whole(double score) except? 1


@cython.final
cdef class Shape:
    cdef public double longitude, latitude, unit_m, width, height
    cdef public bint is_circle

    @cython.locals(longitude=double, latitude=double, found=double)
    cpdef double distance_to(self, double score) except? -1
    @cython.locals(
        steps=int, aside=double, up=double, columns=_Axis, rows=_Axis, shift=int, east=int,
        north=int, number="long long", before="long long",
    )
    cpdef list ranges(self)
    @cython.locals(reach_m=double, steps=int, latitude=double)
    cdef int _steps(self) noexcept
    @cython.locals(share=double, height_m=double, width_m=double, up=double, nearest=double)
    cdef (double, double) _reach(self) except *


@cython.final
cdef class _Axis:
    cdef double _low, _high, _most
    cdef int _steps
    cdef long long _index

    cdef long long moved(self, int by) noexcept
    cdef bint is_covered(self) noexcept
    cdef bint reaches(self, int by) noexcept
