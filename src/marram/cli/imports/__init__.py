"""`marram import` and `marram migrate`."""
