# Builds and checks the Python library. OUT keeps the tools and caches between runs.
OUT ?= $(abspath ../../target/sdk/python)
QUORATE_BIN ?= quorate
PYTHON ?= python3
export QUORATE_BIN
# These tests need members of their own.
unexport QUORATE_TEST_ENDPOINTS
# Bytecode goes to OUT. Without it, each start of Python would compile the standard library again.
unexport PYTHONDONTWRITEBYTECODE
export PYTHONPYCACHEPREFIX := $(OUT)/pycache
export RUFF_CACHE_DIR := $(OUT)/ruff
export MYPY_CACHE_DIR := $(OUT)/mypy

PINS := tools/requirements.txt tools/frameworks.txt bench/requirements.txt \
	examples/greeter/requirements.txt examples/orders/requirements.txt
# The pins are part of the path, so new ones install the tools again.
TOOLS := $(OUT)/tools-$(shell { $(PYTHON) --version; cat $(PINS) tools/oldest.txt; } | cksum | cut -d' ' -f1)
READY := $(TOOLS)/ready
RUN := PYTHONPATH=$(CURDIR)/src $(TOOLS)/bin/python
WHEEL := $(RUN) -c 'import sys, flit_core.buildapi as flit; print(flit.build_wheel(sys.argv[1]))'

.PHONY: verify generate format test adapter application package test-install test-manual bench-driver

verify: $(READY)
	rm -rf $(OUT)/generated && sh tools/generate.sh $(OUT)/generated && $(RUN) tools/make_plain.py $(OUT)/generated
	@for folder in _wire _plain; do \
		diff -r -x __init__.py -x _mode.py -x __pycache__ $(OUT)/generated/quorate/$$folder src/quorate/$$folder \
			|| { echo "generated files are stale; run make -C sdk/python generate"; exit 1; }; \
	done
	$(TOOLS)/bin/ruff format --check --quiet
	$(TOOLS)/bin/ruff check --quiet
	$(TOOLS)/bin/mypy
	for system in win32 darwin; do $(TOOLS)/bin/mypy --platform $$system --cache-dir $(OUT)/mypy-$$system src || exit; done

generate:
	sh tools/generate.sh src
	$(PYTHON) tools/make_plain.py src

format: $(READY)
	$(TOOLS)/bin/ruff check --quiet --fix-only
	$(TOOLS)/bin/ruff format --quiet
	$(PYTHON) tools/make_plain.py src

test: $(READY)
	$(RUN) -m pytest -q -p no:anyio -p quorate.pytest_plugin -o cache_dir=$(OUT)/pytest $(TESTS)

# The executables use a copy of the sources, so they outlive this checkout. `adapter` drives `quorate.aio`.
# `adapter-plain` drives `quorate`, and cannot cancel a call. conformance/usage.py needs the variables.
adapter: $(READY)
	rm -rf $(OUT)/adapter-src && mkdir $(OUT)/adapter-src && cp -rp src/quorate conformance/*.py $(OUT)/adapter-src
	printf '#!/bin/sh\n%s exec %s -X pycache_prefix=%s %s "$$@"\n' \
		'PYTHONMALLOC=malloc GLIBC_TUNABLES=glibc.malloc.tcache_count=0' \
		$(TOOLS)/bin/python $(PYTHONPYCACHEPREFIX) $(OUT)/adapter-src/adapter.py >$(OUT)/adapter
	printf '#!/bin/sh\nexec %s --plain\n' $(OUT)/adapter >$(OUT)/adapter-plain
	chmod +x $(OUT)/adapter $(OUT)/adapter-plain
	$(OUT)/adapter </dev/null

package: $(READY)
	rm -rf $(OUT)/dist && mkdir $(OUT)/dist
	$(WHEEL) $(OUT)/dist

# The applications run with the installed wheel, and with the pinned frameworks among the tools.
APP := $(OUT)/application
APP_READY := $(APP)/ready-$(shell { echo $(TOOLS); \
	find src examples pyproject.toml Makefile -type f ! -name '*.pyc' | LC_ALL=C sort | xargs cksum; } | cksum | cut -d' ' -f1)

application: $(APP_READY)

$(APP_READY): | $(READY)
	rm -rf $(APP) && mkdir -p $(APP) $(OUT)/orders && cp examples/greeter/*.py examples/orders/*.py $(APP)
	$(WHEEL) $(APP)
	$(TOOLS)/bin/pip install --quiet --no-compile --no-index --no-deps --target $(APP)/packages $(APP)/*.whl
	printf '#!/bin/sh\nPYTHONPATH=%s exec %s -X pycache_prefix=%s "$$@"\n' \
		$(APP):$(APP)/packages $(TOOLS)/bin/python $(PYTHONPYCACHEPREFIX) >$(APP)/python
	printf '#!/bin/sh\nexec %s -m gunicorn -c %s "$$@"\n' $(APP)/python $(APP)/gunicorn.conf.py >$(APP)/run
	printf '#!/bin/sh\nexec %s -m orders\n' $(APP)/python >$(OUT)/orders/run
	chmod +x $(APP)/python $(APP)/run $(OUT)/orders/run
	$(APP)/run --check-config
	touch $@

test-install: package
	$(RUN) tools/check_install.py $(OUT)/dist/*.whl $(TOOLS)/wheels

test-manual: $(READY)
	OUT=$(OUT) TOOLS=$(TOOLS) ../../scripts/previous-manual python

# The driver runs with bytecode, as an installed package does. `-E` keeps the caller's variables from turning that off.
DRIVER_SRC := $(OUT)/bench-driver-src
DRIVER_PYTHON := $(TOOLS)/bin/python -E -X pycache_prefix=$(PYTHONPYCACHEPREFIX)

bench-driver: $(READY)
	rm -rf $(DRIVER_SRC) && mkdir $(DRIVER_SRC) && cp -rp src/quorate bench/*.py $(DRIVER_SRC)
	cd $(DRIVER_SRC) && $(DRIVER_PYTHON) -m compileall -q . && $(DRIVER_PYTHON) -c 'import driver, kazoo_client, quorate_client'
	printf '#!/bin/sh\nexec %s %s "$$@"\n' '$(DRIVER_PYTHON)' $(DRIVER_SRC)/driver.py >$(OUT)/bench-driver
	chmod +x $(OUT)/bench-driver

$(READY):
	rm -rf $(TOOLS) && $(PYTHON) -m venv $(TOOLS)
	$(TOOLS)/bin/pip install --quiet --no-compile $(PINS:%=-r %)
	$(TOOLS)/bin/pip download --quiet -d $(TOOLS)/wheels -c tools/requirements.txt flit_core grpcio protobuf
	$(TOOLS)/bin/pip download --quiet -d $(TOOLS)/wheels -r tools/oldest.txt
	touch $@
