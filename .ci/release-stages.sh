# The stages that `.ci/run release` adds. .ci/run sources this file.

# Validates the software bill of materials against the schema in CycloneDX's own library. The binary supplies only a checksum.
stage_sbom() {
    install_missing /usr/lib/python3/dist-packages/pip:python3-pip
    [ -d "$tools/cyclonedx" ] || /usr/bin/python3 -m pip install --quiet --only-binary :all: --target "$tools/cyclonedx" \
        cyclonedx-python-lib==11.14.0 jsonschema
    deploy/sbom.py /dev/null | PYTHONPATH=$tools/cyclonedx /usr/bin/python3 -c '
import sys
from cyclonedx.schema import SchemaVersion
from cyclonedx.validation.json import JsonStrictValidator
sys.exit(JsonStrictValidator(SchemaVersion.V1_6).validate_str(sys.stdin.read()))'
}

# Lints the libraries also as they are compiled without their tests. `--all-targets` omits the end-to-end tests.
stage_clippy() {
    cargo clippy --locked --workspace --all-targets -- -D warnings
    cargo clippy --locked --workspace --test e2e -- -D warnings
}

# The README's command with the unoptimized libraries that a user gets.
stage_unoptimized_test() { CARGO_BUILD_BUILD_DIR=${CARGO_BUILD_BUILD_DIR:-$target} CARGO_TARGET_DIR=$target/unoptimized cargo test; }

stage_doc() { RUSTDOCFLAGS='-D warnings' cargo doc --locked --workspace --no-deps; }

# Builds each crate from its archive, with only its own features, as `cargo publish` does.
stage_crates() { CARGO_PROFILE_DEV_DEBUG=false cargo package --locked --workspace --exclude 'tidegate-test-*' --allow-dirty; }

# Builds the unmodified deploy/Dockerfile. The binary has only the features that the product needs.
stage_image() {
    tests/e2e/base-images
    docker build --build-arg "BUILD_PROFILE=$BUILD_PROFILE" --file deploy/Dockerfile --tag tidegate:ci .
    local container
    container=$(docker create tidegate:ci)
    docker cp "$container:/tidegate" "$image_binary"
    docker rm "$container" >/dev/null
}

# Builds the release that tests/e2e/earlier_releases/previous.txt names, unless its binary exists. The tests check
# compatibility and not speed, so the build is unoptimized.
stage_earlier_releases() (
    release=$(<tests/e2e/earlier_releases/previous.txt)
    [ ! -x "$earlier_binaries/$release" ] || return 0
    export CARGO_PROFILE_DEV_OPT_LEVEL=0 CARGO_TARGET_DIR=$target/earlier-releases
    # Cargo would take a checkout inside the repository for a member of this workspace.
    checkout=$(mktemp -d)
    trap 'rm -rf "$checkout"' EXIT
    git clone --quiet --shared --no-checkout . "$checkout"
    git -C "$checkout" checkout --quiet "$release"
    (cd "$checkout" && cargo build --locked --bin tidegate)
    install -D "$CARGO_TARGET_DIR/debug/tidegate" "$earlier_binaries/$release"
)

# The unit and integration tests that only measure, need an idle host, or are expensive variants of other tests.
stage_measurements() { run_tests "$default_tests" --tier release --exclude-target simulations --threads 1; }

# The default tier is repeated at full size.
stage_long_simulations() { run_simulations --tier release --tier default; }

# Repeats the simulations with several versions in each cluster.
stage_mixed_versions() { SIM_VERSIONS=1 run_simulations --tier default --tier slow; }

# Packages, containers, screenshots, the previous release, measurements and the expensive variants of the tests in `e2e`.
stage_release_e2e() {
    local tiers=(--tier release)
    # The ci profile is unoptimized, so only containers and packages use that binary. Any other build repeats all tests.
    if [ "$BUILD_PROFILE" != ci ]; then
        export TIDEGATE_BIN=${TIDEGATE_BIN:-$image_binary}
        tiers+=(--tier slow)
    fi
    TIDEGATE_STATIC_BIN=$image_binary TIDEGATE_RELEASES=$earlier_binaries OVERVIEW_COST=1 run_e2e "${tiers[@]}"
}

# The schedules of the default seed contain every kind of fault. The other runs use a new seed unless FAULT_SEED is set, and
# the last run adds the remaining features.
stage_faults() {
    local test='^faults::cluster_keeps_its_invariants$' seed=${FAULT_SEED:-$SRANDOM}
    echo "NOTE: to repeat these schedules, run: FAULT_SEED=$seed .ci/run faults"
    unset FAULT_SEED
    TEST_FILTER=$test run_e2e --tier slow
    export FAULT_SEED=$seed
    TEST_FILTER=$test run_e2e --tier slow
    TEST_FILTER=$test FAULT_ALL_FEATURES=1 FAULT_NODES=3 FAULT_SECONDS=${FAULT_SECONDS:-600} run_e2e --tier slow
}

# Compares tidegate with HAProxy and nginx. Speeds are only reported, but the failures during incidents have targets.
stage_peers() {
    [ -n "${TIDEGATE_BIN:-}" ] || cargo build --locked --release --package tidegate
    local binary=${TIDEGATE_BIN:-$target/release/tidegate}
    cargo bench --locked --profile dev --bench peers -- --summary --tidegate "$binary" --nginx "$tools/peers/nginx" \
        --nginx-stream-module "$tools/peers/ngx_stream_module.so" --haproxy "$tools/peers/haproxy"
    benches/udp.py "$binary" --rounds 3 --seconds 1
    benches/credentials.py "$binary" --cases backup-1000000
    PYTHONPATH=benches python3 -B -c 'import doctest, sys, incident_lab.report as report; sys.exit(doctest.testmod(report).failed)'
    TG_BIN=$binary benches/incidents.py --runs 3 --parallel 6 --check
    TG_BIN=$binary benches/incidents.py --runs 3 --parallel 6 --check --nodes 3
}

# Fails over real Redis, Patroni, Galera and MariaDB servers, behind three nodes and behind one.
stage_databases() {
    [ -n "${TIDEGATE_BIN:-}" ] || cargo build --locked --release --package tidegate
    local binary=${TIDEGATE_BIN:-$target/release/tidegate}
    python3 -B -m doctest benches/databases/report.py
    benches/databases/compare.py "$binary" --check
    benches/databases/compare.py "$binary" --check --nodes 1
}

# Reloads and upgrades a node that holds 100,000 connections, in a VM.
stage_many_connections() {
    [ -n "${TIDEGATE_BIN:-}" ] || cargo build --locked --release --package tidegate
    benches/cost/many_connections/check.py "${TIDEGATE_BIN:-$target/release/tidegate}" --packages "$tools/vm"
}

# Installs the package in a VM, and tests kernel forwarding on Debian's kernel under the packaged unit.
stage_kernel_vm() {
    [ -n "${TIDEGATE_BIN:-}" ] || cargo build --locked --release --package tidegate
    TIDEGATE_BIN=${TIDEGATE_BIN:-$target/release/tidegate} tests/e2e/deployment/vm/run.py --tools "$tools"
}

# Compares the CPU time of kernel forwarding with that of nginx and HAProxy.
stage_kernel_forwarding() {
    [ -n "${TIDEGATE_BIN:-}" ] || cargo build --locked --release --package tidegate
    benches/kernel_forwarding.py "${TIDEGATE_BIN:-$target/release/tidegate}" --check
}
