"""How the plain classes wait."""

from quorate._io import BLOCKING, complete

IO = BLOCKING
run = complete
