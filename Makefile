# Common development tasks. Run `make` to list them.

.DEFAULT_GOAL := help
.PHONY: help build test verify ci check demo up down kill lint bench fuzz package release install

compose := $(shell command -v docker-compose || echo docker compose)

help: ## List the targets
	@sed -n 's/^\([a-z]*\):.*## /\1|/p' $(MAKEFILE_LIST) | while IFS='|' read -r name what; do printf '  make %-9s %s\n' "$$name" "$$what"; done

build: ## Build target/release/tidegate
	cargo build --release --locked --package tidegate

test: ## Run the quick tests, which need only the Rust toolchain
	cargo test

verify: ## Check an ordinary change: formatting, Clippy and the quick tests
	cargo fmt --all --check
	cargo clippy --locked --workspace --all-targets -- -D warnings
	cargo test --locked

ci: ## Run every check that a change must pass
	.ci/run

check: ## Validate a configuration: make check FILE=lb.yaml
	cargo run --locked -- check $(or $(FILE),cluster-configs/single.yaml)

demo: ## Run three nodes and three backends on this host, in one process
	cargo run --locked -- demo

up: ## Start three nodes and three backends in containers
	$(compose) up --build --detach

down: ## Stop the containers
	$(compose) down

kill: ## Kill a node of the container cluster under load and report what clients saw
	deploy/kill-a-node

lint: ## Check formatting, clippy and rustdoc as CI does
	.ci/run fmt library clippy doc

bench: ## Benchmark limiter decisions; to compare with HAProxy and nginx: make bench NAME=peers
	cargo bench --bench $(or $(NAME),decision)

fuzz: ## Fuzz each target for 60 seconds, or for SECONDS=N
	fuzz/run $(or $(SECONDS),60)

package: ## Build a release artifact: make package KIND=deb, tar or image
	deploy/package $(or $(KIND),deb)

release: ## Build all release artifacts from one binary, with checksums and an SBOM
	deploy/release

install: ## Install the binary into Cargo's bin directory
	cargo install --locked --path .
