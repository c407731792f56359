# `make run` starts a node, `make test` runs the tests. Both install missing packages first.

SHELL := /bin/sh
ROOT := $(if $(filter 0,$(shell id -u)),,sudo -E)
RUN_DIR := target/run
ARCH := $(shell dpkg --print-architecture 2>/dev/null)
# It builds the tests as the user, and then calls sudo if they need root. ONLY selects tests by a part of their name.
SCHEDULE = python3 -B tests/schedule $@ $(ONLY)
RELEASE := $(shell tail -n 1 tests/data/releases/commits)
BUILD_BENCH := cargo build --release --workspace --bin appliance --bin bench --example one_element --example evaluator_speed

# With fixed seeds, a commit passes or fails in the same way in each run.
export APPLIANCE_SEED ?= 1
export PROPTEST_RNG_SEED ?= 1

.PHONY: help run build package image release quick test test-all test-long test-interop test-fuzz test-fuzz-long test-random test-platforms test-boot test-nmap test-web test-ansible test-docker test-kubernetes screenshots check check-oldest-rust demo bench bench-fleet deny clean
.PHONY: demo-picture setup setup-test setup-bench

help:
	@echo 'make run      build, and start one node on this host, with its data in $(RUN_DIR)'
	@echo 'make demo     take a tour on three hosts in network namespaces, then try your own commands there'
	@echo 'make test     run the unit tests, and the end-to-end tests with real packets'
	@echo 'make package  build the Debian package, the RPM and a tarball in dist/ (ARCH=arm64 for ARM)'
	@echo 'make bench    compare the speed with ufw, firewalld, etcd, Kubernetes and nft (about two hours)'
	@echo 'make clean    delete everything that was built'
	@echo 'tests/README.md lists the targets for developers.'

# All targets share this debug build. The feature `dev` is described in appliance/server/Cargo.toml.
build: setup
	cargo build --bin appliance --features dev

run: build
	@mkdir -p $(RUN_DIR)
	@images/run $(RUN_DIR) target/debug/appliance $(ROOT)

package:
	@images/setup package $(ARCH)
	images/package $(ARCH)

image: package
	images/image $(ARCH)

release:
	images/check-release "$$TAG"
	rm -rf dist
	$(MAKE) image ARCH=amd64
	$(MAKE) image ARCH=arm64

quick:
	@tests/setup quick
	@$(SCHEDULE)

# The tests of the API write their requests there, as the first inputs of the fuzz targets.
test: export FUZZ_SEEDS = $(CURDIR)/target/fuzz/seeds
test: setup-test
	@mkdir -p $(FUZZ_SEEDS)
	@$(SCHEDULE)

# It leaves out the tests in virtual machines, `test-platforms` and `test-boot`, which take hours.
test-all: test test-long test-web test-ansible test-docker test-kubernetes test-interop test-fuzz

test-long: setup-test
	@$(SCHEDULE)

test-interop:
	@tests/setup interop
	@$(SCHEDULE)

test-fuzz: setup-test
	tests/fuzz/run

test-fuzz-long: setup-test
	tests/fuzz/run 600

test-web screenshots: build
	@tests/setup web
	$(ROOT) tests/web/run $(@:-web=) target/debug/appliance

test-ansible: build
	@tests/setup ansible
	$(ROOT) tests/ansible/run test target/debug/appliance

# The folder for logs must belong to the user, because `make test` writes there too.
test-docker: build
	@tests/setup docker
	@mkdir -p target/test-logs/$@
	$(ROOT) tests/docker/run target/debug/appliance $(ONLY)

test-kubernetes: build
	@tests/setup kubernetes
	@mkdir -p target/test-logs/$@
	$(ROOT) tests/kubernetes/run target/debug/appliance $(ONLY)

test-random:
	@seed=$$(od -A n -N 4 -t u4 /dev/urandom | tr -d ' ') && set -x && \
		APPLIANCE_SEED=$$seed PROPTEST_RNG_SEED=$$seed SIM_FIRST=$$seed $(MAKE) test test-long

test-platforms: setup-test
	@tests/setup platforms
	cargo build --bins --test '*'
	$(ROOT) tests/platforms

test-boot:
	@tests/setup boot
	@tests/setup ansible
	$(MAKE) image ARCH=amd64
	$(MAKE) package ARCH=arm64
	$(ROOT) tests/boot/nmap
	$(ROOT) tests/boot/wireguard
	$(ROOT) tests/boot/import
	$(ROOT) tests/boot/rpm
	$(ROOT) tests/boot/upgrade
	$(ROOT) tests/boot/run

test-nmap:
	@tests/setup machines
	$(MAKE) package ARCH=amd64
	$(ROOT) tests/boot/nmap

