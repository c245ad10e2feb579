# Checks the web console of server/console. Tools and copies are below OUT, so the source tree stays clean.
#
# `make test FILES=locks ONLY=release` runs the tests of locks.test.js whose names match. With CONSOLE_DIR=../../server/console,
# the browser gets the files of that folder instead of those in QUORATE_BIN, so a change needs no build.

OUT ?= $(abspath ../../target/console)
QUORATE_BIN ?= quorate
CONSUL_BIN ?= consul
export QUORATE_BIN CONSUL_BIN OUT
export NODE_PATH := $(OUT)/node_modules

BIN := $(OUT)/node_modules/.bin
PINS := package.json package-lock.json .npmrc
PICTURES ?= $(abspath ../../docs/pictures)
PRETTIER := $(BIN)/prettier --log-level warn --print-width 120 --no-error-on-unmatched-pattern
CODE := '../../server/console/**/*.{js,css,html}' '**/*.js'
STRIP_ADDRESSES := const file = process.argv[1]; \
	const keep = (name, value) => (["funding", "resolved", "deprecated"].includes(name) ? undefined : value); \
	fs.writeFileSync(file, JSON.stringify(JSON.parse(fs.readFileSync(file), keep), null, 2) + "\n")
# Chromium aborts its requests when an address of the machine changes, as it does in the tests of partitions.
# So these tests get a network of their own. Without root, neither is possible.
OWN_NETWORK = $(shell unshare --net ip link set lo up 2>/dev/null && echo "unshare --net sh -c 'ip link set lo up && exec \"\$$@\"' sh")

.PHONY: verify format test screenshots bench tools
.NOTPARALLEL:

# tsc and eslint look for packages in the parents of a file, so they work on a copy.
verify: tools
	! grep -n '://' package-lock.json || { echo "the lock file has addresses; run make format"; exit 1; }
	work=$$(mktemp -d $(OUT)/verify.XXXXXX) && trap 'rm -rf $$work' EXIT && mkdir $$work/server $$work/tests && \
		cp -R ../../server/console $$work/server && cp -R . $$work/tests/console && cd $$work && failed=0 && \
		{ $(BIN)/tsc -p tests/console/tsconfig.json || failed=1; } && \
		{ $(BIN)/tsc -p tests/console/tsconfig.tests.json || failed=1; } && \
		{ $(BIN)/eslint --max-warnings 0 --config tests/console/eslint.config.js . || failed=1; } && exit $$failed
	$(PRETTIER) --check $(CODE)

# .npmrc keeps download addresses out of the lock file. This also removes those of sponsors.
format: tools
	$(PRETTIER) --write $(CODE)
	node -e '$(STRIP_ADDRESSES)' package-lock.json

test: tools
	$(OWN_NETWORK) node --test-reporter=spec $(if $(ONLY),--test-name-pattern='$(ONLY)') run.js $(FILES)

screenshots: tools
	node screenshots.js $(PICTURES)

bench: tools
	node bench.js

tools:
	@mkdir -p $(OUT) && cat $(PINS) | cmp -s - $(OUT)/node_modules/.pins || { cp $(PINS) $(OUT) && cd $(OUT) && \
		npm ci --ignore-scripts --prefer-offline --no-audit --loglevel=error && cat $(PINS) > node_modules/.pins; }
