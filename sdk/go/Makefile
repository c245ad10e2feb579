# Builds and checks the Go library. OUT keeps the tools between runs, and Go's own caches keep the rest.
OUT ?= $(abspath ../../target/sdk/go)
QUORATE_BIN ?= quorate
export QUORATE_BIN
# These tests need members of their own.
unexport QUORATE_TEST_ENDPOINTS
# Without the path of the checkout, Go's build cache serves every clone.
PLAIN := $(shell go env GOFLAGS) -trimpath
# The linters, the tests, the adapter and the README's program all use -race, so gRPC is compiled only once.
export GOFLAGS := $(PLAIN) -race
# By default, the race detector waits 1 s at each exit.
export GORACE := atexit_sleep_ms=0
export GOWORK := off

PROTO_DIR := ../../proto
PROTOS := $(patsubst %,quorate/v1/%.proto,admin auth batch cluster common config discovery election kv lease lock watch)
MODULE := quorate.invalid/quorate
ARCHIVE := $(OUT)/dist/quorate-go-$(shell sed -n 's/^const Version = "\(.*\)"/\1/p' doc.go).tar.gz
STUBS := internal/quoratev1
MODULES := . quorategocron quorateotel examples/orders internal/adapter internal/frameworks

# The version is part of each path, so a new pin installs the tool again.
GEN_GO := $(OUT)/tools/google.golang.org/protobuf/cmd/protoc-gen-go@v1.36.11/protoc-gen-go
GEN_GRPC := $(OUT)/tools/google.golang.org/grpc/cmd/protoc-gen-go-grpc@v1.6.2/protoc-gen-go-grpc
STATICCHECK := $(OUT)/tools/honnef.co/go/tools/cmd/staticcheck@v0.7.0/staticcheck

.PHONY: verify generate fresh-stubs test adapter package application test-install test-manual bench-driver

verify: fresh-stubs $(STATICCHECK)
	@diff -r $(OUT)/stubs/$(STUBS) $(STUBS) || { echo "the stubs are stale; run make -C sdk/go generate"; exit 1; }
	@files=$$(gofmt -l .) && test -z "$$files" \
		|| { echo "run gofmt -w on: $$files"; exit 1; }
	for module in $(MODULES); do \
		(cd $$module && go mod tidy -diff && go vet ./... && $(STATICCHECK) -checks all ./...) || exit; done
	cd internal/bench && export GOFLAGS='$(PLAIN)' && go mod tidy -diff && go vet ./... && $(STATICCHECK) -checks all ./...
	for system in windows darwin; do for module in . quorategocron quorateotel; do \
		GOOS=$$system GOFLAGS='$(PLAIN)' go vet -C $$module ./... || exit; done; done

$(OUT)/tools/%:
	GOBIN=$(@D) GOFLAGS='$(PLAIN)' go install $(*D)

# The stubs name the version of protoc, which would make them differ between machines.
# They get registries of their own: see doc.go beside them.
fresh-stubs: $(GEN_GO) $(GEN_GRPC)
	rm -rf $(OUT)/stubs && mkdir -p $(OUT)/stubs
	protoc -I $(PROTO_DIR) --plugin=$(GEN_GO) --plugin=$(GEN_GRPC) \
		--go_out=module=$(MODULE):$(OUT)/stubs --go-grpc_out=module=$(MODULE):$(OUT)/stubs $(PROTOS)
	rm $(OUT)/stubs/$(STUBS)/cluster_grpc.pb.go
	perl -ni -e 'print unless m{^//[-\s]+protoc\s+v}' $(OUT)/stubs/$(STUBS)/*.go
	perl -pi -e 's/^\t\tFile: protoimpl.DescBuilder\{$$/TypeRegistry: &types,\n$$&\nFileRegistry: &files,/' $(OUT)/stubs/$(STUBS)/*.go
	gofmt -w $(OUT)/stubs
	cp $(STUBS)/doc.go $(OUT)/stubs/$(STUBS)

generate: fresh-stubs
	rm -rf $(STUBS) && mkdir -p internal && cp -R $(OUT)/stubs/$(STUBS) $(STUBS)

# The tests mostly wait, so more of them than cores can run at once. verify runs go vet.
test:
	go test -vet=off -count=1 -parallel 4 -timeout 5m . ./quoratetest ./internal/recent
	go test -C quorategocron -vet=off -count=1 -parallel 4 -timeout 5m .
	go test -C internal/frameworks -vet=off -count=1 -parallel 4 -timeout 5m .

adapter:
	go build -C internal/adapter -o $(abspath $(OUT))/adapter .

# The tests of decoding need the shared tables, which only a clone has.
package:
	rm -rf $(OUT)/package $(OUT)/dist && mkdir -p $(OUT)/package/quorate-go $(OUT)/dist
	cp -R *.go go.mod go.sum LICENSE README.md examples internal quorategocron quoratekoanf quorateotel quoratetest $(OUT)/package/quorate-go
	tar -czf $(ARCHIVE) --exclude tables_test.go --exclude decode_test.go --exclude internal/bench -C $(OUT)/package quorate-go

# Builds the examples in separate modules, from the archive. Go's build cache goes by contents, and skips what is unchanged.
application: package
	rm -rf $(OUT)/application/source && mkdir -p $(OUT)/application/source
	cd $(OUT)/application/source && tar -xzf $(ARCHIVE) && cp quorate-go/examples/greeter/*.go quorate-go/go.mod quorate-go/go.sum . \
		&& go mod edit -module app.invalid/greeter -require $(MODULE)@v0.0.0 -replace $(MODULE)=./quorate-go && go build -o ../run .
	go build -C $(OUT)/application/source/quorate-go/examples/orders -o $(abspath $(OUT))/orders/run .

test-install: package $(GEN_GO)
	rm -rf $(OUT)/own-stubs && mkdir -p $(OUT)/own-stubs
	protoc -I $(PROTO_DIR) --plugin=$(GEN_GO) --go_out=module=$(MODULE)/$(STUBS):$(OUT)/own-stubs quorate/v1/common.proto
	./test-install.sh $(ARCHIVE) $(OUT)/own-stubs

test-manual:
	../../scripts/previous-manual go

bench-driver:
	for client in quorate etcd; do \
		GOFLAGS='$(PLAIN)' go build -C internal/bench -o $(abspath $(OUT))/bench-driver-$$client ./$$client || exit; done
	cp internal/bench/bench-driver $(OUT)/bench-driver