demo: build
	$(ROOT) tests/demo/run target/debug/appliance

demo-picture: build
	$(ROOT) env LC_ALL=C.UTF-8 NO_COLOR= CLICOLOR_FORCE=1 tests/demo/run target/debug/appliance >target/demo.txt
	python3 tests/demo/picture.py target/demo.txt docs/images/demo.svg

bench: setup-bench
	$(if $(filter access device leader long-lists nat scaling,$(or $(ONLY),nat)),@tests/setup baseline $(RELEASE))
	$(if $(filter kubernetes,$(or $(ONLY),kubernetes)),@tests/setup kubernetes)
	$(BUILD_BENCH)
	$(ROOT) target/release/bench $(ONLY)
ifndef ONLY
	target/release/examples/evaluator_speed
	$(ROOT) tests/web/run speed target/release/appliance
endif

bench-fleet: NODES ?= 250
bench-fleet: REPLICAS ?= 5000
bench-fleet: setup-bench
	@tests/setup baseline $(RELEASE)
	$(if $(BASELINE),@tests/setup baseline $(BASELINE))
	$(BUILD_BENCH)
	$(ROOT) target/release/bench cost $(COST)
	$(if $(BASELINE),BENCH_BINARY=$(CURDIR)/target/tools/baselines/$(BASELINE)/appliance $(ROOT) target/release/bench fleet --nodes $(NODES) $(FLEET))
	$(ROOT) target/release/bench fleet --nodes $(NODES) $(FLEET)
	$(ROOT) target/release/bench replicas --replicas $(REPLICAS)

# `--all-targets` leaves out the test programs that need root. rustdoc needs the metadata of all crates. With the variables that
# `cargo clippy` sets and the features of the tests, it gets those that clippy has written.
check: AS_IN_CLIPPY = RUSTC_WORKSPACE_WRAPPER="$$(rustc --print sysroot)/bin/clippy-driver" CLIPPY_ARGS=-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__
check:
	@tests/setup lint
	tests/web/run check
	tests/ansible/run check
	cargo fmt --all --check
	target/tools/lint/bin/ruff check --no-cache docs/examples/*.py tests/it/docs/*.py tests/demo/*.py tests/schedule/*.py tests/kubernetes/*.py cli/testdata/views/*.py
	target/tools/lint/bin/python -m mypy --strict --cache-dir target/mypy docs/examples/*.py tests/demo/*.py
	target/tools/lint/bin/python -m mypy --strict --cache-dir target/mypy tests/schedule/__main__.py
	target/tools/lint/bin/python -m mypy --strict --cache-dir target/mypy tests/kubernetes/*.py
	shellcheck -x .ci/run .ci/cache tests/setup tests/features tests/firewalls tests/platforms tests/schedule/isolate tests/scriptlets tests/fuzz/* tests/data/releases/generate tests/web/run tests/boot/*
	shellcheck -x tests/it/docs/bin/* tests/demo/run tests/demo/*.sh tests/demo/bin/on tests/demo/bin/connect
	perl -c tests/demo/bin/serve
	shellcheck -x tests/ansible/run tests/ansible/host tests/ansible/systemctl tests/docker/* tests/kubernetes/run tests/kubernetes/sandbox
	shellcheck -x images/setup images/run images/package images/image images/check-release images/*.sh images/container/nft images/debian/p* images/rpm/p*
	shellcheck -x .github/prepare cli/testdata/views/record cli/testdata/views/situations.sh
	target/tools/actionlint
	tests/features
	cargo clippy --workspace --all-targets -- -D warnings
	cargo clippy --workspace --test '*' -- -D warnings
	$(AS_IN_CLIPPY) RUSTDOCFLAGS='-D warnings' cargo doc --workspace --features dev --no-deps --document-private-items

check-oldest-rust: OLDEST := $(shell sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
check-oldest-rust: setup-test
	@grep -qF '$(OLDEST) or newer' README.md || { echo 'README.md does not name Rust $(OLDEST), the rust-version of Cargo.toml'; exit 1; }
	rustup toolchain install --profile minimal --no-self-update $(OLDEST)
	rustup run $(OLDEST) cargo check --locked --workspace --all-targets --target-dir target/oldest-rust
	rustup run $(OLDEST) cargo check --locked --workspace --test '*' --target-dir target/oldest-rust

deny:
	@tests/setup deny
	PATH="$$PATH:$(CURDIR)/target/tools/bin" cargo deny check

setup:
	@images/setup

# The unpacked firewalls fit only to the packages that the host has at that time, so they come last.
setup-test:
	@tests/setup ansible
	@tests/setup test

setup-bench:
	@tests/setup web
	@tests/setup bench

clean:
	cargo clean
