#!/usr/bin/env bash
# Pushes to a public and a protected repository, and fetches from them.
set -euxo pipefail
export GIT_SSL_CAINFO=$SSL_CERT_FILE GIT_TERMINAL_PROMPT=0 GIT_CONFIG_NOSYSTEM=1

commit() { git -C source -c user.name=Ann -c user.email=ann@example.com commit --quiet --all --message "$1"; }

git init --quiet --initial-branch main source
seq 200000 >source/numbers
git -C source add numbers
commit 'Add numbers'

for url in https://localhost/git/public.git https://ann:test-password@localhost/git/private.git; do
    # A pack that exceeds the buffer is sent without a length.
    git -C source -c http.postBuffer=65536 push $url main
    git -c http.version=HTTP/1.1 clone $url copy
    echo more >>source/numbers
    commit 'Add a line'
    git -C source push $url main
    git -C copy pull --ff-only
    cmp source/numbers copy/numbers
    rm -rf copy
done

[[ $(git ls-remote https://localhost/git/private.git 2>&1) = *'could not read Username'* ]]
