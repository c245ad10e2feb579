# Runs the example applications together and with a database, and readers that fail. `make test-sdk` in the root folder builds them first.
SDK ?= $(abspath ../../target/sdk)
QUORATE_BIN ?= quorate
APPLICATIONS ?= rust python go typescript spring
# It has the reader in Rust.
TRIAL ?= $(abspath $(SDK)/../debug/examples/trial)
FOREIGN ?= $(abspath $(SDK)/../foreign-clients)
export SDK QUORATE_BIN TRIAL FOREIGN APPLICATIONS
export PYTHONDONTWRITEBYTECODE := 1

PINS := ../python/tools/requirements.txt
TOOLS := $(SDK)/applications/tools-$(shell { python3 --version; cat $(PINS); } | cksum | cut -d' ' -f1)

.PHONY: verify test

verify: $(TOOLS)/ready
	$(TOOLS)/bin/ruff format --no-cache --check --quiet
	$(TOOLS)/bin/ruff check --no-cache --quiet

test: $(TOOLS)/ready
	../../scripts/foreign-clients $(FOREIGN) postgresql
	$(TOOLS)/bin/pytest -q -s --tb=short -p no:cacheprovider $(TESTS)

$(TOOLS)/ready:
	rm -rf $(TOOLS) && python3 -m venv $(TOOLS)
	$(TOOLS)/bin/pip install --quiet -c $(PINS) pytest ruff
	touch $@
