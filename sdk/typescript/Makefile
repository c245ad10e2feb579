# Builds and checks the TypeScript library. All work happens in a copy below OUT, so the source tree stays clean.

OUT ?= $(abspath ../../target/sdk/typescript)
QUORATE_BIN ?= quorate
export QUORATE_BIN
# These tests need members of their own.
unexport QUORATE_TEST_ENDPOINTS

# Node looks for a package in each parent of WORK. It finds the dependencies in LIBRARY, and the tools in OUT.
LIBRARY := $(OUT)/library
WORK := $(LIBRARY)/work
DRIVER := $(LIBRARY)/driver
BIN := $(OUT)/node_modules/.bin
CODE := src test examples conformance bench eslint.config.js
FILES := $(CODE) package.json tsconfig.json README.md
LOCKS := package-lock.json tools/package-lock.json examples/greeter/package-lock.json examples/orders/package-lock.json
# admin.proto imports cluster.proto.
PROTOS := $(patsubst %,quorate/v1/%.proto,admin auth cluster common config discovery election kv lease lock watch)
PRETTIER := $(BIN)/prettier --log-level warn $(CODE) '!src/gen'
TARBALL := $(OUT)/dist/quorate-$(shell sed -n 's/^  "version": "\(.*\)",/\1/p' package.json).tgz
PACK := npm pack --ignore-scripts --loglevel=error --pack-destination
STRIP_ADDRESSES := const file = process.argv[1]; \
	const keep = (name, value) => (["funding", "resolved", "deprecated"].includes(name) ? undefined : value); \
	fs.writeFileSync(file, JSON.stringify(JSON.parse(fs.readFileSync(file), keep), null, 2) + "\n")

# Installs the packages of the directory $(1) into $(2), unless they are there.
install = mkdir -p $(2) && cd $(1) && pins="package.json package-lock.json .npmrc" && \
	{ cat $$pins | cmp -s - $(2)/node_modules/.pins || { cp $$pins $(2) && cd $(2) && \
	npm ci --ignore-scripts --prefer-offline --no-audit --loglevel=error && cat $$pins > node_modules/.pins; }; }
# Installs the example $(1) with its program $(2) and the packed library into $(3), unless it is from the same build.
example = $(call install,examples/$(1),$(3)) && { cmp -s $(WORK)/.sum $(3)/node_modules/.sum || { cd $(3) && \
	rm -rf *.tgz node_modules/quorate && (cd $(WORK) && $(PACK) $(3)) && cp $(WORK)/$(2) . && \
	npm install --no-save --ignore-scripts --prefer-offline --no-audit --loglevel=error ./quorate-*.tgz && \
	printf '\#!/bin/sh\nexec node "%s"\n' $(3)/app.js > run && chmod +x run && cp $(WORK)/.sum node_modules; }; }
stubs = mkdir -p $(1) && protoc -I ../../proto --plugin=$(BIN)/protoc-gen-es --es_out=$(1) \
	--es_opt=target=ts,import_extension=js $(PROTOS)

.PHONY: verify generate format test adapter application package test-examples test-install test-manual bench-driver tools build
.NOTPARALLEL:

# A change of any file or tool empties WORK, so the mark is that of exactly this code.
verify: build
	cd $(WORK) && { [ -e .linted ] || { $(PRETTIER) --check && $(BIN)/eslint --max-warnings 0 && touch .linted; }; }
	! grep -n '://' $(LOCKS) || { echo "a lock file has addresses; run make format"; exit 1; }
	rm -rf $(OUT)/stubs && $(call stubs,$(OUT)/stubs)
	diff -r src/gen $(OUT)/stubs || { echo "the stubs are out of date; run make generate"; exit 1; }

generate: tools
	rm -rf src/gen && $(call stubs,src/gen)

# .npmrc keeps download addresses out of a lock file. This also removes those of sponsors and notices.
format: tools
	$(PRETTIER) --write
	for lock in $(LOCKS); do node -e '$(STRIP_ADDRESSES)' $$lock || exit 1; done

test: build
	cd $(WORK) && TABLES=$(abspath ../conformance/tables) \
		node --test --test-reporter=spec --test-timeout=180000 dist/test/*.test.js

adapter: build
	printf '#!/bin/sh\nexec node "%s"\n' $(WORK)/dist/conformance/adapter.js > $(OUT)/adapter
	chmod +x $(OUT)/adapter

package: build
	rm -rf $(OUT)/dist && mkdir -p $(OUT)/dist && cp ../../LICENSE $(WORK)
	cd $(WORK) && $(PACK) $(OUT)/dist

application: build
	@$(call example,greeter,examples/greeter/app.js,$(OUT)/application)
	@$(call example,orders,dist/examples/orders/app.js,$(OUT)/orders)

test-examples: application
	cd $(WORK) && GREETER=$(OUT)/application/app.js ORDERS=$(OUT)/orders/app.js \
		node --test --test-reporter=spec --test-timeout=180000 dist/test/shutdown.js

test-install: package test-examples
	cd $(WORK) && TARBALL=$(TARBALL) SOURCE=$(CURDIR) node --test --test-reporter=spec dist/test/install.js

test-manual: build
	LIBRARY=$(LIBRARY) WORK=$(WORK) ../../scripts/previous-manual typescript

# The library loads OpenTelemetry if Node finds it. The driver must not find that of the tests, as a default install has none.
bench-driver: build
	rm -rf $(DRIVER) && mkdir -p $(DRIVER)/node_modules/@opentelemetry && cp -R $(WORK)/dist package.json $(DRIVER)
	echo 'throw new Error("not installed");' > $(DRIVER)/node_modules/@opentelemetry/api.js
	printf '#!/bin/sh\nexec node "%s" "$$@"\n' $(DRIVER)/dist/bench/driver.js > $(OUT)/bench-driver
	chmod +x $(OUT)/bench-driver

tools:
	@$(call install,tools,$(OUT))
	@$(call install,.,$(LIBRARY))

# Compiles and checks the types, unless the last build had the same files and tools.
build: tools
	@sum=$$(find $(FILES) $(LOCKS) -type f | LC_ALL=C sort | xargs sha256sum | sha256sum); \
	[ "$$sum" = "$$(cat $(WORK)/.sum 2>/dev/null)" ] || { rm -rf $(WORK) && mkdir $(WORK) && cp -R $(FILES) $(WORK) && \
		(cd $(WORK) && echo tsc && $(LIBRARY)/node_modules/.bin/tsc) && echo "$$sum" > $(WORK)/.sum; }
