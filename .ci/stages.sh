# The stages that every change must pass. .ci/run sources this file.

# Every binary file must be named in a text file, or be marked as binary in .gitattributes.
stage_tree() {
    local empty status=0 path
    empty=$(git hash-object -t tree /dev/null)
    while read -r path; do
        git grep --quiet --fixed-strings -- "$(basename "$path")" && continue
        echo "unreferenced binary file: $path"
        status=1
    done < <(git diff --numstat "$empty" HEAD | sed -n 's/^-\t-\t//p' | git check-attr binary --stdin | sed -n 's/: binary: un.*//p')
    return $status
}

stage_fmt() { cargo fmt --all --check; }

# `cargo run`, `cargo test` and `cargo test -p CRATE` must select the same features, so that they share what they compile.
# If this fails, add the dependency that enables the missing features to tests/support/Cargo.toml.
stage_features() {
    local package
    comm -23 <(list_features --edges normal,build) <(list_features) | { ! grep .; }
    # The two omitted crates have only a few small dependencies.
    for package in tidegate $(ls crates | sed '/^commit$/d; /^import$/d; s/^/tidegate-/'); do
        # A crate does not enable `testing` for its own tests, so compare only its dependencies.
        comm -23 <(list_features --package "$package" | grep -v "^$package ") <(list_features) | { ! grep .; }
        # Users of a published crate must not get the test helpers.
        list_features --package "$package" --edges normal | { ! grep -E '^tidegate.*[ ,]testing(,|$)'; }
    done
}

list_features() {
    cargo tree --locked --prefix none --format '{p} {f}' "$@" | sed 's/ (\*)$//' | sort -u
}

# Licenses, sources and bans are checked offline. Advisories need a database that not every host can fetch, but GitHub can.
stage_deny() {
    # A prebuilt binary saves minutes of compilation.
    cargo deny --version 2>/dev/null ||
        micromamba create --yes --quiet --prefix "$tools/deny" --channel conda-forge cargo-deny ||
        cargo install --locked --debug cargo-deny
    cargo deny --locked check --hide-inclusion-graph bans licenses sources
    cargo deny --manifest-path fuzz/.package/Cargo.toml --locked check --hide-inclusion-graph bans licenses sources
    if timeout 60 cargo deny fetch db; then
        cargo deny --locked check --disable-fetch advisories
    elif [ -n "${GITHUB_ACTIONS:-}" ]; then
        echo 'the advisory database could not be fetched; run the job again'
        return 1
    else
        echo 'NOTE: advisories were not checked, because their database could not be fetched'
    fi
}

stage_python() {
    install_python_packages linters ruff==0.17.8 mypy==2.5.0
    check_python
    .ci/checks_test.py
}

# Lints the Python files that .ci/unchecked-python.txt does not list, and checks the types of those that are not tests.
check_python() {
    local files
    files=$(git ls-files --cached --others --exclude-standard '*.py' | grep -vxFf .ci/unchecked-python.txt)
    xargs linters-python -m ruff check --no-cache <<<"$files"
    files=$(grep -vE '^tests/e2e/|_test\.py$' <<<"$files") || return 0
    MYPYPATH=benches xargs linters-python -m mypy --strict --follow-imports silent --allow-untyped-calls --cache-dir /dev/null <<<"$files"
}

stage_workflows() {
    command -v actionlint || micromamba create --yes --quiet --prefix "$tools/actionlint" --channel conda-forge actionlint ||
        { echo 'install actionlint, or micromamba to download it'; return 1; }
    actionlint .github/workflows/*.yml
}

# One build serves all tests. .cargo/optimized.toml selects the same build, but would also enlarge the simulations.
with_optimizations() { RUSTC_WORKSPACE_WRAPPER=$PWD/.cargo/optimized-rustc "$@"; }

# Builds the given targets, and prints Cargo's messages as JSON.
build_tests() { with_optimizations cargo test --locked --no-run --message-format json "$@"; }

# Prints the errors and warnings among Cargo's messages, and fails if there is one. Cargo repeats them for an unchanged target.
reject_diagnostics() { jq --join-output 'select(.reason == "compiler-message").message.rendered' | { ! grep ''; }; }

# Builds and lints the binary, and the tests that `cargo test` runs.
stage_build() { build_tests | tee "$default_tests" | reject_diagnostics; }

# Builds and lints the end-to-end tests and the benchmarks.
stage_build_e2e() { build_tests --test e2e --bench '*' | tee "$e2e_tests" | reject_diagnostics; }

# Lints the library without the `node` feature, and without the features that tests enable.
stage_library() { cargo clippy --locked --package tidegate --no-default-features --lib -- -D warnings; }

# A new user's first commands, in an empty directory.
stage_quickstart() (
    cd "$(mktemp -d)"
    "$binary" init
    "$binary" check
    "$binary" demo >guide &
    trap 'kill $!' EXIT
    timeout 30 bash -c 'until grep -q "/#sign-in=" guide; do sleep 0.1; done'
    curl --fail --silent --show-error --output dashboard "$(grep -o 'http://.*/#sign-in=.*' guide)"
    grep -q '<title>' dashboard
    trap - EXIT
    kill $!
    wait $!
    rm -r "$PWD"
)

# Instructions and system calls per request must stay within 3% of the recorded values.
stage_cost() { benches/cost/check.py "$binary"; }

# The README's command. It also replays the fuzz corpus.
stage_test() {
    local host
    host=$(rustc --print host-tuple | tr a-z- A-Z_)
    with_optimizations env "CARGO_TARGET_${host}_RUNNER=$PWD/.ci/timed-test" cargo test
}

# The unit and integration tests that `cargo test` ignores. The simulations have a stage of their own.
stage_slow() { run_tests "$default_tests" --tier slow --exclude-target simulations; }

# `cargo test` runs the first case of the other simulations, and the stage `long_simulations` runs all their cases.
stage_simulations() { run_simulations --tier slow; }

# The simulations may get only idle CPU time, so this omits the tests that use real time. `cargo test` runs them.
run_simulations() {
    SIM_FULL_SIZE=1 run_tests "$default_tests" --target simulations --threads "$(nproc)" \
        --skip-default '^(loopback|dns_seeds|replication::channel)::|^purges::real_agents' "$@"
}

stage_e2e() { FAULT_NODES=${FAULT_NODES:-3} FAULT_SECONDS=${FAULT_SECONDS:-40} run_e2e --tier default --tier slow; }

# The harness limits how many tests run in parallel; the remaining threads wait.
run_e2e() { TIDEGATE_E2E_REQUIRE=1 run_tests "$e2e_tests" --target e2e --threads 1024 "$@"; }

run_tests() { .ci/run-tests.py --filter "${TEST_FILTER:-}" "$@"; }
