"""The plain classes. `make generate` makes them from those of `quorate.aio`; only `_mode` is written by hand."""
