"""The generated messages. `make generate` writes them."""
