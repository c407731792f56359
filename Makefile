# `make run` starts a node, `make test` runs all tests. Both install missing packages first.

SHELL := /bin/sh
ROOT := $(if $(filter 0,$(shell id -u)),,sudo -E)
# The tests create network namespaces and loop devices, so they run as root. cargo does not.
RUNNER := $(if $(ROOT),--config 'target."cfg(all())".runner = "$(ROOT)"',)
RUN_DIR := target/run

.PHONY: help run build test test-platforms check demo bench bench-fleet deny setup setup-test setup-bench clean

help:
	@echo 'make run     install missing packages, build, start one node on this host (data in $(RUN_DIR))'
	@echo 'make test    install missing packages, build, run all tests (namespaces, real packets, kubectl)'
	@echo 'make test-platforms  run the packet tests with nft 1.1, and on kernel 6.1 in a virtual machine'
	@echo 'make demo    show allowed traffic before and after a policy, between two network namespaces'
	@echo 'make bench   compare the speed with etcd, kubectl and nft (release build, some minutes)'
	@echo 'make bench-fleet  measure a cluster of 250 hosts, and one with 5000 replicas without a store (some minutes; NODES=100 REPLICAS=1000 for other sizes)'
	@echo 'make check   formatting, clippy and documentation, warnings denied'
	@echo 'make deny    check licences and banned dependencies (needs cargo-deny)'

run: setup
	cargo build --release
	@mkdir -p $(RUN_DIR)
	@sh tests/run $(RUN_DIR) target/release/appliance $(ROOT)

build: setup
	cargo build --workspace

# All targets in one build. Otherwise the features that the tests need would build the dependencies twice.
# Most tests wait for other processes, so two run on each core.
test: export RUST_TEST_THREADS ?= $(shell expr 2 '*' $$(nproc))
# The tests of the API write their requests there, as the first inputs of the fuzz targets.
test: export FUZZ_SEEDS = $(CURDIR)/target/fuzz/seeds
test: setup-test
	cargo build --workspace --all-targets
	@mkdir -p $(FUZZ_SEEDS)
	cargo test --workspace --no-fail-fast $(RUNNER)
	tests/fuzz/run

test-platforms: setup-test
	@tests/setup platforms
	cargo build --workspace --all-targets
	$(ROOT) tests/platforms

demo: setup-test
	cargo build --release -p appliance -p appliance-tests
	$(ROOT) target/release/demo

bench: setup-bench
	cargo build --release --workspace --bins --example one_element --example evaluator_speed
	target/release/examples/evaluator_speed
	$(ROOT) target/release/bench
	$(ROOT) target/release/bench_cluster
	$(ROOT) target/release/bench_api
	$(ROOT) target/release/bench_policy_tests
	$(ROOT) target/release/bench_large_sets

bench-fleet: NODES ?= 250
bench-fleet: REPLICAS ?= 5000
bench-fleet: setup-bench
	cargo build --release -p appliance -p appliance-tests
	$(ROOT) target/release/bench_fleet --nodes $(NODES)
	$(ROOT) target/release/bench_replicas --replicas $(REPLICAS)

check:
	cargo fmt --all --check
	shellcheck tests/platforms
	cargo clippy --workspace --all-targets -- -D warnings
	RUSTDOCFLAGS='-D warnings' cargo doc --workspace --no-deps --document-private-items

deny:
	@command -v cargo-deny >/dev/null || { echo 'cargo-deny is missing: cargo install cargo-deny'; exit 1; }
	cargo deny check

setup:
	@tests/setup run

setup-test:
	@tests/setup test

setup-bench:
	@tests/setup bench

clean:
	cargo clean
